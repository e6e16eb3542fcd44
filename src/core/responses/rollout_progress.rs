//! Reports the progress of upgrades.

use std::time::Duration;

use crate::domain::{AppId, AppVersion, Pause, Rollout, RolloutMode, RolloutPhase, SpecVersion, Timestamp};
use crate::planner::{self, rollout_counts, rollout_failure, unready_reason};
use crate::state::{ClusterState, DeploymentRow, InstanceRow};

/// The upgrade of one app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutProgress {
    pub phase: RolloutPhase,
    /// Whether traffic switches to the new version all at once instead of instance by instance.
    pub is_blue_green: bool,
    pub paused: Option<Pause>,
    /// Completes the sentence "The upgrade waits for ...".
    pub waits_for: String,
    /// Time until the phase ends by itself.
    pub phase_ends_in: Option<Duration>,
    /// Time until the upgrade fails if it makes no progress.
    pub fails_in: Option<Duration>,
    /// Why the upgrade does not run as configured.
    pub note: Option<String>,
    /// Why the upgrade has failed, why new instances are not ready, or why the upgrade does not run as configured.
    pub problem: Option<String>,
    /// Number of failures of new instances that the app itself caused.
    pub failures: u32,
}

/// `None` if the deployment does not upgrade the app now.
pub fn rollout_progress(
    state: &ClusterState,
    deployment: &DeploymentRow,
    app: &AppId,
    now: Timestamp,
) -> Option<RolloutProgress> {
    let rollout = state.apps.get(app)?.rollout.as_ref().filter(|it| it.deployment == deployment.id)?;
    let current = state.current(app)?;
    let strategy = &current.spec.upgrade;
    let wait = strategy.options.duration_of(rollout.phase);
    let failure = rollout_failure(state, app, now, Timestamp::default());
    let is_complete = rollout_counts(state, app, now).awaited(current.spec.instances) == 0;
    let unready = || if is_complete { None } else { unready_reason(state, app, now) };
    let note = rollout.fallback.as_ref().map(|fallback| fallback.reason().to_owned());
    Some(RolloutProgress {
        phase: rollout.phase,
        is_blue_green: rollout.mode(strategy) == RolloutMode::BlueGreen,
        paused: rollout.paused.clone(),
        waits_for: waits_for(state, rollout, current, wait, now),
        phase_ends_in: wait.map(|wait| {
            let counted_until = rollout.paused.as_ref().map_or(now, |pause| pause.since);
            rollout.phase_since.plus(wait).since(counted_until)
        }),
        fails_in: failure.as_ref().ok().copied().flatten().map(|at| at.since(now)),
        note: note.clone(),
        problem: failure.err().or_else(unready).or(note),
        failures: rollout.failures,
    })
}

fn waits_for(
    state: &ClusterState,
    rollout: &Rollout,
    current: &AppVersion,
    wait: Option<Duration>,
    now: Timestamp,
) -> String {
    let (app, target) = (&current.app, current.spec.instances);
    let awaited = rollout_counts(state, app, now).awaited(target);
    match rollout.phase {
        _ if rollout.paused.is_some() => "a user to resume it".to_owned(),
        RolloutPhase::Canary if wait.is_none() => "promotion".to_owned(),
        RolloutPhase::Canary => "the end of the canary phase".to_owned(),
        RolloutPhase::Baking => "the time for which old instances are kept".to_owned(),
        _ if awaited > 0 => format!("{awaited} of {target} new instances to be ready"),
        _ => {
            let old = state.app_instances(app).filter(|row| !row.expunged && state.is_outdated(row)).count();
            format!("{old} old instances to stop")
        }
    }
}

/// The version that is restored if the upgrade of the app fails.
pub fn rollback_target(state: &ClusterState, deployment: &DeploymentRow, app: &AppId) -> Option<SpecVersion> {
    planner::rollback_target(state, deployment, app).map(|(version, _)| version)
}

/// Share of an app's requests that instances of its current version get, 0 to 1.
pub fn traffic_share_of_current_version(state: &ClusterState, app: &AppId) -> f64 {
    let serves = state.counts_as_capacity(app);
    let (old, new): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
        state.app_instances(app).filter(|row| serves(row)).partition(|row| state.is_outdated(row));
    let [old, new] = [old, new].map(|rows| u32::try_from(rows.len()).unwrap_or(u32::MAX));
    let canary = state.apps.get(app).and_then(|row| row.rollout.as_ref()?.traffic.canary);
    match canary {
        _ if new == 0 => 0.0,
        _ if old == 0 => 1.0,
        Some((_, percent)) => f64::from(percent) / 100.0,
        None => f64::from(new) / (f64::from(old) + f64::from(new)),
    }
}
