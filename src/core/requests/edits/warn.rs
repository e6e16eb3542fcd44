//! Collects the warnings about a request that is accepted.

use super::Warnings;
use crate::domain::{AppId, AppVersion, RunSpec, VolumeStatus};
use crate::planner::replaces_instances;
use crate::requests::groups::Edits;
use crate::requests::rollbacks;
use crate::scheduler::successor_obstacle;
use crate::state::{AppChange, ClusterState};

/// `changes` must still have the removals that a release leaves to its last steps.
pub(super) fn about_changes(state: &ClusterState, edits: &Edits, changes: &[AppChange]) -> Warnings {
    let mut warnings = rollbacks::older_migrations(state, changes);
    warnings.extend(rollbacks::older_writers(state, edits, changes));
    warnings.extend(waiting_upgrades(state, changes));
    warnings
}

fn waiting_upgrades(state: &ClusterState, changes: &[AppChange]) -> Warnings {
    let upgrades = changes.iter().filter(|change| replaces_instances(state, change));
    let describe = |new: &AppVersion| {
        let mut running = state.app_instances(&new.app).filter(|row| row.is_counted() && row.is_serving(0));
        let why = running.find_map(|row| successor_obstacle(state, row, new))?;
        Some((new.app.clone(), format!("the upgrade of {} has to wait, and {why}", new.app)))
    };
    let versions = upgrades.filter_map(|change| change.content.as_deref());
    versions.filter(|new| new.spec.instances > 0 && new.spec.stops_first()).filter_map(describe).collect()
}

/// Says what becomes of the volumes that the app has had earlier. The release of a restored cluster's brake checks this itself.
pub(super) fn earlier_volumes(state: &ClusterState, app: &AppId, spec: &RunSpec) -> Option<String> {
    let holders = || state.app_instances(app).filter(|row| row.has_volumes).count();
    if !spec.is_resident() || state.is_braked_after_restore() || holders() >= spec.instances as usize {
        return None;
    }
    let returning = state.returning_volumes(app, spec);
    if let Some(first) = returning.first() {
        let more =
            if returning.len() > 1 { format!(" and {} more", returning.len() - 1) } else { String::new() };
        let taken =
            || format!("gets its earlier volume {}{more} back, with the data in it", first.instance.short());
        return Some(format!("{app} {}", state.return_obstacle(app, spec, &returning).unwrap_or_else(taken)));
    }
    let volumes = state.persistent_volumes(Some(app));
    let name = volumes.iter().find(|volume| volume.status == VolumeStatus::Unclaimed)?.instance.short();
    Some(format!(
        "new instances start with empty volumes, although {app} has an unclaimed one; see 'platformd volumes restore {name}'"
    ))
}
