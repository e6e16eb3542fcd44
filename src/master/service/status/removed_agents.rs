//! Machines whose agent was removed, and still calls.

use super::AGENT_PROBLEMS_MAX;
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::state::ClusterState;

const MESSAGE: &str = "was removed, but still calls; it was told to stop its tasks and ports and to keep its files. On that \
                       machine, run 'platformd join' with a new token to use it again, or 'platformd leave --local'";

pub(super) fn problems(state: &ClusterState, revoked_keys_in_use: &[String]) -> Vec<Problem> {
    let removed = revoked_keys_in_use.iter().filter_map(|key| state.removed_agent(key));
    let problems = removed.map(|row| Problem {
        since: Some(row.removed_at.to_string()),
        ..Problem::new(ProblemCode::AgentRemoved, Subject::Agent(row.hostname.clone()), MESSAGE.to_owned())
    });
    problems.take(AGENT_PROBLEMS_MAX).collect()
}
