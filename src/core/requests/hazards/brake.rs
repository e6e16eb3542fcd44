//! Finds the writers that the release of a restored cluster's brake takes back to the version of the backup.

use std::collections::BTreeSet;

use crate::domain::{AppId, Goal, Hazard, HazardKind};
use crate::state::{ClusterState, InstanceRow, TaskRow};

/// Agents do not say which version an unknown task runs, so any may be later than the restored one.
pub(super) fn older_versions(before: &ClusterState, after: &ClusterState) -> Vec<Hazard> {
    let is_released = before.is_braked_after_restore() && !after.is_braked_after_restore();
    let Some(brake) = before.brake().filter(|_| is_released) else { return Vec::new() };
    let unknown = before.instances_of_unknown_tasks();
    // Only an instance with volumes changes its version between tasks.
    let unknown = unknown.filter(|id| before.instances.get(id).is_none_or(|row| before.is_resident(row)));
    // The state takes such a task of an instance with volumes for its own, and asks it to stop.
    let is_adopted = |row: &InstanceRow| {
        row.has_volumes
            && row.goal == Goal::Running
            && row.is_live()
            && row.task.as_ref().is_some_and(TaskRow::is_stopping)
    };
    let adopted = before.instances.values().filter(|row| is_adopted(row)).map(|row| row.app.clone());
    let apps: BTreeSet<AppId> = unknown.filter_map(|id| id.app()).chain(adopted).collect();
    let with_image_data: BTreeSet<&AppId> = before
        .agents
        .iter()
        .flat_map(|(agent, _)| before.image_volumes_on(agent).iter().map(move |it| (&it.app, agent)))
        .filter_map(|(app, agent)| before.image_data_on(app, agent).map(|_| app))
        .collect();
    let writers = apps.iter().filter_map(|app| before.current(app));
    writers
        .filter(|it| it.spec.is_database() || with_image_data.contains(&it.app))
        .filter(|it| it.spec.instances > 0 && it.last_config_change.0 <= brake.since)
        .map(|it| {
            let message = format!(
                "{} would start in the version of the restored state, on data that a later version may have \
                 converted; deploy the definition that it runs first",
                it.app
            );
            HazardKind::OlderVersion.of(&it.app, message)
        })
        .collect()
}
