//! Remembers which versions of apps did not work, for as long as those versions are stored.
//!
//! The history and the list of ended deployments are shared by all apps, so a busy cluster soon drops these facts there.

use std::collections::BTreeSet;

use crate::domain::{AppId, SpecVersion};
use crate::state::{ClusterState, Command, DeploymentOutcome, EndedDeployment};

/// The versions of the app whose deployment failed or was cancelled.
pub fn unsuccessful_versions(state: &ClusterState, app: &AppId) -> BTreeSet<SpecVersion> {
    let recorded = state.apps.get(app).into_iter().flat_map(|row| row.unsuccessful.iter().copied());
    recorded.chain(recent(state).filter(|(other, _)| *other == app).map(|(_, version)| version)).collect()
}

/// The command that records recent unsuccessful versions. `None` if all are recorded.
pub fn record_unsuccessful(state: &ClusterState) -> Option<Command> {
    let is_new = |(app, version): &(&AppId, SpecVersion)| {
        state.apps.get(*app).is_some_and(|row| !row.unsuccessful.contains(version))
            && state.versions.contains(&((*app).clone(), *version))
    };
    let versions: Vec<_> =
        recent(state).filter(is_new).map(|(app, version)| (app.clone(), version)).collect();
    (!versions.is_empty()).then_some(Command::RecordUnsuccessful { versions })
}

fn recent(state: &ClusterState) -> impl Iterator<Item = (&AppId, SpecVersion)> {
    let ended = state.ended_deployments.values().filter(|it| it.outcome != DeploymentOutcome::Succeeded);
    let changes = ended.flat_map(move |it| {
        let continued = continued_apps(state, it);
        it.deployment.changes.iter().filter(move |change| !continued.contains(&change.app))
    });
    changes.filter_map(|change| Some((&change.app, change.after?)))
}

/// The apps whose changes a rollback has left to go on, as a deployment with the same version and fewer changes.
fn continued_apps<'a>(state: &'a ClusterState, ended: &EndedDeployment) -> BTreeSet<&'a AppId> {
    let whole = &ended.deployment;
    if whole.changes.len() < 2 {
        return BTreeSet::new();
    }
    let running = state.deployments.values().map(|row| &**row);
    let all = running.chain(state.ended_deployments.values().map(|it| &it.deployment));
    let parts = all.filter(|row| row.version == whole.version && row.changes.len() < whole.changes.len());
    parts.flat_map(|row| &row.changes).map(|change| &change.app).collect()
}
