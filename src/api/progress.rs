//! `POST /v1/progress`: waits for news about changes of apps, and says whether they have taken effect.

pub(crate) mod error_rates;
mod failures;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::access::Admitted;
use crate::context::Context;
use crate::error::{ApiError, invalid};
use crate::extract::JsonBytes;
use crate::extract::decoding::decode_json;
use crate::wire::rollout::{current_actions, status_and_reason};
use platformd_base::env::blocking;
use platformd_core::api_types::deployments::{AppDeployment, DeploymentStatus, Upgrade};
use platformd_core::api_types::explain::Explanation;
use platformd_core::api_types::failure::{FailedTask, TaskFailure};
use platformd_core::api_types::images::Pull;
use platformd_core::api_types::progress::{
    CHANGES_MAX, Change, ChangeKind, ChangeProgress, DETAILED_MAX, Note, NoteCode, Outcome, Progress,
    ProgressRequest, WAIT_MILLIS_MAX,
};
use platformd_core::domain::{
    AppId, DeploymentId, Object, Permission, PullProgress, SpecChange, TaskState, Timestamp,
};
use platformd_core::policy::gate::Gate;
use platformd_core::scheduler::{FailingChecks, InstanceCounts, brake_note, explain};
use platformd_core::state::{ClusterState, DeploymentOutcome, EndedDeployment, FailedStarts, InstanceRow};
use platformd_master::service::progress::{self, AppFacts, Facts, PENDING_NOTE_DELAY, UNREADY_NOTE_DELAY};
use platformd_master::service::rollback_target;

/// Shortest time between two evaluations for one client, however fast the state changes.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_FOR_MANY: Duration = Duration::from_secs(1);

/// Longest time between them. Outcomes also depend on the time, and pulls are not part of the state.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How many pauses a response waits for the output of the task that has caused a rollback.
const OUTPUT_WAITS_MAX: u32 = 3;

pub(super) async fn wait(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<Progress>, ApiError> {
    let ProgressRequest { changes, after, wait_millis } =
        decode_json(&bytes, |body| validate(serde_json::from_value(body).map_err(invalid)?)).await?;
    changes.iter().try_for_each(|change| caller.authorize(Permission::View, Object::App(&change.app)))?;
    let deadline = Instant::now() + Duration::from_millis(wait_millis.unwrap_or(WAIT_MILLIS_MAX));
    let pause = if changes.len() > DETAILED_MAX { PAUSE_FOR_MANY } else { PAUSE };
    let (changes, mut applied) = (Arc::new(changes), context.store().applied_index());
    let mut output_waits = 0;
    loop {
        if after.is_some() {
            sleep_until(deadline.min(Instant::now() + pause)).await;
        }
        applied.mark_unchanged();
        let (view, changes, shared) =
            (context.read(/* stale */ false).await?, Arc::clone(&changes), Arc::clone(&context));
        let progress = blocking(move || evaluate(&shared, &view, &changes)).await;
        // A single failure can end a deployment, and its output arrives a moment later.
        let lacks_output = |it: &ChangeProgress| {
            it.outcome == Outcome::RolledBack
                && it.failure.as_ref().is_some_and(|task| task.output.is_none() && task.exit_code.is_some())
        };
        if after.is_some() && output_waits < OUTPUT_WAITS_MAX && progress.changes.iter().any(lacks_output) {
            output_waits += 1;
            sleep_until(Instant::now() + PAUSE).await;
            continue;
        }
        if after.as_ref() != Some(&progress.tag) || Instant::now() >= deadline {
            return Ok(Json(progress));
        }
        let recheck_at = deadline.min(Instant::now() + RECHECK_INTERVAL.saturating_sub(pause));
        let _may_be_unchanged = timeout_at(recheck_at, applied.changed()).await;
    }
}

/// Also normalizes ids and versions.
fn validate(mut request: ProgressRequest) -> Result<ProgressRequest, ApiError> {
    if request.changes.len() > CHANGES_MAX {
        return Err(invalid(format!(
            "there are {} changes; expected at most {CHANGES_MAX}",
            request.changes.len()
        )));
    }
    if let Some(millis) = request.wait_millis.filter(|millis| *millis > WAIT_MILLIS_MAX) {
        return Err(invalid(format!("waitMillis is {millis}; expected at most {WAIT_MILLIS_MAX}")));
    }
    for (at, change) in request.changes.iter_mut().enumerate() {
        change.app = AppId::parse(change.app.as_str())
            .map_err(|error| invalid(format!("/changes({at})/app {error}")))?;
        let expected = || {
            invalid(format!(
                "/changes({at})/version is no time; expected the version in the response to the change"
            ))
        };
        change.version = Timestamp::parse(&change.version).ok_or_else(expected)?.to_string();
    }
    Ok(request)
}

/// The pulls for which tasks of `app`, or of any app, wait.
pub(crate) fn awaited_pulls(state: &ClusterState, pulls: &[PullProgress], app: Option<&AppId>) -> Vec<Pull> {
    let pull = |pull: &PullProgress| {
        let (row, task) = state.task(&pull.task)?;
        let is_awaited = task.status.state < TaskState::Running || state.awaited_pull(row).is_some();
        (is_awaited && app.is_none_or(|app| *app == row.app)).then(|| Pull {
            app: row.app.to_string(),
            task: pull.task.to_string(),
            hostname: task.hostname.clone(),
            image: pull.image.clone(),
            downloaded_bytes: pull.downloaded_bytes,
            total_bytes: pull.total_bytes,
            extracted_bytes: pull.extracted_bytes,
        })
    };
    pulls.iter().filter_map(pull).collect()
}

pub(crate) fn evaluate(context: &Context, state: &ClusterState, changes: &[Change]) -> Progress {
    let now = context.now().max(state.now);
    let is_detailed = changes.len() <= DETAILED_MAX;
    let pulls = if is_detailed { context.availability.pulls() } else { Vec::new() };
    let mut details_left = DETAILED_MAX;
    let gate = Gate::new(state, now);
    let evaluate_one = |change: &Change| {
        let (app, mut change) = (&change.app, change.clone());
        if let Some(row) = state.apps.get(app) {
            let running = state.app_deployments(app).next().map(|it| it.id.as_str());
            progress::follow_running(&mut change, &row.version.to_string(), running);
        }
        // It may fail only because its dependencies are still starting.
        if failures::is_ahead_of_step(state, app) {
            change.cursor.failures = 0;
        }
        let (facts, is_deletion) = (facts(&gate, &change, now), change.kind == ChangeKind::Deletion);
        let is_counted = |row: &&InstanceRow| change.kind == ChangeKind::Scale || !state.is_outdated(row);
        let rows = state.app_instances(app).filter(|row| state.is_not_listening(row, now));
        let not_listening = rows.filter(is_counted).count();
        let can_roll_back = facts.can_roll_back;
        let mut progress = progress::progress(change, facts, now);
        progress.restored_nothing =
            progress.outcome == Outcome::RolledBack && progress.rolled_back.is_empty();
        if progress.outcome == Outcome::Running
            && !can_roll_back
            && let Some(reason) = state.pull_failure(app)
        {
            (progress.outcome, progress.reason) = (Outcome::DoesNotStart, Some(reason));
        }
        if progress.outcome == Outcome::Running
            && !is_deletion
            && progress.cursor.output_awaited_since.is_none()
            && let Some(reason) = failures::final_exit(state, app, &progress.deployment)
        {
            (progress.outcome, progress.reason) = (Outcome::DoesNotStart, Some(reason));
        }
        progress.not_listening = not_listening.min(progress.instances.ready);
        progress.has_failed_run = gate.has_hidden_failed_run(app);
        let is_followed = |other: &AppId| changes.iter().any(|it| it.app == *other);
        let wait = if is_deletion { None } else { waits::judge(&gate, app, &mut progress, is_followed) };
        let is_late = !progress.instances.is_settled() && details_left > 0;
        if progress.outcome == Outcome::Running && !is_deletion && (is_detailed || is_late) {
            details_left = details_left.saturating_sub(1);
            let upgrade =
                state.deployments.get(&DeploymentId::new(progress.deployment.as_str())).and_then(|row| {
                    Some(AppDeployment::of(state, row, current_actions(row).find(|it| it.app == *app)?, now))
                });
            progress.notes = notes(context, state, app, upgrade.as_ref(), now);
            progress.notes.extend(wait.map(|text| Note::new(NoteCode::DependencyStarting, text)));
            progress.unhealthy_task =
                failures::unhealthy_task(state, app, now).map(|task| task.id.to_string());
            // After a change of the leader, the upgrade has a problem while its deadline runs again.
            let is_timed = |it: &Upgrade| {
                it.paused_since.is_none() && (it.fails_in_seconds.is_some() || it.problem != it.note)
            };
            progress.has_deadline = can_roll_back
                && state.data_work_since(app).is_none()
                && upgrade.as_ref().and_then(|it| it.upgrade.as_ref()).is_some_and(is_timed);
            progress.upgrade = upgrade.filter(|_| is_detailed);
            progress.upgrade.iter_mut().for_each(|it| error_rates::add_version_errors(context, state, it));
            progress.pulls = awaited_pulls(state, &pulls, Some(app));
        }
        progress
    };
    let changes: Vec<ChangeProgress> = changes.iter().map(evaluate_one).collect();
    let hash = digest(&SHA256, &serde_json::to_vec(&changes).unwrap_or_default());
    Progress { tag: hex::encode(hash.as_ref().get(..8).unwrap_or_default()), changes }
}

/// At most so many of the apps that a rollback has restored are listed.
const ROLLED_BACK_MAX: usize = 20;

fn facts(gate: &Gate<'_>, change: &Change, now: Timestamp) -> Facts {
    let state = gate.state();
    let (app, id) = (&change.app, DeploymentId::new(change.deployment.as_str()));
    let running = state.deployments.get(&id);
    let find_ended =
        |id: &DeploymentId| state.ended_deployments.values().find(|ended| ended.deployment.id == *id);
    let ended = if running.is_some() { None } else { find_ended(&id) };
    let (status, reason) = match running {
        Some(_) => (DeploymentStatus::Running, None),
        None => ended.map(|ended| status_and_reason(&ended.outcome)).unwrap_or_default(),
    };
    let rollback = ended.filter(|_| status == DeploymentStatus::Failed).and_then(|ended| {
        let id = ended.replaced_by.as_ref()?;
        state.deployments.get(id).map(|row| &**row).or_else(|| Some(&find_ended(id)?.deployment))
    });
    let rolled_back = rollback.into_iter().flat_map(|row| state.restored_apps(row)).take(ROLLED_BACK_MAX);
    let last_failure =
        state.failures.get(&id).filter(|_| status == DeploymentStatus::Failed).and_then(|it| it.tasks.last());
    let app_facts = state.apps.get(app).zip(state.current(app)).map(|(row, current)| {
        let of_current = row.last_failure.as_ref().filter(|it| it.version >= current.last_config_change);
        let tasks = state.app_instances(app).filter(|it| !it.expunged).filter_map(|it| it.task.as_ref());
        let runs = tasks.map(|task| {
            task.started_at.filter(|_| task.is_live()).map_or(Duration::ZERO, |at| now.since(at))
        });
        let is_live_elsewhere = |failed: &FailedStarts| {
            let rows = state.app_instances(app).filter(|it| it.is_counted() && !state.is_outdated(it));
            rows.filter_map(|it| it.task.as_ref()).any(|task| task.is_live() && task.agent != failed.agent)
        };
        let is_kept = status != DeploymentStatus::Cancelled && has_kept_definition(state, change);
        AppFacts {
            version: if is_kept { change.version.clone() } else { row.version.to_string() },
            is_deploying: running.is_some_and(|it| it.touches(app))
                || (is_kept && state.app_deployments(app).next().is_some()),
            instances: InstanceCounts::of_app(state, app, now).into(),
            missing: ended.map_or(0, |ended| left_missing(state, app, ended)),
            failure: FailedTask::latest(state, app)
                .or_else(|| Some(TaskFailure::of(app, of_current?).into())),
            fails_on_one_agent: matches!(row.failed_starts.as_slice(), [only] if is_live_elsewhere(only)),
            has_attempts_left: current.spec.max_attempts().is_some() && gate.has_failed_last_run(app)
                || current.spec.restart_policy().is_some()
                    && state
                        .app_instances(app)
                        .any(|it| !state.is_outdated(it) && (it.has_failed || it.retries.is_some())),
            must_end: current.is_migration(),
            shortest_run: runs.min().unwrap_or(Duration::MAX),
            min_run: Duration::ZERO,
        }
    });
    Facts {
        status,
        reason,
        rolled_back: rolled_back.map(AppId::to_string).collect(),
        last_failure: last_failure.map(|task| FailedTask::of(state, task)),
        can_roll_back: running.is_some_and(|row| {
            // While its agent compares the files, a writer may still go back.
            rollback_target(state, row, app).is_some()
                || (!row.is_rollback
                    && (state.converting_version(app).is_some() || state.is_back_already(app)))
        }),
        app: app_facts,
    }
}

/// The instances without which an upgrade has succeeded, if they still have no agent.
fn left_missing(state: &ClusterState, app: &AppId, ended: &EndedDeployment) -> usize {
    let lacks_agent_since = |row: &InstanceRow| match &row.task {
        _ if row.is_pending() => Some(row.pending_since),
        task => task.as_ref()?.unreachable_since,
    };
    let rows = state.app_instances(app).filter(|row| row.is_counted());
    // The replacement of an instance that was unreachable at the end is pending since later.
    let missing = rows
        .filter(|row| lacks_agent_since(row).is_some_and(|at| at <= ended.at || row.task.is_none()))
        .count();
    // Last, since the plan may have thousands of apps.
    let is_upgraded = || ended.deployment.plan.upgraded_apps().any(|other| other == app);
    if missing > 0 && ended.outcome == DeploymentOutcome::Succeeded && is_upgraded() { missing } else { 0 }
}

/// Whether later changes have only scaled or restarted the app, and left it running. A release goes on while they change a
/// service that it leaves alone.
fn has_kept_definition(state: &ClusterState, change: &Change) -> bool {
    let (app, Some(at)) = (&change.app, Timestamp::parse(&change.version)) else { return false };
    if change.kind != ChangeKind::Definition || state.apps.get(app).is_none_or(|row| row.version.0 <= at) {
        return false;
    }
    let followed = state.app_versions(app).take_while(|(version, _)| version.0 <= at).last();
    followed.zip(state.current(app)).is_some_and(|((_, followed), current)| {
        current.spec.instances > 0 && current.spec.diff(&followed.spec) != SpecChange::Replace
    })
}

fn notes(
    context: &Context,
    state: &ClusterState,
    app: &AppId,
    upgrade: Option<&AppDeployment>,
    now: Timestamp,
) -> Vec<Note> {
    let instances = || state.app_instances(app).filter(|row| row.is_counted());
    let waited = |row: &InstanceRow| {
        now.since(
            row.task.as_ref().filter(|task| task.is_live()).map_or(row.pending_since, |task| task.staged_at),
        )
    };
    let is_slow = instances().any(|row| !row.is_ready() && waited(row) >= UNREADY_NOTE_DELAY)
        || failures::unhealthy_task(state, app, now).is_some();
    let checks = is_slow.then(|| FailingChecks::of_app(state, app)).flatten().map(|checks| {
        Note::new(
            if checks.has_result { NoteCode::HealthCheckFails } else { NoteCode::HealthCheckPending },
            checks.message,
        )
    });
    let mut notes = progress::upgrade_notes(upgrade, is_slow && checks.is_none());
    notes.extend(
        brake_note(state, app).map(|message| Note::new(NoteCode::Brake, message)).into_iter().chain(checks),
    );
    notes.extend(failures::service_down(state, app, now));
    if let Some(message) = state.describe_awaited_dependency(app, now) {
        notes.push(Note::new(NoteCode::DependencyStarting, message));
    }
    notes
        .extend(state.describe_long_work(app, now).map(|message| Note::new(NoteCode::LongDataWork, message)));
    if instances().any(|row| row.is_pending() && waited(row) >= PENDING_NOTE_DELAY) {
        let explanation = explain(state, app, &context.ineligible_agents(state), now, context.strategy);
        notes.extend(explanation.and_then(|it| Explanation::summary(&it).no_agent_fits()));
    }
    notes
}
