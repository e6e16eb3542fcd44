//! Asks the gate about the state after a request.

use std::collections::BTreeSet;

use super::RequestError;
use super::edits::Warnings;
use crate::domain::{Access, ActionKind, AppId, AppVersion, DeploymentId, Object};
use crate::policy::gate::Gate;
use crate::state::ClusterState;

/// Returns a warning for each app that gets to start without a migration, since that is deleted or turned off.
///
/// # Errors
/// If the deployment would fail at once, unless it `may_be_blocked`.
pub(super) fn check(
    access: &Access,
    before: &ClusterState,
    after: &ClusterState,
    deployment: &DeploymentId,
    may_be_blocked: bool,
) -> Result<Warnings, RequestError> {
    let Some(row) = after.find_deployment(deployment) else { return Ok(Warnings::new()) };
    let gate = Gate::new(after, after.now);
    let starts = row.actions().filter(|it| matches!(it.kind, ActionKind::Scale | ActionKind::Restart));
    let mut apps: BTreeSet<&AppId> = BTreeSet::new();
    for app in starts.map(|action| &action.app) {
        let verdict = gate.verdict(app);
        if let Some(text) = verdict.describe(after, app).filter(|_| verdict.is_blocked() && !may_be_blocked) {
            return Err(RequestError::Invalid(format!("{app} {text}")));
        }
        apps.insert(app);
    }
    let is_waived =
        |app: &AppId| before.current(app).is_some_and(AppVersion::is_migration) && gate.is_waived(app);
    // Most requests need no scan of all apps.
    if row.changes.iter().any(|change| is_waived(&change.app)) {
        let earlier = Gate::new(before, before.now);
        apps.extend(after.apps.iter().map(|(app, _)| app).filter(|app| !earlier.verdict(app).is_open()));
    }
    let mut warnings = Warnings::new();
    for app in apps.into_iter().filter(|app| after.current(app).is_some_and(|it| it.spec.instances > 0)) {
        let order = after.apps.get(app).and_then(|row| after.order.of_version(app, row.version));
        for (migration, need) in order.into_iter().flat_map(|order| &order.needs) {
            let is_visible = [app, migration].iter().all(|it| access.can_see(Object::App(it)));
            if is_visible && gate.is_waived(migration) && !gate.is_met(migration, *need) {
                let why = if after.apps.contains(migration) { "turned off" } else { "deleted" };
                warnings.push((
                    app.clone(),
                    format!("{app} starts without its migration {migration}, which is {why}"),
                ));
            }
        }
    }
    Ok(warnings)
}
