//! Names agents in messages.

use crate::domain::AgentId;
use crate::state::ClusterState;

/// The host name of the first agent, and the number of others.
pub fn summarize_hostnames<'a>(
    state: &ClusterState,
    mut agents: impl Iterator<Item = &'a AgentId>,
) -> Option<String> {
    let first = state.agent_label(agents.next()?);
    Some(match agents.count() {
        0 => first,
        1 => format!("{first} (and 1 more agent)"),
        others => format!("{first} (and {others} more agents)"),
    })
}
