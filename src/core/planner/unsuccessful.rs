//! Remembers which versions of apps did not work, for as long as those versions are stored.
//!
//! The history and the list of ended deployments are shared by all apps, so a busy cluster soon drops these facts there.

use std::collections::BTreeSet;

use crate::domain::{AppId, Level, SpecVersion};
use crate::state::{ClusterState, Command, DeploymentOutcome};

/// The versions of the app whose deployment failed or was cancelled.
pub fn unsuccessful_versions(state: &ClusterState, app: &AppId) -> BTreeSet<SpecVersion> {
    let recorded = state.apps.get(app).into_iter().flat_map(|row| row.unsuccessful.iter().copied());
    recorded.chain(recent(state).filter(|(other, _)| *other == app).map(|(_, version)| version)).collect()
}

/// The command that records recent unsuccessful versions. `None` if all are recorded.
pub fn record_unsuccessful(state: &ClusterState) -> Option<Command> {
    if state.level() < Level::RECOVERY {
        return None;
    }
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
    ended.flat_map(|it| &it.deployment.changes).filter_map(|change| Some((&change.app, change.after?)))
}
