//! Decides whether a change of an app has taken effect.
//!
//! The rule is a function of [`Facts`]. Masters take them from the state.

use std::time::Duration;

use crate::api_types::deployments::{AppDeployment, DeploymentStatus};
use crate::api_types::explain::InstanceCounts;
use crate::api_types::failure::FailedTask;
use crate::api_types::progress::{
    Change, ChangeKind, ChangeProgress, Cursor, InstanceProgress, Note, NoteCode, Outcome,
};
use crate::domain::Timestamp;

/// An app does not start if this many tasks have failed and no instance is ready.
const FAILURES_MAX: u32 = 3;

/// How long all instances must run after a failure.
const STABLE_TIME: Duration = Duration::from_secs(5);

/// Longest wait for the output of a failed task, which arrives shortly after the failure.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a note says why no agent fits. A shorter wait is normal while instances are replaced.
pub const PENDING_NOTE_DELAY: Duration = Duration::from_secs(2);

/// Delay before a note says why an instance is not ready.
pub const UNREADY_NOTE_DELAY: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct Facts {
    pub status: DeploymentStatus,
    /// Why the deployment has failed, and its last failed task.
    pub reason: Option<String>,
    pub last_failure: Option<FailedTask>,
    pub rolled_back: Vec<String>,
    pub can_roll_back: bool,
    /// `None` if the app does not exist.
    pub app: Option<AppFacts>,
}

#[derive(Debug, Default)]
pub struct AppFacts {
    pub version: String,
    /// Whether the deployment runs, and has something to do for this app.
    pub is_deploying: bool,
    pub instances: InstanceCounts,
    /// How many instances have lacked an agent since an upgrade or a rollback succeeded without them.
    pub missing: usize,
    /// The latest task of the current definition that has failed or ended.
    pub failure: Option<FailedTask>,
    /// Whether starts have failed on one agent only, while instances are starting on others.
    pub fails_on_one_agent: bool,
    /// Whether `maxAttempts` decides when the deployment has failed.
    pub has_attempts_left: bool,
    /// Whether it is a migration. One can be running without a deployment that waits for it.
    pub must_end: bool,
    /// How long the youngest task has been running.
    pub shortest_run: Duration,
    /// How long it must run, unless `instances` takes that into account.
    pub min_run: Duration,
}

/// If the app already had the definition and a deployment is still running, follows that deployment instead.
pub fn follow_running(change: &mut Change, app_version: &str, running: Option<&str>) {
    let is_repeated = change.kind == ChangeKind::Definition && app_version < change.version.as_str();
    if let Some(running) = running.filter(|_| is_repeated) {
        (change.deployment, change.version) = (running.to_owned(), app_version.to_owned());
    }
}

/// Leaves `notes`, `upgrade` and `pulls` empty.
pub fn progress(change: Change, facts: Facts, now: Timestamp) -> ChangeProgress {
    let Change { app, deployment, version, kind, cursor } = change;
    let mut progress =
        ChangeProgress { app: app.to_string(), deployment, version, cursor, ..ChangeProgress::default() };
    let is_running = facts.status == DeploymentStatus::Running;
    progress.must_end = facts.app.as_ref().is_some_and(|app| app.must_end);
    progress.outcome = match facts.app {
        // A deployment deletes the apps that it omits last, and only if it gets that far.
        Some(app) if kind == ChangeKind::Deletion && app.version < progress.version => {
            progress.instances = instances(&app.instances, kind);
            if is_running { Outcome::Running } else { Outcome::Unknown }
        }
        _ if kind == ChangeKind::Deletion && is_running => Outcome::Running,
        _ if kind == ChangeKind::Deletion => Outcome::Succeeded,
        _ if facts.status == DeploymentStatus::Failed => {
            (progress.reason, progress.failure) = (facts.reason, facts.last_failure);
            progress.rolled_back = facts.rolled_back;
            Outcome::RolledBack
        }
        None => Outcome::Deleted,
        Some(app) if app.version > progress.version => Outcome::Replaced,
        Some(app) => {
            progress.instances = instances(&app.instances, kind);
            let failure = app.failure.filter(|it| it.task.timestamp > progress.version);
            progress.failure = count_failure(&mut progress.cursor, failure, now);
            let (instances, cursor) = (&progress.instances, &mut progress.cursor);
            let has_work_left = app.must_end && instances.finished < instances.desired;
            let placed = InstanceProgress {
                desired: instances.desired.saturating_sub(app.missing),
                pending: 0,
                unreachable: 0,
                ..instances.clone()
            };
            let is_settled =
                if app.missing > 0 && instances.ready > 0 { &placed } else { instances }.is_settled();
            let is_settled = is_settled && !app.is_deploying && !has_work_left;
            cursor.settled_since = is_settled.then(|| cursor.settled_since.unwrap_or(now));
            let min_run = if cursor.failures > 0 { app.min_run.max(STABLE_TIME) } else { app.min_run };
            let is_stable =
                cursor.settled_since.is_some_and(|at| now.since(at).max(app.shortest_run) >= min_run);
            let is_down = instances.ready == 0
                && instances.desired > 0
                && !app.fails_on_one_agent
                && !app.has_attempts_left;
            match () {
                () if cursor.output_awaited_since.is_some() => Outcome::Running,
                () if is_down && cursor.failures >= FAILURES_MAX && !facts.can_roll_back => {
                    Outcome::DoesNotStart
                }
                () if !is_running && !app.is_deploying && has_only_outdated_left(instances) => {
                    Outcome::Cancelled
                }
                () if is_stable => Outcome::Succeeded,
                () => Outcome::Running,
            }
        }
    };
    progress
}

fn instances(counts: &InstanceCounts, kind: ChangeKind) -> InstanceProgress {
    let outdated = if kind == ChangeKind::Scale { 0 } else { counts.outdated };
    let running =
        counts.running.saturating_sub(outdated + counts.unhealthy + counts.below_min_ready + counts.stopping);
    let ready = running.min(counts.desired);
    let finished = counts.finished.min(counts.desired - ready);
    InstanceProgress {
        desired: counts.desired,
        ready: ready + finished,
        finished,
        starting: counts.starting + counts.below_min_ready,
        unhealthy: counts.unhealthy,
        pending: counts.pending + counts.pending_replacements,
        unreachable: counts.unreachable,
        outdated,
        stopping: running - ready + counts.stopping,
    }
}

/// Whether all instances are ready or outdated, so that only a deployment would change anything.
fn has_only_outdated_left(instances: &InstanceProgress) -> bool {
    let InstanceProgress { desired, ready, finished, outdated, .. } = *instances;
    let is_quiet =
        *instances == InstanceProgress { desired, ready, finished, outdated, ..InstanceProgress::default() };
    is_quiet && outdated > 0 && ready + outdated >= desired
}

/// Returns the failure if the client has not seen it, once its output has arrived or is overdue.
fn count_failure(cursor: &mut Cursor, failure: Option<FailedTask>, now: Timestamp) -> Option<FailedTask> {
    let awaited_since = cursor.output_awaited_since.take();
    let failure = failure.filter(|it| cursor.failed_task.as_ref() != Some(&it.task.task_id))?;
    // The clock of a new leader may be behind.
    let awaited_since = awaited_since.map_or(now, |since| since.min(now));
    if failure.output.is_none() && now.since(awaited_since) < OUTPUT_TIMEOUT {
        cursor.output_awaited_since = Some(awaited_since);
        return None;
    }
    cursor.failures = cursor.failures.saturating_add(1);
    (cursor.failed_task, cursor.settled_since) = (Some(failure.task.task_id.clone()), None);
    Some(failure)
}

/// Why an upgrade does not run as configured, and with `is_slow` why its instances are not ready.
pub fn upgrade_notes(deployment: Option<&AppDeployment>, is_slow: bool) -> Vec<Note> {
    let Some(upgrade) = deployment.and_then(|it| it.upgrade.as_ref()) else { return Vec::new() };
    let problem = upgrade.problem.clone().filter(|_| is_slow && upgrade.problem != upgrade.note);
    let notes = [(NoteCode::StrategyChanged, upgrade.note.clone()), (NoteCode::NotReady, problem)];
    notes.into_iter().filter_map(|(code, message)| Some(Note::new(code, message?))).collect()
}
