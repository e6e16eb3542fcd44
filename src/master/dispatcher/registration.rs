//! Decides whether an agent may register.

use std::time::Duration;

use tokio::time::Instant;

use super::ConnectionStatus;
use platformd_base::transport::PublicKey;
use platformd_core::domain::{AgentId, AgentInfo, Level, MachineReport, agent_limits};
use platformd_core::protocol::Register;
use platformd_core::state::{AgentAvailability, AgentRow, ClusterState, Command};

/// How long the recorded agent must have been silent before a copy of it can take over its id.
const TAKEOVER_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) enum RegistrationDecision {
    /// Admitted. The state already has the same information.
    Unchanged,
    /// Admitted once this command is recorded.
    Record(Command),
    /// Refused for the given reason.
    Refused(String),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ContactTimes {
    /// Connection of the recorded agent with the same id.
    pub(super) status: ConnectionStatus,
    /// When the first agent registered in this term. This master knows nothing about contacts before that time.
    pub(super) listening_since: Instant,
}

pub(super) fn admit(
    state: &ClusterState,
    register: &Register,
    contact: ContactTimes,
    now: Instant,
) -> RegistrationDecision {
    let refuse = RegistrationDecision::Refused;
    let info = &register.agent;
    if let (Some(theirs), Some(ours)) = (&register.cluster, &state.cluster)
        && theirs != ours
    {
        return refuse(format!(
            "agent belongs to cluster {theirs}, not {ours}; to move it, start it with an empty --data-dir"
        ));
    }
    let validation_error =
        info.validation_error().or_else(|| agent_limits::held_ports_error(&register.held_ports));
    if let Some(error) = validation_error {
        return refuse(format!("agent {error}"));
    }
    let firewall_problem = info.firewall_problem.clone().filter(|_| state.level() >= Level::V0_5);
    let info = &AgentInfo { firewall_problem, ..AgentInfo::clone(info) };
    let identity_token = register.identity_token.digest();
    let Some(row) = state.agents.get(&info.id) else { return record(info, register, identity_token) };
    if row.identity_token.is_some() && row.identity_token != identity_token {
        return refuse(format!(
            "agent id {} belongs to another agent: the identity token does not match; start this one with an empty \
             --data-dir",
            info.id
        ));
    }
    if row.info.incarnation.may_run_concurrently_with(&info.incarnation)
        && is_id_in_use(contact, register.was_refused, now)
    {
        return refuse(duplicate_agent_message(row));
    }
    let is_unchanged = *row.info == *info
        && row.availability == AgentAvailability::Registered
        && row.held_ports == register.held_ports
        && row.identity_token == identity_token;
    if is_unchanged { RegistrationDecision::Unchanged } else { record(info, register, identity_token) }
}

/// Recorded together with the registration, since `UNLIKE` must exclude the machine from its first moment.
pub(super) fn record_name(state: &ClusterState, register: &Register) -> Option<Command> {
    let known = state.agents.get(&register.agent.id).and_then(|row| row.machine.as_deref());
    let report = MachineReport { name: register.machine.clone(), ..known.cloned().unwrap_or_default() };
    (!report.name.is_empty() && known != Some(&report) && report.is_within_limits())
        .then(|| Command::RecordMachine { agent: register.agent.id.clone(), report: report.into() })
}

/// Why a connection with `own_key`, or else with the shared agent secret, cannot speak for `agent`.
pub(crate) fn key_error(state: &ClusterState, agent: &AgentId, own_key: Option<PublicKey>) -> Option<String> {
    let problem = match (state.joins.public_key(agent), own_key) {
        (None, None) => return None,
        (Some(bound), Some(key)) if bound == key.to_string() => return None,
        (Some(_), None) => "has joined with a key of its own; use that file as --cluster-secret-file",
        (_, Some(_)) => {
            "is not the agent that this key belongs to; delete the key, and run 'platformd join' again"
        }
    };
    Some(format!("agent {agent} {problem}"))
}

fn record(info: &AgentInfo, register: &Register, identity_token: Option<String>) -> RegistrationDecision {
    RegistrationDecision::Record(Command::RegisterAgent {
        info: Box::new(info.clone()),
        held_ports: register.held_ports.clone(),
        identity_token,
    })
}

/// Whether the recorded agent may still run, so that an agent with another boot id or data directory cannot take over its
/// id.
///
/// The other agent may be a copy, or the same machine after a reboot. A closed connection suggests a reboot. But an agent
/// that was refused before is a copy, which must not take over while the original restarts.
fn is_id_in_use(contact: ContactTimes, was_refused: bool, now: Instant) -> bool {
    let (is_connected, last_contact) = match contact.status {
        ConnectionStatus::Connected { last_heard } => (true, last_heard),
        ConnectionStatus::Closed { last_heard, .. } => (false, last_heard),
        ConnectionStatus::Never => (false, contact.listening_since),
    };
    let silence = now.duration_since(last_contact.max(contact.listening_since));
    (is_connected || was_refused) && silence < TAKEOVER_DELAY
}

fn duplicate_agent_message(row: &AgentRow) -> String {
    format!(
        "agent {} already runs on {} with another data directory or boot id: this data directory is a copy, or the \
         original of a copy; stop one of the agents, or start one with an empty --data-dir",
        row.info.id, row.info.hostname
    )
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[test]
    fn requires_longer_silence_after_refused_registration() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let now = at(100);
        let connected = |last_heard| ConnectionStatus::Connected { last_heard: at(last_heard) };
        let closed =
            |last_heard| ConnectionStatus::Closed { since: at(last_heard), last_heard: at(last_heard) };
        for (status, listening_since, in_use_at_first, in_use_after_refusal) in [
            (connected(98), 0, true, true),
            (connected(91), 0, true, true),
            (connected(89), 0, false, false),
            (closed(99), 0, false, true),
            (closed(89), 0, false, false),
            (closed(5), 95, false, true), // Another master was the leader meanwhile.
            (ConnectionStatus::Never, 99, false, true),
            (ConnectionStatus::Never, 89, false, false),
        ] {
            let contact = ContactTimes { status, listening_since: at(listening_since) };
            for (was_refused, is_in_use) in [(false, in_use_at_first), (true, in_use_after_refusal)] {
                assert_eq!(is_id_in_use(contact, was_refused, now), is_in_use, "{contact:?}, {was_refused}");
            }
        }
    }
}
