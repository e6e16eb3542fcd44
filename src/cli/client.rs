//! Commands that send a request to a master and print the response.

use hyper::Method;
use serde_json::Value;

use super::explain_output::{format_explanation, format_job_explanation};
use super::http::{MasterClient, send_request};
use super::lists::{OutputFormat, format_agents, format_members, quorum_problem};
use super::rebalance_output::format_rebalance;
use super::screen::Screen;
use super::what_if_output::{format_what_if, placement_problem, request_body};
use super::{ExitError, RebalanceFlags, WhatIfFlags, apps, exit_code, jobs};
use crate::domain::Timestamp;
use crate::env::{Clock as _, SystemClock};

pub(super) fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}

pub async fn agents_list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response = send_request(master, Method::GET, "/v1/agents", None).await?;
    print(&format_agents(&response, now(), format, &Screen::stdout()))
}

/// # Errors
/// If the request fails. [`exit_code::FAILED`] if the masters have no majority or no leader.
pub async fn members_list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response = send_request(master, Method::GET, "/v1/members", None).await?;
    print(&format_members(&response, format, &Screen::stdout()))?;
    quorum_problem(&response).map_or(Ok(()), |problem| Err(ExitError::new(exit_code::FAILED, problem)))
}

/// Prints why instances of an app are pending, or why its tasks run where they do, and why runs of a job wait. If an app and a
/// job have the same name, prints both.
pub async fn explain(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    let job = if name.contains('/') { None } else { jobs::explanation(master, name).await? };
    let app = explain_app(master, name).await;
    let text = match (app, job.as_ref().map(format_job_explanation)) {
        (Ok(app), Some(job)) => format!("{app}\n{job}"),
        (Err(_), Some(job)) => job,
        (app, None) => app?,
    };
    print(&text)
}

async fn explain_app(master: &MasterClient, name: &str) -> Result<String, ExitError> {
    let app = apps::parse_name(name)?;
    let path = format!("{}/explain", apps::api_path(&app));
    Ok(format_explanation(&apps::get(master, &app, &path).await?))
}

/// Prints the outcome of simulated changes.
///
/// # Errors
/// If the request fails. [`exit_code::PENDING`] if the change would leave more instances pending, outdated or on a
/// drained agent than now.
pub async fn what_if(master: &MasterClient, scenario: &WhatIfFlags) -> Result<(), ExitError> {
    let path = if scenario.force { "/v1/what-if?force=true" } else { "/v1/what-if" };
    let response = send_request(master, Method::POST, path, Some(request_body(scenario)?)).await;
    let response = response.map_err(|error| ExitError {
        message: error.message.replace("Override with the option '?force=true'", "Repeat with --force"),
        ..error
    })?;
    print(&format_what_if(&response, &scenario.lose))?;
    placement_problem(&response).map_or(Ok(()), |problem| Err(ExitError::new(exit_code::PENDING, problem)))
}

/// Prints, starts or cancels moves of instances to other agents.
///
/// # Errors
/// If the request fails.
pub async fn rebalance(master: &MasterClient, flags: &RebalanceFlags) -> Result<(), ExitError> {
    if flags.stop {
        let response = send_request(master, Method::DELETE, "/v1/rebalance", None).await?;
        let cancelled = response.get("cancelled").and_then(Value::as_u64).unwrap_or(0);
        return print(&format!("Cancelled {cancelled} moves.\n"));
    }
    let limits = [("maxMoves", flags.max_moves), ("maxMovesPerApp", flags.max_moves_per_app)];
    let query = limits.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let path = format!("/v1/rebalance?{}", query.collect::<Vec<_>>().join("&"));
    let method = if flags.apply { Method::POST } else { Method::GET };
    print(&format_rebalance(&send_request(master, method, &path, None).await?, flags.apply))
}

/// Replaces the master `old` by `new`; each is an id or a cluster address. Does nothing if that is
/// already done.
pub async fn members_replace(master: &MasterClient, old: &str, new: &str) -> Result<(), ExitError> {
    let members = send_request(master, Method::GET, "/v1/members", None).await?;
    if is_replaced(master, &members, old, new).await {
        return print(&format!("{new} is already a member; nothing to do\n"));
    }
    let old = find_member(&members, old, true)?;
    let new = find_member(&members, new, false)?;
    let body = serde_json::json!({ "old": old, "new": new });
    send_request(master, Method::POST, "/v1/members/replace", Some(body)).await?;
    print(&format!("replaced master {old} by {new}\n"))
}

fn text<'a>(member: &'a Value, key: &str) -> Option<&'a str> {
    member.get(key).and_then(Value::as_str)
}

fn is_voter(member: &Value) -> bool {
    member.get("isVoter").and_then(Value::as_bool) == Some(true)
}

fn has_name(member: &Value, id_or_address: &str) -> bool {
    text(member, "id") == Some(id_or_address) || text(member, "cluster") == Some(id_or_address)
}

fn members_in(response: &Value) -> &[Value] {
    response.get("members").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Whether `new` is a voter and `old` no longer is.
async fn is_replaced(master: &MasterClient, members: &Value, old: &str, new: &str) -> bool {
    let all = members_in(members);
    let mut named_new = all.iter().filter(|member| has_name(member, new));
    let (Some(found), None) = (named_new.next(), named_new.next()) else { return false };
    if !is_voter(found) {
        return false;
    }
    // A replaced master is still listed as a non-voter for a few seconds.
    if !all.iter().any(|member| has_name(member, old) && is_voter(member)) {
        return true;
    }
    // If `old` and `new` are the same address, a master that lost its disk has restarted there, and `found` may still be
    // its old id. `/ready` tells the two apart: the new master is ready only once it is a member.
    let Some(http) = text(found, "http").filter(|_| old == new && text(found, "id") != Some(new)) else {
        return false;
    };
    let at_address = MasterClient { url: format!("http://{http}"), https: None, ..master.clone() };
    send_request(&at_address, Method::GET, "/ready", None).await.is_ok()
}

/// The id of the master with this id or cluster address. A master that lost its disk has its old
/// address and a new id, so an address may match two masters; `voter` selects one of them.
fn find_member(members: &Value, id_or_address: &str, voter: bool) -> Result<String, ExitError> {
    let matching = members_in(members).iter().filter(|member| {
        text(member, "id") == Some(id_or_address)
            || (text(member, "cluster") == Some(id_or_address) && is_voter(member) == voter)
    });
    let mut ids = matching.filter_map(|member| text(member, "id"));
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

/// # Errors
/// If the output cannot be written. If the reader, such as `head`, closed the pipe, the error has exit code 0.
pub fn print(text: &str) -> Result<(), ExitError> {
    print_bytes(text.as_bytes())
}

pub(super) fn print_bytes(bytes: &[u8]) -> Result<(), ExitError> {
    use std::io::Write as _;
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => ExitError::new(exit_code::OK, ""),
        _ => ExitError::new(exit_code::FAILED, format!("cannot write to standard output: {error}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_member_by_id_or_address() {
        let members = serde_json::json!({ "members": [
            { "id": "7", "cluster": "a:1", "isVoter": true },
            { "id": "8", "cluster": "b:1", "isVoter": true },
            { "id": "9", "cluster": "a:1", "isVoter": false },
        ]});
        let check = |name, voter| find_member(&members, name, voter).ok();
        assert_eq!(check("a:1", true).as_deref(), Some("7"));
        assert_eq!(check("a:1", false).as_deref(), Some("9"));
        assert_eq!(check("8", true).as_deref(), Some("8"));
        assert_eq!(check("b:1", false), None);
        assert_eq!(check("c:1", true), None);
    }
}
