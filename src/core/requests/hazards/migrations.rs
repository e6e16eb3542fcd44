//! Finds the running migrations that are stopped, or lose a service with data that they need.

use std::collections::BTreeSet;

use super::{ChangedApp, deleted_apps};
use crate::domain::{AppId, Hazard, HazardKind, Plan};
use crate::policy::gate::Gate;
use crate::responses::projects::is_stopped;
use crate::state::{ClusterState, InstanceRow};

pub(super) fn interrupted(
    before: &ClusterState,
    after: &ClusterState,
    changed: &[ChangedApp<'_>],
    plan: &Plan,
) -> Vec<Hazard> {
    let is_working =
        |row: &InstanceRow| row.task.as_ref().is_some_and(|it| it.is_live() && !it.is_stopping());
    let mut killed: BTreeSet<&AppId> = BTreeSet::new();
    for row in after.instances.changes_since(&before.instances) {
        let is_stopped = row.after.is_none_or(|it| !is_working(it));
        killed.extend(row.before.filter(|it| is_working(it) && is_stopped).map(|it| &it.app));
    }
    let mut ended: BTreeSet<&AppId> = deleted_apps(plan).chain(killed.iter().copied()).collect();
    for (old, new) in changed.iter().filter_map(|it| Some((it.old?, it.new))) {
        if new.is_none_or(|new| new.last_config_change != old.last_config_change || is_stopped(&new.spec)) {
            ended.insert(&old.app);
        }
    }
    let hazard = |app: &AppId, message: String| HazardKind::InterruptsMigration.of(app, message);
    let aborted = ended
        .iter()
        .filter(|app| before.has_running_migration(app) && before.app_instances(app).any(is_working));
    let mut found: Vec<Hazard> = aborted
        .map(|app| {
            hazard(
                app,
                format!("the migration {app} is running, and would be stopped before it has finished"),
            )
        })
        .collect();
    // A deployment waits for the run, but a kill does not.
    let gate = Gate::new(before, before.now);
    for app in killed {
        if let Some(migration) = gate.may_stop(app).cause().filter(|it| !ended.contains(it)) {
            // The caller may be unable to see other groups.
            let name =
                if migration.parent() == app.parent() { migration.as_str() } else { "of another group" };
            let message = format!(
                "{app} would go down while the migration {name} is running, which may then fail halfway"
            );
            found.push(hazard(app, message));
        }
    }
    found
}
