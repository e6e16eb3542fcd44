//! Chooses the version to which one app goes back.

use std::collections::{BTreeMap, BTreeSet};

use super::version_outcomes;
use platformd_core::api_types::definitions::VersionOutcome;
use platformd_core::domain::{AppId, AppVersion, RunSpec, SpecVersion};
use platformd_core::state::event::DeploymentChange;
use platformd_core::state::{ClusterState, Event, EventId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackChoice {
    Version(SpecVersion),
    /// The unsuccessful upgrade to this version has already been rolled back.
    AlreadyUndone(SpecVersion),
}

/// The latest working version whose definition, images or secrets differ from the current ones. Restarts and scaling create
/// versions, too.
pub fn choose_rollback(state: &ClusterState, app: &AppId) -> Option<RollbackChoice> {
    let current = state.current(app)?;
    let definition = written_definition(current);
    let outcomes: BTreeMap<String, VersionOutcome> =
        version_outcomes(state, app).into_iter().map(|it| (it.version.clone(), it)).collect();
    let ended_early = ended_early(state, app);
    let versions: Vec<_> = state.app_versions(app).collect();
    // `kept` has worked although its deployment has failed, as a database's version does in a failed release.
    let (mut undone, mut kept) = (None, None);
    for (version, earlier) in versions.into_iter().rev().skip(1) {
        let outcome = outcomes.get(&version.to_string())?;
        let is_unsuccessful = outcome.is_unsuccessful || ended_early.contains(&version);
        let has_other_secrets = outcome.has_other_secrets && !current.spec.secrets.is_empty();
        // The rollback of a kept version may have left the current secrets.
        let is_same = written_definition(earlier) == definition
            && !has_other_images(state, earlier, current)
            && (kept.is_some() || !has_other_secrets);
        if is_same {
            if let Some(undone) = undone
                && (!is_unsuccessful || outcome.has_worked)
            {
                return Some(RollbackChoice::AlreadyUndone(undone));
            }
        } else if is_unsuccessful {
            // Whether a rollback has just undone it shows only at the version before it.
            undone = undone.or(Some(version));
            kept = kept.or(outcome.has_worked.then_some(version));
        } else {
            return Some(RollbackChoice::Version(kept.unwrap_or(version)));
        }
    }
    kept.map(RollbackChoice::Version)
}

/// The versions of deployments that have failed or were cancelled. Only the history has those whose part for `app` went on.
fn ended_early(state: &ClusterState, app: &AppId) -> BTreeSet<SpecVersion> {
    let mut versions = BTreeSet::new();
    for past in state.history.notable_after(EventId::default()) {
        if let Event::Deployment(event) = past.event
            && matches!(event.change, DeploymentChange::Failed { .. } | DeploymentChange::Cancelled)
            && event.apps.contains(app)
        {
            versions.insert(event.version);
        }
    }
    versions
}

/// Without the number of instances, and without what masters add.
fn written_definition(version: &AppVersion) -> RunSpec {
    let mut spec = RunSpec { instances: 0, checks_name_host: false, ..version.spec.clone() };
    spec.port_origins.clear();
    spec.reset_keys();
    spec
}

/// Whether both versions have run, and ran different images.
fn has_other_images(state: &ClusterState, one: &AppVersion, other: &AppVersion) -> bool {
    match (state.pinned_images(one), state.pinned_images(other)) {
        (Some(a), Some(b)) => !a.digests.is_empty() && !b.digests.is_empty() && a.digests != b.digests,
        _ => false,
    }
}
