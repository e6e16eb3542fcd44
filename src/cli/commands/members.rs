//! `platformd members`: lists, adds, removes and replaces masters.

use std::time::Duration;

use hyper::Method;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::client::http::{MasterClient, get, send_change};
use crate::client::json::Json;
use crate::output::lists::{format_members, quorum_problem};
use crate::output::screen::Screen;
use crate::output::{print, print_note};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::images::OnlyCopies;
use platformd_core::api_types::members::{Member, MemberIds, MemberList};

/// Longest wait for a master that has just started to report to the leader.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
const DISCOVERY_PAUSE: Duration = Duration::from_millis(100);

/// Longest wait for the masters that stay to copy stored images.
const COPY_TIME_MAX: Duration = Duration::from_secs(900);
const COPY_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum MembersCommand {
    /// List masters with role and addresses
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format; 'wide' does not shorten columns
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Add running masters that have an empty data directory
    Add {
        #[command(flatten)]
        master: MasterAddress,
        /// Ids or cluster addresses of the new masters
        #[arg(required = true, value_name = "MASTER")]
        names: Vec<String>,
    },
    /// Remove masters, if those that stay have a majority
    Remove {
        #[command(flatten)]
        master: MasterAddress,
        /// Ids or cluster addresses of the masters
        #[arg(required = true, value_name = "MASTER")]
        names: Vec<String>,
    },
    /// Replace a lost master by a new one
    Replace {
        #[command(flatten)]
        master: MasterAddress,
        /// Id or cluster address of the lost master
        old: String,
        /// Id or cluster address of the new master, which must be running
        new: String,
    },
}

pub async fn run(command: MembersCommand) -> Result<(), ExitError> {
    match command {
        MembersCommand::List { master, output } => list(&master.connect()?, output).await,
        MembersCommand::Add { master, names } => add(&master.connect()?, &names).await,
        MembersCommand::Remove { master, names } => remove(&master.connect()?, &names).await,
        MembersCommand::Replace { master, old, new } => replace(&master.connect()?, &old, &new).await,
    }
}

/// # Errors
/// If the request fails. [`exit_code::FAILED`] if the masters have no majority or no leader.
async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = get(master, "/v1/members").await?;
    let list: MemberList = response.decode(master)?;
    if format == OutputFormat::Json {
        response.print()?;
    } else {
        print(&format_members(&list.members, format, &Screen::stdout()))?;
    }
    let problem = list.forming().or_else(|| quorum_problem(&list.members));
    problem.map_or(Ok(()), |problem| Err(ExitError::new(exit_code::FAILED, problem)))
}

/// Names of masters that are voters already are accepted, so that the command can be repeated.
async fn add(master: &MasterClient, names: &[String]) -> Result<(), ExitError> {
    let until = Instant::now() + DISCOVERY_TIMEOUT;
    let (members, ids) = loop {
        let MemberList { members, .. } = get(master, "/v1/members").await?;
        let is_reachable = |id: &String| members.iter().any(|member| member.id == *id && member.is_reachable);
        let find = |name: &String| match (
            find_member(&members, name, false),
            find_member(&members, name, true),
        ) {
            (Ok(new), Ok(old)) if new != old => {
                let text = format!(
                    "an earlier master at {name} is still a member; run 'platformd members replace {name} {name}'"
                );
                Err(ExitError::new(exit_code::USAGE, text))
            }
            (new, voter) => new.or_else(|error| voter.ok().filter(is_reachable).ok_or(error)),
        };
        match names.iter().map(find).collect::<Result<Vec<_>, _>>() {
            Ok(ids) => break (members, ids),
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => sleep(DISCOVERY_PAUSE).await,
        }
    };
    let voters = members.iter().filter(|member| member.is_voter || ids.contains(&member.id)).count();
    change(master, "/v1/members/add", ids).await?;
    print(&format!("added {}\n{}", names.join(", "), describe_size(voters)))
}

async fn remove(master: &MasterClient, names: &[String]) -> Result<(), ExitError> {
    let MemberList { members, .. } = get(master, "/v1/members").await?;
    let find = |name: &String| {
        find_member(&members, name, true)
            .or_else(|error| find_member(&members, name, false).map_err(|_| error))
    };
    let ids = names.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    let voters = members.iter().filter(|member| member.is_voter && !ids.contains(&member.id)).count();
    wait_for_image_copies(master, &ids).await?;
    change(master, "/v1/members/remove", ids).await?;
    print(&format!("removed {}\n{}", names.join(", "), describe_size(voters)))
}

/// Returns once the leader finds no stored image that only the masters `ids` have.
///
/// # Errors
/// If the copies take too long.
pub async fn wait_for_image_copies(master: &MasterClient, ids: &[String]) -> Result<(), ExitError> {
    let path = format!("/v1/images/only-copies?masters={}", ids.join(","));
    let (until, mut printed) = (Instant::now() + COPY_TIME_MAX, 0);
    loop {
        // The leader checks again at the removal, which is also repeated during an election.
        let copies: OnlyCopies = get(master, &path).await.unwrap_or_default();
        let Some(refusal) = copies.refusal() else { return Ok(()) };
        if Instant::now() >= until {
            return Err(ExitError::new(exit_code::FAILED, refusal));
        }
        let left = copies.images.len();
        if std::mem::replace(&mut printed, left) != left {
            print_note(&format!(
                "waiting for the masters that stay to copy stored images: {left} left; see 'platformd images list'"
            ));
        }
        sleep(COPY_POLL_INTERVAL).await;
    }
}

async fn change(master: &MasterClient, path: &str, ids: Vec<String>) -> Result<(), ExitError> {
    let body = Some(Json::of(&MemberIds { ids }));
    send_change(master, Method::POST, path, body).await?.check(master)
}

fn describe_size(voters: usize) -> String {
    let spare = voters.saturating_sub(1) / 2;
    let advice = if voters.is_multiple_of(2) { "; use an odd number" } else { "" };
    format!("masters: {voters}, of which {spare} may fail{advice}\n")
}

#[derive(Serialize)]
struct Replacement<'a> {
    old: &'a str,
    new: &'a str,
}

/// Replaces the master `old` by `new`; each is an id or a cluster address. Does nothing if that is
/// already done.
async fn replace(master: &MasterClient, old: &str, new: &str) -> Result<(), ExitError> {
    let MemberList { members, .. } = get(master, "/v1/members").await?;
    if is_replaced(master, &members, old, new).await {
        return print(&format!("{new} is already a member; nothing to do\n"));
    }
    let old = find_member(&members, old, true)?;
    let new = find_member(&members, new, false)?;
    let body = Json::of(&Replacement { old: &old, new: &new });
    send_change(master, Method::POST, "/v1/members/replace", Some(body)).await?.check(master)?;
    print(&format!("replaced master {old} by {new}\n"))
}

fn has_name(member: &Member, id_or_address: &str) -> bool {
    member.id == id_or_address || member.cluster == id_or_address
}

/// Whether `new` is a voter and `old` no longer is.
async fn is_replaced(master: &MasterClient, all: &[Member], old: &str, new: &str) -> bool {
    let mut named_new = all.iter().filter(|member| has_name(member, new));
    let (Some(found), None) = (named_new.next(), named_new.next()) else { return false };
    if !found.is_voter {
        return false;
    }
    // A replaced master is still listed as a non-voter for a few seconds.
    if !all.iter().any(|member| has_name(member, old) && member.is_voter) {
        return true;
    }
    // If `old` and `new` are the same address, a master that lost its disk has restarted there, and `found` may still be
    // its old id. `/ready` tells the two apart: the new master is ready only once it is a member.
    if old != new || found.id == new {
        return false;
    }
    let (scheme, http) = (if found.has_plain_http() { "http" } else { "https" }, &found.http);
    let Ok(at_address) = master.anonymous_at(&format!("{scheme}://{http}")) else { return false };
    get::<Json>(&at_address, "/ready").await.is_ok()
}

/// The id of the master with this id or cluster address. A master that lost its disk has its old
/// address and a new id, so an address may match two masters; `voter` selects one of them.
fn find_member(members: &[Member], id_or_address: &str, voter: bool) -> Result<String, ExitError> {
    let is_named =
        |it: &&Member| it.id == id_or_address || (it.cluster == id_or_address && it.is_voter == voter);
    let mut ids = members.iter().filter(is_named).map(|member| member.id.as_str());
    let problem = match (ids.next(), ids.next()) {
        (Some(id), None) => return Ok(id.to_owned()),
        (None, _) => "matches no master",
        (Some(_), Some(_)) => "matches more than one master",
    };
    let expected = if voter { "a voter" } else { "a running master that is not a member yet" };
    let text = format!(
        "{id_or_address:?} {problem}; expected the id or cluster address of {expected}, see 'platformd members list'"
    );
    Err(ExitError::new(exit_code::USAGE, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_member_by_id_or_address() {
        let members: Vec<Member> = crate::client::json::from(serde_json::json!([
            { "id": "7", "cluster": "a:1", "isVoter": true },
            { "id": "8", "cluster": "b:1", "isVoter": true },
            { "id": "9", "cluster": "a:1", "isVoter": false },
        ]));
        let check = |name, voter| find_member(&members, name, voter).ok();
        assert_eq!(check("a:1", true).as_deref(), Some("7"));
        assert_eq!(check("a:1", false).as_deref(), Some("9"));
        assert_eq!(check("8", true).as_deref(), Some("8"));
        assert_eq!(check("b:1", false), None);
        assert_eq!(check("c:1", true), None);
    }
}
