//! Records releases, their outcomes, and what else changes together with a deployment.

use super::{Recorder, autoscaling, jobs};
use crate::domain::{AppId, AppVersion, DeploymentId, Level};
use crate::state::{
    AppChangeRecord, ClusterState, DeploymentExtra, DeploymentOutcome, DeploymentRow, PutJob, RELEASES_MAX,
    Release, ReleaseOutcome,
};

pub(super) fn record_extras(
    state: &mut ClusterState,
    deployment: &DeploymentId,
    extras: &[DeploymentExtra],
    record: &mut Recorder,
) {
    if state.find_deployment(deployment).is_none() {
        return;
    }
    for extra in extras {
        match extra {
            DeploymentExtra::Release { project, release } => add(state, project, release),
            DeploymentExtra::Job { job, content } => {
                // The deployment has started, so its job wins over a change since it was planned.
                let expected = state.jobs.get(job).map(|row| row.changed_at);
                jobs::put(
                    state,
                    &PutJob { job: job.clone(), expected, content: Some(content.clone()) },
                    record,
                );
            }
            DeploymentExtra::Autoscaling { app, policy } => {
                autoscaling::set_policy(state, app, Some(*policy), record);
            }
            DeploymentExtra::DeleteSecret { name } => drop(state.secrets.remove(name)),
        }
    }
}

fn add(state: &mut ClusterState, project: &AppId, release: &Release) {
    let numbers: Vec<u32> = state.releases_of(project).iter().map(|earlier| earlier.number).collect();
    let number = numbers.last().map_or(1, |last| last.saturating_add(1));
    let is_running = release.deployment.as_ref().is_some_and(|id| state.deployments.contains(id));
    let outcome = if is_running { ReleaseOutcome::Deploying } else { ReleaseOutcome::Succeeded };
    state.releases.insert((project.clone(), number), Release { number, outcome, ..release.clone() });
    // After many failures, the release that still runs would be the oldest.
    let releases = state.releases_of(project);
    let last_good = releases.iter().rfind(|it| it.outcome == ReleaseOutcome::Succeeded).map(|it| it.number);
    if releases.len() > RELEASES_MAX
        && let Some(oldest) = numbers.into_iter().find(|number| Some(*number) != last_good)
    {
        state.releases.remove(&(project.clone(), oldest));
    }
}

pub(super) fn record_outcome(state: &mut ClusterState, ended: &DeploymentRow, outcome: &DeploymentOutcome) {
    let outcome = match outcome {
        DeploymentOutcome::Succeeded => ReleaseOutcome::Succeeded,
        DeploymentOutcome::Cancelled => ReleaseOutcome::Cancelled,
        DeploymentOutcome::Failed { .. } => ReleaseOutcome::Failed,
    };
    let mut keys = Vec::new();
    for (project, release) in state.releases_around(&ended.changes) {
        let is_own =
            release.deployment.as_ref() == Some(&ended.id) && release.outcome == ReleaseOutcome::Deploying;
        // A release that began meanwhile includes the versions that have failed.
        let shares_failure = outcome == ReleaseOutcome::Failed
            && release.apps.values().any(|version| *version == ended.version);
        if is_own || shares_failure {
            keys.push((project, release.number));
        }
    }
    for key in keys {
        if let Some(release) = state.releases.get_mut(&key) {
            release.outcome = outcome;
        }
    }
}

/// Drops the releases of projects that have lost their last app, so that a new project of that name cannot restore them.
pub(super) fn forget_deleted(state: &mut ClusterState, changes: &[AppChangeRecord]) {
    let mut keys = Vec::new();
    for (project, release) in state.releases_around(changes) {
        if state.apps_in_group(project.as_str()).next().is_none() {
            keys.push((project, release.number));
        }
    }
    for key in keys {
        state.releases.remove(&key);
    }
}

/// Makes the files and variables that a rollback has restored the current ones, so that restarts, later changes and
/// jobs get them, too.
pub(super) fn follow_restored_values(state: &mut ClusterState, version: &AppVersion) {
    if state.level() < Level::V0_4 || version.spec.secrets.is_empty() {
        return;
    }
    for value in version.spec.release_values(&version.app) {
        if state.keeps_earlier_secret(version, &value.secret)
            && let Some(row) = state.secrets.get_mut(&value.secret)
        {
            row.revision = value.revision;
        }
    }
}
