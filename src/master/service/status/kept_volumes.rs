//! Deleted volumes that fill a disk until somebody decides about them.

use std::cmp::Reverse;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{Retention, format_size};
use platformd_core::state::{ClusterState, VolumeRow};

/// Only the largest ones are listed.
const PROBLEMS_MAX: usize = 20;

pub(super) fn problems(state: &ClusterState) -> Vec<Problem> {
    // A volume is measured once its task has stopped, and has a request while it is being taken back or restored.
    let is_kept = |row: &&VolumeRow| {
        row.content.is_some()
            && row.request.is_none()
            && state.retention(&row.agent, &row.instance) == Some(Retention::Unlimited)
    };
    let mut kept: Vec<&VolumeRow> = state.volumes.values().map(|row| &**row).filter(is_kept).collect();
    kept.sort_by_key(|row| Reverse(row.bytes()));
    let problem = |row: &VolumeRow| {
        let (name, host) = (row.instance.short(), state.agent_label(&row.agent));
        let message = format!(
            "its deleted volume {name} on {host} ({}) has no backup, so it stays; 'platformd volumes purge {name}' deletes it",
            format_size(row.bytes())
        );
        Some(Problem::new(
            ProblemCode::VolumeKept,
            Subject::App(row.instance.parse_app()?.to_string()),
            message,
        ))
    };
    kept.into_iter().take(PROBLEMS_MAX).filter_map(problem).collect()
}
