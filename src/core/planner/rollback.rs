//! Detects failed upgrades, and holds those that cannot be judged yet.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Intent;
use super::advance::advance;
use super::final_failures::final_failure;
use super::restore::roll_back;
use super::rollout::rollout_counts;
use super::trials::awaited_verdict;
use super::unready::{health_failure, unready_reason};
use crate::domain::{
    AppId, AppVersion, DeploymentId, FAILURES_MIN, InstanceId, Rollout, RolloutPhase, TaskState, Timestamp,
    VersionErrorRates,
};
use crate::policy::gate::Gate;
use crate::state::{AppRow, ClusterState, Command, DeploymentRow, InstanceRow};

/// Grace period for a restarting instance to become ready during the canary and bake phases.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Interval at which the requests of an upgrade are judged.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);

/// A new leader judges the requests of a phase for so long before it ends it.
const JUDGE_TIME_MIN: Duration = Duration::from_secs(15);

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
    let gate = Gate::new(state, now);
    let failed_requests = |app: &AppId| {
        let options = &state.current(app)?.spec.upgrade.options;
        error_rates.get(app).filter(|rates| rates.is_failure(options))
    };
    for deployment in state.deployments.values() {
        let failure = |app: &AppId| {
            let due = rollout_failure(state, app, now, leading_since)?;
            failed_requests(app).map_or(Ok(due), |rates| Err(rates.to_string()))
        };
        let mut deadline = None;
        // A migration also fails at its first deployment, which is no upgrade.
        let mut rollback = deployment.starting_apps().find_map(|app| {
            roll_back(&gate, deployment, app, &final_failure(&gate, deployment, app)?, ids, now)
        });
        for app in deployment.plan.upgraded_apps() {
            match failure(app) {
                Ok(due) => deadline = deadline.into_iter().chain(due).min(),
                Err(reason) if rollback.is_none() => {
                    rollback = roll_back(&gate, deployment, app, &reason, ids, now);
                }
                Err(_) => {}
            }
        }
        if let Some(rollback) = rollback {
            commands.push(rollback);
            continue;
        }
        let mut advanced = advance(state, deployment, now, &mut |app| ids.instance(app));
        // A version that fails its requests and is not rolled back gets no further.
        let is_held = |app: &AppId| {
            failed_requests(app).is_some()
                || lacks_evidence(state, app, error_rates.get(app), now, leading_since)
        };
        advanced.intents.retain(
            |intent| !matches!(intent, Intent::AdvanceRollout(it) if it.to != it.from && is_held(&it.app)),
        );
        let upgrades = deployment.plan.upgraded_apps();
        commands.extend(
            upgrades.filter_map(|app| record_baseline(state, deployment, app, error_rates.get(app)?)),
        );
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

/// Whether a phase has to go on until more requests are known.
fn lacks_evidence(
    state: &ClusterState,
    app: &AppId,
    rates: Option<&VersionErrorRates>,
    now: Timestamp,
    leading_since: Timestamp,
) -> bool {
    let rollout = state.apps.get(app).and_then(|row| row.rollout.as_ref());
    let Some((rollout, AppVersion { spec, .. })) = rollout.zip(state.current(app)) else { return false };
    let is_new_leader = rollout.phase_since < leading_since && now < leading_since.plus(JUDGE_TIME_MIN);
    let missing = rates.copied().unwrap_or_default().missing_requests(&spec.upgrade.options);
    (is_new_leader || rollout.phase == RolloutPhase::Canary && missing > 0)
        && is_judged(state, app)
        && spec.has_counted_requests()
}

/// During a bake the old version has no requests, so a later leader could not measure it.
fn record_baseline(
    state: &ClusterState,
    deployment: &DeploymentRow,
    app: &AppId,
    rates: &VersionErrorRates,
) -> Option<Command> {
    let rollout = state.begun_rollout(app)?;
    let is_due =
        rollout.phase == RolloutPhase::Baking && rollout.baseline.is_none() && rates.old.requests > 0;
    is_due.then(|| Command::RecordBaseline {
        app: app.clone(),
        deployment: deployment.id.clone(),
        rate: rates.old,
    })
}

fn is_judged(state: &ClusterState, app: &AppId) -> bool {
    let phase = state.begun_rollout(app).map(|rollout| rollout.phase);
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
    if let Some(reason) = state.pull_failure(app) {
        return Err(reason);
    }
    let Some(rollout) = state.begun_rollout(app) else { return Ok(None) };
    let target = current.spec.instances;
    let has_migrated = || current.is_migration() && Gate::new(state, now).has_finished(app);
    if state.data_work_since(app).is_some() || has_migrated() {
        return Ok(None);
    }
    if let Some(due) = awaited_verdict(state, current, now, leading_since)? {
        return Ok(Some(due));
    }
    let attempts = current.spec.max_attempts().unwrap_or(1).saturating_mul(target);
    // The restart policy decides about these, in `final_failure`.
    let new = state.app_instances(app).filter(|row| !state.is_outdated(row));
    let exits =
        new.map(|row| row.retries.map_or(0, |count| u32::from(count.get())) + u32::from(row.has_failed));
    let exits = current.spec.restart_policy().map_or(0, |_| exits.fold(0, u32::saturating_add));
    if failures_of_version(state, row, rollout, target, now).saturating_sub(exits)
        >= attempts.max(FAILURES_MIN)
    {
        let last = row.last_failure.as_ref().filter(|failure| failure.version >= current.last_config_change);
        let last = last.map(|failure| {
            format!(
                "; the last one on {}: {}",
                state.label_or(&failure.agent, &failure.hostname),
                failure.message
            )
        });
        return Err(format!("new instances failed {} times{}", rollout.failures, last.unwrap_or_default()));
    }
    if state.brake().is_some() {
        return Ok(None); // Instances may be missing only because of the network.
    }
    let counts = rollout_counts(state, app, now);
    if matches!(rollout.phase, RolloutPhase::Canary | RolloutPhase::Baking) {
        let new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
        let new = new.filter(|row| !restarts_after_failure(state, rollout, row));
        let starting: Vec<Timestamp> = new.filter_map(|row| grace_period_end(row, now)).collect();
        let lost =
            counts.awaited(counts.new).saturating_sub(u32::try_from(starting.len()).unwrap_or(u32::MAX));
        if lost > 0 && (counts.new_ready == 0 || lost > (counts.new / 5).max(1)) {
            return Err(format!("only {} of {} new instances are still ready", counts.new_ready, counts.new));
        }
        return Ok(starting.into_iter().min());
    }
    if counts.awaited(target) == 0 || rollout.paused.is_some() {
        return Ok(None); // Only old instances are left to stop, or the upgrade is paused.
    }
    if is_behind_data_work(state, rollout, app) {
        return Ok(None);
    }
    let health_due = health_failure(state, current, now, leading_since)?;
    let deadline = current.spec.upgrade.options.deadline();
    let due = progress_since(rollout, leading_since).plus(deadline);
    if due > now {
        return Ok(Some(health_due.map_or(due, |other| other.min(due))));
    }
    let gate = Gate::new(state, now);
    if gate.awaits_long_work(app) {
        return Ok(None);
    }
    let (ready, seconds) = (counts.new_ready, deadline.as_secs());
    let why = gate.may_change(app).describe(state, app).map(|text| format!("it {text}"));
    let why = why.or_else(|| unready_reason(state, app, now)).or_else(|| slow_start(state, app));
    let why = why.or_else(|| failed_start(state, row)).or_else(|| stalled_pull(state, app));
    if why.is_none() && current.is_migration() {
        return Err(format!(
            "it has not finished within {seconds} s; raise upgradeStrategy.deadlineSeconds, or set waitForDataWork"
        ));
    }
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

/// Whether the step of an app has finished, in a deployment that may last for hours. Its deadline has passed by then, so a
/// single failed check of a busy database would roll it back.
fn is_behind_data_work(state: &ClusterState, rollout: &Rollout, app: &AppId) -> bool {
    state.deployments.get(&rollout.deployment).is_some_and(|deployment| {
        let mut versions = deployment.actions().filter_map(|action| state.current(&action.app));
        deployment.remaining_apps().all(|other| other != app)
            && versions.any(|it| it.spec.upgrade.options.waits_for_data_work())
    })
}

fn failed_start(state: &ClusterState, row: &AppRow) -> Option<String> {
    let failed = row.failed_starts.iter().rfind(|it| !it.has_recovered)?;
    let hostname = state.agents.get(&failed.agent)?.label();
    Some(format!("the last start on {hostname} failed: {}", failed.message))
}

fn stalled_pull(state: &ClusterState, app: &AppId) -> Option<String> {
    let row = state.upgraded_with(app).find_map(|app| state.awaiting_pull(app).next())?;
    Some(format!("the pull for {} on {} does not advance", row.app, state.host_label(row.task.as_ref()?)))
}

/// Names a new instance whose agent is still preparing it.
fn slow_start(state: &ClusterState, app: &AppId) -> Option<String> {
    let new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
    let task =
        new.filter_map(|row| row.task.as_ref()).find(|task| task.status.state == TaskState::Starting)?;
    Some(format!(
        "one is still starting on {}; if its image or files take longer to download, raise \
         upgradeStrategy.deadlineSeconds",
        state.host_label(task)
    ))
}

/// Whether the previous task of an instance has failed in this phase. The scheduler may replace a failed task before the
/// planner has seen it.
fn restarts_after_failure(state: &ClusterState, rollout: &Rollout, row: &InstanceRow) -> bool {
    let previous = row.task.as_ref().filter(|task| task.is_live()).and_then(|task| task.id.previous());
    let Some((previous, failures)) = previous.zip(state.failures.get(&rollout.deployment)) else {
        return false;
    };
    row.pending_since >= rollout.phase_since && failures.tasks.iter().any(|failed| failed.task == previous)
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
