//! `platformd agents drain` and `activate`.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use crate::client::http::{MasterClient, encode_segment, get, send_request};
use crate::client::json::Json;
use crate::client::master_urls::MasterUrls;
use crate::output::print;
use crate::{ExitError, exit_code};
use platformd_core::api_types::agents::Agent;
use platformd_core::api_types::explain::Explanation;
use platformd_core::api_types::members::MemberList;
use platformd_core::domain::{AgentStatus, parse_duration};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to retry failed requests, for example while masters elect another leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest wait after a drain for replacements of its last instances.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum of `--deadline`. Masters have the same limit.
const DEADLINE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct DrainFlags {
    /// Ids or host names of the agents
    #[arg(required = true, value_name = "AGENT")]
    pub agents: Vec<String>,
    /// Stop tasks that are still there after this time, such as 30m or 1h, or 'never' [default: the deadline of a drain
    /// in progress, or never]
    #[arg(long, value_name = "TIME", value_parser = parse_deadline, allow_hyphen_values = true)]
    pub deadline: Option<Deadline>,
    /// Also move their volumes to other agents, one at a time; the apps of a volume are stopped during its copy
    #[arg(long)]
    pub move_volumes: bool,
    /// Show progress until no task is left on the agents
    #[arg(long)]
    pub wait: bool,
}

/// When to stop tasks that are still on a draining agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    Never,
    After(Duration),
}

/// Parses `--deadline`.
///
/// # Errors
/// If the value is invalid. The message describes the expected format.
pub fn parse_deadline(raw: &str) -> Result<Deadline, String> {
    if raw == "never" {
        return Ok(Deadline::Never);
    }
    match parse_duration(raw) {
        Ok(time) if time <= DEADLINE_MAX => Ok(Deadline::After(time)),
        Ok(_) => Err("expected at most 365d, or 'never'".to_owned()),
        Err(expected) => Err(format!("{expected}, or 'never'")),
    }
}

/// Has only the fields that are set.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct DrainRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline_seconds: Option<Option<u128>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    move_volumes: bool,
}

/// Drains agents; with `--wait` returns when no task is left on them.
pub async fn drain(master: &MasterClient, flags: &DrainFlags) -> Result<(), ExitError> {
    let mut interrupt = pin!(tokio::signal::ctrl_c());
    let drains = tokio::select! {
        // The first poll installs the handler, which must precede the requests.
        biased;
        _ = &mut interrupt, if flags.wait => {
            let text = "interrupted; the drain may have started; 'platformd agents list' shows it";
            return Err(ExitError::new(exit_code::FAILED, text));
        }
        drains = start(master, flags) => drains?,
    };
    let agents = flags.agents.join(" ");
    if !flags.wait {
        return print(&format!("'platformd agents activate {agents}' ends the drain\n"));
    }
    let cancel_hint = format!("the drain goes on; 'platformd agents activate {agents}' cancels it");
    let following = async { follow(&with_members(master).await, drains, &cancel_hint).await };
    tokio::select! {
        end = following => end,
        _ = interrupt => Err(ExitError::new(exit_code::FAILED, format!("interrupted; {cancel_hint}"))),
    }
}

async fn start(master: &MasterClient, flags: &DrainFlags) -> Result<Vec<Progress>, ExitError> {
    let deadline_seconds = flags.deadline.map(|deadline| match deadline {
        Deadline::Never => None,
        Deadline::After(time) => Some(time.as_millis().div_ceil(1000)),
    });
    let request = DrainRequest { deadline_seconds, move_volumes: flags.move_volumes };
    let body = (flags.deadline.is_some() || flags.move_volumes).then(|| Json::of(&request));
    let mut drains = Vec::new();
    for agent in &flags.agents {
        let started: Agent = send_request(master, Method::POST, &drain_path(agent), body.clone()).await?;
        let deadline = started.drain.as_ref().and_then(|drain| drain.deadline.as_ref());
        let deadline = deadline.map_or("no deadline".to_owned(), |at| format!("deadline {at}"));
        let mut progress = Progress::new(&started, flags.agents.len() > 1);
        print(&format!("draining {}, {deadline}\n{}", name(&started), progress.update(&started)))?;
        drains.push(progress);
    }
    Ok(drains)
}

/// Ends the drain of agents.
pub async fn activate(master: &MasterClient, agents: &[String]) -> Result<(), ExitError> {
    for agent in agents {
        let response = send_request(master, Method::DELETE, &drain_path(agent), None).await?;
        print(&format!("{} is active\n", name(&response)))?;
    }
    Ok(())
}

/// Adds the members that a single master reports to its URL, so that the wait outlasts this master.
async fn with_members(first: &MasterClient) -> MasterClient {
    // An HTTPS URL may name a load balancer, through which alone the members are reachable. A stored token goes only to the
    // addresses of its context.
    if first.url.is_https() || first.url.has_several() || first.context.is_some() {
        return first.clone();
    }
    let MemberList { members, .. } = get(first, "/v1/members").await.unwrap_or_default();
    let plain = members.iter().filter(|member| member.has_plain_http());
    let is_first = |http: &&str| first.url.all().iter().any(|url| url.address.as_str() == *http);
    let others = plain.map(|member| member.http.as_str()).filter(|http| !is_first(http));
    let others = others.map(|http| format!(",http://{http}"));
    let mut all = first.clone();
    all.url = MasterUrls::parse(&format!("{}{}", first.url, others.collect::<String>())).unwrap_or(all.url);
    all
}

async fn follow(
    masters: &MasterClient,
    mut drains: Vec<Progress>,
    cancel_hint: &str,
) -> Result<(), ExitError> {
    let mut last_response = Instant::now();
    while drains.iter().any(|progress| !progress.is_drained) {
        sleep(POLL_INTERVAL).await;
        for progress in drains.iter_mut().filter(|progress| !progress.is_drained) {
            match get::<Agent>(masters, &drain_path(&progress.agent)).await {
                Ok(response) if response.drain.is_some() => {
                    last_response = Instant::now();
                    print(&progress.update(&response))?;
                }
                Ok(response) => {
                    let text = format!("the drain of {} was cancelled", name(&response));
                    return Err(ExitError::new(exit_code::FAILED, text));
                }
                Err(error) if last_response.elapsed() >= RETRY_TIMEOUT => {
                    return Err(ExitError::new(error.code, format!("{}; {cancel_hint}", error.message)));
                }
                Err(_) => {}
            }
        }
    }
    let apps: BTreeSet<String> = drains.into_iter().flat_map(|progress| progress.apps).collect();
    report_pending(masters, &apps).await
}

/// Prints which of the drained apps have pending instances that fit on no agent.
async fn report_pending(masters: &MasterClient, apps: &BTreeSet<String>) -> Result<(), ExitError> {
    let until = Instant::now() + REPLACEMENT_TIMEOUT;
    for app in apps {
        let path = format!("/v2/apps/{}/explain", app.trim_start_matches('/'));
        loop {
            let response = get(masters, &path).await;
            let state = response.as_ref().map_or(Replacement::Done, Replacement::of);
            match state {
                Replacement::Done => break,
                Replacement::Starting if Instant::now() < until => sleep(POLL_INTERVAL).await,
                Replacement::Starting => break,
                Replacement::Pending(count) => {
                    let instances = if count == 1 { "instance" } else { "instances" };
                    let is = if count == 1 { "is" } else { "are" };
                    print(&format!(
                        "{count} {instances} of {app} {is} now pending; 'platformd explain {app}' says why\n"
                    ))?;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Whether an app has all of its instances after a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replacement {
    Done,
    Starting,
    /// Number of instances that fit on no agent.
    Pending(usize),
}

impl Replacement {
    fn of(explanation: &Explanation) -> Self {
        let counts = &explanation.instances;
        match counts.pending {
            0 if counts.running + counts.starting + counts.unreachable >= counts.desired => Self::Done,
            pending if pending > 0 && explanation.eligible == 0 => Self::Pending(pending),
            _ => Self::Starting,
        }
    }
}

/// The progress of one agent's drain, as it was last printed.
struct Progress {
    /// Id of the agent.
    agent: String,
    /// Start of each line.
    prefix: String,
    instances: usize,
    /// Apps that had instances on the agent.
    apps: BTreeSet<String>,
    left: usize,
    is_drained: bool,
    is_overdue: bool,
    conditions: Vec<String>,
}

impl Progress {
    /// `response` answers the request that started the drain. With `has_prefix` each line starts with the agent's host
    /// name.
    fn new(response: &Agent, has_prefix: bool) -> Self {
        Self {
            agent: response.id.clone(),
            prefix: if has_prefix { format!("{}: ", response.hostname) } else { String::new() },
            instances: instances_left(response),
            apps: response.drain.iter().flat_map(|drain| drain.apps.keys().cloned()).collect(),
            left: usize::MAX,
            is_drained: false,
            is_overdue: false,
            conditions: Vec::new(),
        }
    }

    /// Returns lines to print, or an empty text if nothing changed.
    fn update(&mut self, response: &Agent) -> String {
        let (left, instances) = (instances_left(response), self.instances);
        let mut lines = Vec::new();
        let is_overdue = response.drain.as_ref().is_some_and(|drain| drain.is_overdue);
        let to_stop = self.left.min(instances);
        if is_overdue && !self.is_overdue && to_stop > 0 {
            let status = &response.status;
            lines.push(if response.has_status(AgentStatus::Ready) {
                format!("deadline passed; stopping {to_stop} of {instances} instances")
            } else {
                format!(
                    "deadline passed; {to_stop} of {instances} instances stop when the {status} agent returns"
                )
            });
        }
        if left == 0 && !self.is_drained {
            lines.push(format!("{} is drained", name(response)));
        } else if left != self.left {
            lines.push(format!("{left} of {instances} instances left"));
        }
        let conditions = response.conditions.clone();
        if conditions != self.conditions {
            let indent = if self.prefix.is_empty() { "  " } else { "" };
            lines.extend(conditions.iter().map(|condition| format!("{indent}{condition}")));
        }
        (self.left, self.is_drained, self.is_overdue, self.conditions) =
            (left, left == 0, is_overdue, conditions);
        lines.into_iter().map(|line| format!("{}{line}\n", self.prefix)).collect()
    }
}

fn instances_left(agent: &Agent) -> usize {
    agent.drain.as_ref().map_or(0, |drain| drain.instances_left)
}

pub(super) fn name(response: &Agent) -> String {
    format!("{} ({})", response.hostname, response.id)
}

pub(super) fn drain_path(agent: &str) -> String {
    format!("/v1/agents/{}/drain", encode_segment(agent))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn prints_drain_progress_once_per_change() {
        let response = |left: u64, is_overdue: bool, conditions: &[&str]| {
            from::<Agent>(json!({"id": "a1", "hostname": "h1", "status": "ready", "conditions": conditions,
                "drain": {"instancesLeft": left, "isOverdue": is_overdue}}))
        };
        let mut progress = Progress::new(&response(3, false, &[]), false);
        assert_eq!(progress.update(&response(3, false, &[])), "3 of 3 instances left\n");
        assert_eq!(progress.update(&response(3, false, &[])), "");
        assert_eq!(progress.update(&response(2, false, &["x"])), "2 of 3 instances left\n  x\n");
        let end = "deadline passed; stopping 2 of 3 instances\nh1 (a1) is drained\n";
        assert_eq!(progress.update(&response(0, true, &[])), end);
        assert_eq!(progress.update(&response(0, true, &[])), "");
        assert!(progress.is_drained);
    }

    #[test]
    fn names_agent_and_its_status_in_progress() {
        let response: Agent = from(json!({"id": "a1", "hostname": "h1", "status": "disconnected",
            "drain": {"instancesLeft": 1, "isOverdue": true}}));
        let expected = "h1: deadline passed; 1 of 1 instances stop when the disconnected agent returns\n\
                        h1: 1 of 1 instances left\n";
        assert_eq!(Progress::new(&response, true).update(&response), expected);
    }

    #[test]
    fn detects_instances_without_replacement() {
        let check = |running: u32, pending: u32, eligible: u32, expected: Replacement| {
            let explanation =
                json!({"desired": 2, "running": running, "pending": pending, "eligible": eligible});
            assert_eq!(Replacement::of(&from(explanation)), expected);
        };
        check(2, 0, 0, Replacement::Done);
        check(1, 0, 0, Replacement::Starting);
        check(1, 1, 3, Replacement::Starting);
        check(1, 1, 0, Replacement::Pending(1));
    }

    #[test]
    fn parses_deadline() {
        let after = |seconds| Ok(Deadline::After(Duration::from_secs(seconds)));
        assert_eq!(parse_deadline("never"), Ok(Deadline::Never));
        assert_eq!((parse_deadline("1h30m"), parse_deadline("1d")), (after(5_400), after(86_400)));
        for (invalid, expected) in
            [("-1s", "expected a number"), ("9999999999s", "at most 365d"), ("", "'never'")]
        {
            assert!(parse_deadline(invalid).unwrap_err().contains(expected), "{invalid}");
        }
    }
}
