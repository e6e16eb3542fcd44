//! Finds the running migrations that are stopped, or lose a service with data that they need.

use std::collections::{BTreeMap, BTreeSet};

use super::{ChangedApp, deleted_apps};
use crate::domain::{AppId, Hazard, HazardKind, Plan};
use crate::responses::projects::is_stopped;
use crate::state::{ClusterState, InstanceRow};

pub(super) fn interrupted(
    before: &ClusterState,
    after: &ClusterState,
    changed: &[ChangedApp<'_>],
    plan: &Plan,
) -> Vec<Hazard> {
    let mut ended: BTreeSet<&AppId> = deleted_apps(plan).collect();
    let is_working =
        |row: &InstanceRow| row.task.as_ref().is_some_and(|it| it.is_live() && !it.is_stopping());
    for row in after.instances.changes_since(&before.instances) {
        let is_stopped = row.after.is_none_or(|it| !is_working(it));
        ended.extend(row.before.filter(|it| is_working(it) && is_stopped).map(|it| &it.app));
    }
    let mut replaced: BTreeSet<&AppId> = BTreeSet::new();
    for (old, new) in changed.iter().filter_map(|it| Some((it.old?, it.new))) {
        if new.is_some_and(|new| new.last_config_change != old.last_config_change) {
            replaced.insert(&old.app);
        } else if new.is_none_or(|new| is_stopped(&new.spec)) {
            ended.insert(&old.app);
        }
    }
    ended.extend(&replaced);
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
    // Most requests end here, without a scan of all apps.
    if !ended.iter().any(|app| before.is_running_service_with_data(app)) {
        return found;
    }
    let (steps, upgraded) = (first_steps(plan), plan.upgraded_apps().collect::<BTreeSet<&AppId>>());
    for (migration, app) in before.services_under_migration() {
        let (of_migration, of_app) = (steps.get(migration), steps.get(app));
        // An upgrade stops the runs that it replaces before the service, whatever its steps say.
        let ends_first = replaced.contains(migration) && upgraded.contains(app)
            || of_migration.is_some() && of_migration < of_app
            || ended.contains(migration) && of_migration <= of_app;
        if ended.contains(app) && !ends_first {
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

fn first_steps(plan: &Plan) -> BTreeMap<&AppId, usize> {
    let steps = plan.steps.iter().enumerate().rev();
    let mut first: BTreeMap<&AppId, usize> = BTreeMap::new();
    first.extend(steps.flat_map(|(at, step)| step.actions.iter().map(move |action| (&action.app, at))));
    first
}
