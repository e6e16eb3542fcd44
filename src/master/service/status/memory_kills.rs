//! Kills for lack of memory. The task is replaced within seconds, so no other problem lasts long enough to be notified.

use std::collections::BTreeMap;
use std::time::Duration;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{AppId, Timestamp};
use platformd_core::state::{ClusterState, FailedTask};

const SHOWN_FOR: Duration = Duration::from_secs(3600);
const PROBLEMS_MAX: usize = 20;

/// Another limit ends the problem, but a release that keeps the limit does not.
pub(super) fn problems(state: &ClusterState, now: Timestamp) -> Vec<Problem> {
    let has_same_limit = |task: &FailedTask| {
        let versions = state.current(&task.app).zip(state.versions.get(&(task.app.clone(), task.version)));
        versions.is_some_and(|(current, killed)| current.spec.memory_limit() == killed.spec.memory_limit())
    };
    let mut latest: BTreeMap<&AppId, &FailedTask> = BTreeMap::new();
    for task in state.failures.values().flat_map(|failures| &failures.tasks) {
        if task.exit.is_some_and(|exit| exit.out_of_memory)
            && now.since(task.at) < SHOWN_FOR
            && has_same_limit(task)
            && latest.get(&task.app).is_none_or(|other| other.at < task.at)
        {
            latest.insert(&task.app, task);
        }
    }
    let problem = |task: &FailedTask| {
        let message = format!(
            "an instance on {} ran out of memory: {}",
            state.label_or(&task.agent, &task.hostname),
            task.message
        );
        let problem = Problem::new(ProblemCode::AppOutOfMemory, Subject::App(task.app.to_string()), message);
        Problem { since: Some(task.at.to_string()), ..problem }
    };
    latest.into_values().take(PROBLEMS_MAX).map(problem).collect()
}
