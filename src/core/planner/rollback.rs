//! Detects failed upgrades, and restores the version that ran before.

use std::collections::BTreeMap;
use std::time::Duration;

use super::advance::advance;
use super::every_agent::fit_to_agents;
use super::rollout::rollout_counts;
use super::unready::unready_reason;
use super::{Intent, SpecSource, change_app, next_version, plan_deployment};
use crate::domain::{
    AppId, AppVersion, DeploymentId, FAILURES_MIN, InstanceId, Rollout, RolloutPhase, SpecVersion, TaskState,
    Timestamp, VersionErrorRates,
};
use crate::state::{
    AppRow, ClusterState, Command, DeploymentRow, GroupChanges, InstanceRow, StartDeployment,
};

/// Grace period for a restarting instance to become ready during the canary and bake phases.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Interval at which the requests of an upgrade are judged.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);

/// Creates ids for the planner.
pub trait NewIds {
    fn instance(&mut self, app: &AppId) -> InstanceId;
    fn deployment(&mut self) -> DeploymentId;
}

/// Advances all deployments, and rolls back those that have failed. Must run again at the returned time at the latest.
///
/// `error_rates` has the upgrades that are being judged by their requests.
pub fn advance_deployments(
    state: &ClusterState,
    error_rates: &BTreeMap<AppId, VersionErrorRates>,
    now: Timestamp,
    leading_since: Timestamp,
    ids: &mut dyn NewIds,
) -> (Vec<Command>, Option<Timestamp>) {
    let (mut commands, mut next_check_at) = (Vec::new(), None);
    let failed_requests = |app: &AppId| {
        let options = &state.current(app)?.spec.upgrade.options;
        error_rates.get(app).filter(|rates| rates.is_failure(options))
    };
    for deployment in state.deployments.values() {
        let failures = deployment.plan.upgraded_apps().map(|app| {
            let due = rollout_failure(state, app, now, leading_since)?;
            failed_requests(app).map_or(Ok(due), |rates| Err(rates.to_string()))
        });
        let mut deadline = None;
        let mut rollback = None;
        for failure in failures {
            match failure {
                Ok(due) => deadline = deadline.into_iter().chain(due).min(),
                Err(reason) if rollback.is_none() => {
                    rollback = roll_back(state, deployment, &reason, ids.deployment(), now);
                }
                Err(_) => {}
            }
        }
        if let Some(rollback) = rollback {
            commands.push(Command::StartDeployment(Box::new(rollback)));
            continue;
        }
        let mut advanced = advance(state, deployment, now, &mut |app| ids.instance(app));
        // A version that fails its requests and is not rolled back gets no further.
        let is_held = |intent: &Intent| matches!(intent, Intent::AdvanceRollout(it) if failed_requests(&it.app).is_some());
        advanced.intents.retain(|intent| !is_held(intent));
        let judged_at = deployment
            .plan
            .upgraded_apps()
            .any(|app| is_judged(state, app))
            .then(|| now.plus(JUDGE_INTERVAL));
        commands.extend(advanced.intents.into_iter().map(Command::from));
        next_check_at =
            [next_check_at, deadline, judged_at, advanced.next_check_at].into_iter().flatten().min();
    }
    (commands, next_check_at)
}

fn is_judged(state: &ClusterState, app: &AppId) -> bool {
    let phase = state.apps.get(app).and_then(|row| Some(row.rollout.as_ref()?.phase));
    matches!(phase, Some(RolloutPhase::Canary | RolloutPhase::Baking))
        && state.current(app).is_some_and(|current| current.spec.upgrade.options.judges_requests())
}

/// Returns `Err` with the reason if the upgrade of an app has failed, otherwise its next deadline. The progress
/// deadline starts no earlier than `leading_since`, so time without a leader does not count.
pub fn rollout_failure(
    state: &ClusterState,
    app: &AppId,
    now: Timestamp,
    leading_since: Timestamp,
) -> Result<Option<Timestamp>, String> {
    let Some((row, current)) = state.apps.get(app).zip(state.current(app)) else { return Ok(None) };
    let Some(rollout) = &row.rollout else { return Ok(None) };
    let target = current.spec.instances;
    if failures_of_version(state, row, rollout, target, now) >= target.max(FAILURES_MIN) {
        let last = row.last_failure.as_ref().filter(|failure| failure.version >= current.last_config_change);
        let last = last.map(|failure| format!("; the last one on {}: {}", failure.hostname, failure.message));
        return Err(format!("new instances failed {} times{}", rollout.failures, last.unwrap_or_default()));
    }
    if state.brake().is_some() {
        return Ok(None); // Instances may be missing only because of the network.
    }
    let counts = rollout_counts(state, app, now);
    if matches!(rollout.phase, RolloutPhase::Canary | RolloutPhase::Baking) {
        let new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
        let starting: Vec<Timestamp> = new.filter_map(|row| grace_period_end(row, now)).collect();
        let lost =
            counts.new.saturating_sub(counts.new_ready + u32::try_from(starting.len()).unwrap_or(u32::MAX));
        if lost > 0 && (counts.new_ready == 0 || lost > (counts.new / 5).max(1)) {
            return Err(format!("only {} of {} new instances are still ready", counts.new_ready, counts.new));
        }
        return Ok(starting.into_iter().min());
    }
    if counts.new_ready >= target || rollout.paused.is_some() {
        return Ok(None); // Only old instances are left to stop, or the upgrade is paused.
    }
    let deadline = current.spec.upgrade.options.deadline();
    let due = progress_since(rollout, leading_since).plus(deadline);
    if due > now {
        return Ok(Some(due));
    }
    let (ready, seconds) = (counts.new_ready, deadline.as_secs());
    let why = unready_reason(state, app, now).or_else(|| slow_start(state, app));
    let why = why.or_else(|| failed_start(state, row));
    let why = why.map(|why| format!(": {why}")).unwrap_or_default();
    Err(format!(
        "{ready} of {target} new instances are ready, and no other one became ready for {seconds} s{why}"
    ))
}

/// The failures of an upgrade, without the failed starts on one agent if that agent may be their cause: the version runs
/// elsewhere, or no instance has had the chance to try another agent.
fn failures_of_version(
    state: &ClusterState,
    row: &AppRow,
    rollout: &Rollout,
    target: u32,
    now: Timestamp,
) -> u32 {
    let Some(worst) = row.failed_starts.iter().max_by_key(|it| it.count) else { return rollout.failures };
    let is_first_try = row.failed_starts.len() == 1 && worst.count <= target && state.agents.len() > 1;
    let is_excused = is_first_try || state.runs_elsewhere(&row.id, &worst.agent, now);
    rollout.failures.saturating_sub(if is_excused { worst.count } else { 0 })
}

fn failed_start(state: &ClusterState, row: &AppRow) -> Option<String> {
    let failed = row.failed_starts.iter().rfind(|it| !it.has_recovered)?;
    let hostname = &state.agents.get(&failed.agent)?.info.hostname;
    Some(format!("the last start on {hostname} failed: {}", failed.message))
}

/// Names a new instance whose agent is still preparing it.
fn slow_start(state: &ClusterState, app: &AppId) -> Option<String> {
    let new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
    let task =
        new.filter_map(|row| row.task.as_ref()).find(|task| task.status.state == TaskState::Starting)?;
    Some(format!(
        "one is still starting on {}; if its image or files take longer to download, raise \
         upgradeStrategy.deadlineSeconds",
        task.hostname
    ))
}

/// End of the grace period of an instance that is starting, or whose task ended for an external reason such as a
/// restart of the container engine. `None` for other instances, and after the period.
fn grace_period_end(row: &InstanceRow, now: Timestamp) -> Option<Timestamp> {
    let is_eligible = row.task.as_ref().is_none_or(|task| match task.status.state {
        TaskState::Killed => task.failed_check().is_none(),
        state => state == TaskState::Dropped || (task.is_live() && task.ready_at.is_none()),
    });
    let until = row.pending_since.plus(START_TIME_MAX);
    (is_eligible && until > now).then_some(until)
}

fn progress_since(rollout: &Rollout, leading_since: Timestamp) -> Timestamp {
    rollout.progress_at.max(leading_since)
}

/// The version that is restored if a deployment fails: the latest one that was deployed successfully. `None` if there is
/// none, if the app forbids it, or if the deployment changes several apps or is a rollback itself.
pub fn rollback_target<'a>(
    state: &'a ClusterState,
    deployment: &DeploymentRow,
) -> Option<(SpecVersion, &'a AppVersion)> {
    let [change] = deployment.changes.as_slice() else { return None };
    let (app, current) = (&change.app, state.current(&change.app)?);
    if deployment.is_rollback || !current.spec.upgrade.options.has_auto_rollback() {
        return None;
    }
    let good = state.apps.get(app)?.last_good?;
    let earlier = state.versions.get(&(app.clone(), good))?;
    (earlier.last_config_change != current.last_config_change).then_some((good, &**earlier))
}

fn roll_back(
    state: &ClusterState,
    failed: &DeploymentRow,
    reason: &str,
    id: DeploymentId,
    now: Timestamp,
) -> Option<StartDeployment> {
    let (good, earlier) = rollback_target(state, failed)?;
    let app = &earlier.app;
    let version = next_version(state, now);
    let mut spec = earlier.spec.clone();
    if let Some(current) =
        state.current(app).filter(|_| state.apps.get(app).is_some_and(|row| row.autoscaling.is_some()))
    {
        spec.instances = current.spec.instances; // The load has not gone back with the version.
    }
    fit_to_agents(state, &mut spec);
    let mut change = change_app(state, app, spec.clone(), version, SpecSource::Restored(good))?;
    if let Some((restored, current)) = change.content.as_mut().zip(state.current(app)) {
        // A key that was corrected while the upgrade was failing is deployed after the rollback.
        restored.keys_index = current.keys_index.max(earlier.keys_index);
    }
    let force_replace = true;
    let plan =
        plan_deployment(state, &[(app.clone(), Some((spec, force_replace)))], &GroupChanges::new()).ok()?;
    Some(StartDeployment {
        id,
        version,
        plan,
        changes: vec![change],
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: true,
        request: None,
        origin: None,
        is_rollback: true,
        failed: Some((failed.id.clone(), reason.to_owned())),
    })
}
