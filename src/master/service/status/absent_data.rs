//! Apps that wait for their data, or have started without it.

use std::collections::BTreeSet;

use crate::service::recoveries::returned_volume_advice;
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{AgentId, AppId, Timestamp};
use platformd_core::scheduler::{awaited_volume_notes, lost_volume_note};
use platformd_core::state::ClusterState;

/// Maximum number of problems of each kind.
const PROBLEMS_MAX: usize = 20;

pub(super) fn problems(state: &ClusterState, now: Timestamp) -> Vec<Problem> {
    let is_in_service = |agent: &AgentId| {
        state.agents.get(agent).is_some_and(|row| row.can_run_tasks()) && !state.drains.contains(agent)
    };
    let reported = state.volumes.values().filter(|row| {
        row.is_missing
            || !is_in_service(&row.agent)
            || state.volume_status(&row.agent, &row.instance).is_restorable()
    });
    let projects = state.project_volumes.iter().filter(|(_, row)| !is_in_service(&row.agent));
    let owners: BTreeSet<AppId> = reported
        .filter_map(|row| row.instance.parse_app())
        .filter(|owner| !state.apps_of_volume(owner).is_empty())
        .chain(projects.map(|(project, _)| project.clone()))
        .collect();
    let waiting = owners.iter().flat_map(|owner| {
        let problem =
            |note| Problem::new(ProblemCode::VolumeUnavailable, Subject::App(owner.to_string()), note);
        awaited_volume_notes(state, owner, now).into_iter().map(problem)
    });
    let lost = state.recoveries.lost.values().filter(|row| !state.apps_of_volume(&row.owner).is_empty()).map(
        |row| {
            let returned =
                returned_volume_advice(state, row).map(|advice| format!("lacks its data, but {advice}"));
            let (subject, note) = (
                Subject::App(row.owner.to_string()),
                returned.unwrap_or_else(|| lost_volume_note(state, row, now)),
            );
            Problem {
                since: Some(row.at.to_string()),
                ..Problem::new(ProblemCode::VolumeLost, subject, note)
            }
        },
    );
    waiting.take(PROBLEMS_MAX).chain(lost.take(PROBLEMS_MAX)).collect()
}
