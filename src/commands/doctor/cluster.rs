//! Checks the masters, what the cluster itself reports, and its backups.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::{Check, Finding, Setup};
use crate::api_types::members::{Member, MemberList};
use crate::api_types::settings::SettingList;
use crate::api_types::status::{ClusterStatus, Problem, ProblemCode};
use crate::cli::ExitError;
use crate::cli::client::http::{MasterClient, get};
use crate::cli::commands::brake;
use crate::commands::install::{COPY_ADVICE, Registration, registration};
use crate::domain::Address;
use crate::domain::Setting;

const ADMIN_ADVICE: &str = "log in as an admin, while the masters run";
const ADD_MASTER: &str = "with 'platformd token create --join master' and 'platformd join TOKEN --master'";

pub(super) async fn check(setup: &Setup, master: Result<MasterClient, ExitError>) -> Vec<Finding> {
    let settings = match &master {
        Ok(master) => get::<SettingList>(master, "/v1/settings").await.ok(),
        Err(_) => None,
    };
    let mut findings = vec![backups(setup, settings.as_ref())];
    if let Some(agent) = setup.agent.as_ref().filter(|_| setup.file.is_some()) {
        findings.push(agent_finding(registration(&agent.http).await));
    }
    let unreachable = |check: &'static str, error: &ExitError| {
        Check(check)
            .not_checked(error.to_string(), "start the masters, and run 'platformd login URL' or pass --url")
    };
    let master = match master {
        Ok(master) => master,
        Err(error) => {
            findings.push(unreachable("masters", &error));
            return findings;
        }
    };
    match get::<MemberList>(&master, "/v1/members").await {
        Ok(list) => {
            let forming = list.forming().map(|text| Check("masters").problem(text, "start them"));
            findings.extend([forming.unwrap_or_else(|| quorum(&list.members)), encryption(&list.members)]);
            findings.extend(timing(&list.members));
            let is_remote =
                |member: &Member| Address::parse(&member.cluster).is_some_and(|it| !it.is_loopback());
            findings.extend(list.members.iter().any(is_remote).then(|| open_ports(settings.as_ref())));
        }
        Err(error) => {
            findings.push(unreachable("masters", &error));
            return findings;
        }
    }
    findings.extend(super::volumes::check(&master).await);
    let check = Check("cluster");
    match get(&master, "/v1/status").await {
        Ok(ClusterStatus { problems, brake: None, .. }) if problems.is_empty() => {
            findings.push(check.ok("reports no problem of agents, apps, clocks or backups"));
        }
        Ok(ClusterStatus { problems, brake, .. }) => {
            findings.extend(brake.map(|brake| {
                let message = format!("the brake is {}", brake::summary(&brake));
                check.warning(message, "see 'platformd status', then run 'platformd brake release'")
            }));
            let is_new =
                |it: &Problem| ![ProblemCode::BrakeOn, ProblemCode::MasterUnreachable].contains(&it.code);
            findings.extend(problems.into_iter().filter(is_new).map(|problem| {
                check.warning(
                    problem.to_string(),
                    "see 'platformd status', and 'platformd status NAME' for an app or agent",
                )
            }));
        }
        Err(error) => findings.push(unreachable("cluster", &error)),
    }
    findings
}

fn agent_finding(registration: Registration) -> Finding {
    let check = Check("agent");
    match registration {
        Registration::Registered => check.ok("is registered with the leader"),
        Registration::Refused(reason) => {
            check.problem(format!("is not registered, since the leader refuses it: {reason}"), COPY_ADVICE)
        }
        Registration::NoLeader => check.problem(
            "is not registered with a leader",
            "its log says why; an agent that was removed needs 'platformd join' with a new token",
        ),
        Registration::NoAnswer => check.not_checked("does not say whether it is registered", "start it"),
    }
}

fn open_ports<'a>(settings: Option<&'a SettingList>) -> Finding {
    let check = Check("open ports");
    // `None` while the ports are open.
    let admitted = |settings: &'a SettingList| match settings.value(Setting::AssignedPorts) {
        Some("open") => None,
        Some(_) => settings.value(Setting::TrustedNetworks).or(Some("none")),
        None => settings.value(Setting::TrustedNetworks),
    };
    match settings.map(admitted) {
        None => check.not_checked("cannot read the setting trusted-networks", ADMIN_ADVICE),
        Some(None) => check.warning(
            "every machine that reaches an agent reaches the ports of its tasks, past HTTPS and past ufw",
            "run 'platformd settings set assigned-ports closed', and list their other clients in trusted-networks",
        ),
        Some(Some("none")) => check.ok("assigned ports accept only the cluster's machines"),
        Some(Some(list)) => {
            check.ok(format!("assigned ports accept only the cluster's machines, and {list}"))
        }
    }
}

fn quorum(members: &[Member]) -> Finding {
    let check = Check("masters");
    let voters = members.iter().filter(|member| member.is_voter).count();
    let reachable = members.iter().filter(|member| member.is_voter && member.is_reachable).count();
    let lost: Vec<&str> =
        members.iter().filter(|it| !it.is_reachable).map(|it| it.cluster.as_str()).collect();
    let (lost, restart) = (lost.join(", "), "start them, or see 'platformd members remove --help'");
    if 2 * reachable <= voters {
        check.problem(
            format!("only {reachable} of {voters} are reachable, which is no majority"),
            "start the others",
        )
    } else if !lost.is_empty() {
        check.warning(format!("unreachable: {lost}"), restart)
    } else if voters < 3 {
        let missing = 3_usize.saturating_sub(members.len()).max(1);
        let message = if voters == 1 { "a single master votes" } else { "two masters vote" };
        check.warning(
            format!("{message}, so no task is replaced while one is down"),
            format!("add {missing} more, {ADD_MASTER}"),
        )
    } else {
        check.ok(format!("{voters} vote and are reachable; {} may fail", (voters - 1) / 2))
    }
}

/// `None` for a single master.
fn timing(members: &[Member]) -> Option<Finding> {
    let members = || members.iter().filter(|member| member.is_reachable);
    let slowest_of = |millis: fn(&Member) -> Option<f64>| {
        let measured = members().filter_map(|member| Some((millis(member)?, member.cluster.as_str())));
        measured.max_by(|a, b| a.0.total_cmp(&b.0))
    };
    let (round_trip, farthest) = slowest_of(|member| member.round_trip_millis)?;
    let (sync, slowest) = slowest_of(|member| member.sync_millis)?;
    let (timeout, patient) = slowest_of(|member| member.election_timeout_millis)?;
    let check = Check("timing");
    if members().filter_map(|member| member.election_timeout_millis).any(|other| other < timeout) {
        let message =
            format!("the election timeout is {timeout} ms on {patient}, and lower on another master");
        return Some(check.warning(message, "set the same election-timeout on all masters"));
    }
    let message = format!(
        "round trips take up to {round_trip} ms (to {farthest}), and syncs up to {sync} ms (on {slowest}); the \
         election timeout is {timeout} ms"
    );
    // A heartbeat waits for a round trip and up to two syncs.
    let needed = (round_trip + 2.0 * sync) * 1.2;
    let seconds = (needed / 1000.0).ceil();
    let fix =
        format!("set election-timeout = \"{seconds}s\" on all masters, or give them faster disks or links");
    Some(if needed <= timeout { check.ok(message) } else { check.warning(message, fix) })
}

fn encryption(members: &[Member]) -> Finding {
    let check = Check("HTTPS");
    let is_plain = |member: &&Member| {
        member.has_plain_http() && !Address::parse(&member.http).is_some_and(|it| it.is_loopback())
    };
    let plain: Vec<&str> = members.iter().filter(is_plain).map(|member| member.http.as_str()).collect();
    if plain.is_empty() {
        return check.ok("no master advertises plain HTTP to other machines");
    }
    check.warning(
        format!("plain HTTP is served at {}", plain.join(", ")),
        "give these masters https, and http = \"off\"",
    )
}

fn backups(setup: &Setup, settings: Option<&SettingList>) -> Finding {
    let check = Check("backups");
    let Some(master) = setup.configured_master() else {
        return check.not_checked("this machine has no settings of a master", "run this command on a master");
    };
    let value = |setting| master.own.0.get(&setting).map(String::as_str).or_else(|| settings?.value(setting));
    let fix = "run 'platformd settings set backup-dir DIR' with storage that outlives the masters, or copy the backups there";
    let dir = match value(Setting::BackupDir) {
        Some(dir) => dir,
        None if settings.is_some() => return check.warning("none are scheduled", fix),
        None => return check.not_checked("cannot read the setting backup-dir", ADMIN_ADVICE),
    };
    // Only a master that has led has created the directory.
    let device = |dir: &Path| super::machine::nearest_existing(dir).metadata().map(|found| found.dev());
    match device(Path::new(dir)) {
        Err(error) => check.not_checked(format!("cannot read {dir}: {error}"), "run this command as root"),
        Ok(found) if device(&master.data_dir).is_ok_and(|data| data == found) => {
            check.warning(format!("{dir} is on the disk of the master's data"), fix)
        }
        Ok(_) => {
            let every = value(Setting::BackupEvery).unwrap_or(Setting::BackupEvery.default_text());
            check.ok(format!("are scheduled every {every}, to {dir}"))
        }
    }
}
