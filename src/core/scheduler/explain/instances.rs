//! Counts an app's instances by state, and reports why they are delayed or do not serve.

use super::{PLACED_MAX, pluralize};
use crate::domain::{AppId, AppVersion, Goal, Step, TaskState, Timestamp, UnreachableStrategy, group_role};
use crate::policy::gate::Gate;
use crate::scheduler::launch_queue::count_pending;
use crate::state::{BrakeCause, ClusterState, InstanceRow, TaskRow};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceCounts {
    pub desired: u32,
    /// Pending, without `replacements`.
    pub pending: usize,
    /// Pending replacements of instances that still run.
    pub replacements: usize,
    pub running: usize,
    /// Placed, but not running yet.
    pub starting: usize,
    /// On unreachable agents; counted neither as running nor as starting.
    pub unreachable: usize,
    /// Running or starting with an earlier definition of the app.
    pub outdated: usize,
    /// Running without passing all health checks.
    pub unhealthy: usize,
    /// Running with the current definition, but asked to stop.
    pub stopping: usize,
    /// Running with the current definition and without checks, but not yet for `minReadySeconds`.
    pub below_min_ready: usize,
    /// Tasks that run although a restored state does not know them. Not part of any other count.
    pub unknown: usize,
    /// Have done their work with the current definition. Not part of any other count.
    pub finished: usize,
}

/// Why running instances of an app do not pass their health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingChecks {
    pub message: String,
    /// Whether any check has failed yet.
    pub has_result: bool,
}

impl FailingChecks {
    pub fn of_app(state: &ClusterState, app: &AppId) -> Option<Self> {
        failing_checks(state, &live_instances(state, app))
    }
}

pub(super) fn live_instances<'a>(state: &'a ClusterState, app: &'a AppId) -> Vec<&'a InstanceRow> {
    state.app_instances(app).filter(|row| row.is_live() && !row.expunged).collect()
}

impl InstanceCounts {
    /// Unlike an explanation, this looks at no agent.
    pub fn of_app(state: &ClusterState, app: &AppId, now: Timestamp) -> Self {
        Self::of(state, app, &live_instances(state, app), now)
    }

    pub(super) fn of(state: &ClusterState, app: &AppId, live: &[&InstanceRow], now: Timestamp) -> Self {
        let reachable = || live.iter().filter(|row| is_reachable(row));
        let running = reachable().filter(|row| has_started(row)).count();
        let pending = count_pending(state, app);
        let desired = state.current(app).map_or(0, |app_version| app_version.spec.instances);
        let rows = state.app_instances(app);
        let mut finished =
            rows.filter(|row| row.is_finished && row.is_counted() && !state.is_outdated(row)).count();
        let gate = Gate::new(state, now);
        let is_migration = state.current(app).is_some_and(AppVersion::is_migration);
        // A migration has instances only for its latest run, which may have been on other data.
        if is_migration && live.is_empty() {
            finished = if gate.has_finished(app) { desired as usize } else { 0 };
        }
        let is_held = (is_migration || !gate.verdict(app).is_open())
            && !state.app_instances(app).any(|row| row.has_failed);
        let without_instance =
            if is_held { (desired as usize).saturating_sub(live.len() + finished) } else { 0 };
        Self {
            desired,
            pending: pending.missing.max(without_instance),
            replacements: pending.replacements,
            running,
            starting: reachable().count().saturating_sub(running),
            unreachable: live.len().saturating_sub(reachable().count()),
            outdated: reachable().filter(|row| state.is_outdated(row)).count(),
            unhealthy: unhealthy(state, live).count(),
            stopping: reachable()
                .filter(|row| has_started(row) && !should_run(row) && !state.is_outdated(row))
                .count(),
            below_min_ready: reachable().filter(|row| is_below_min_ready(state, row, now)).count(),
            unknown: unknown_tasks(state, app),
            finished,
        }
    }
}

fn unknown_tasks(state: &ClusterState, app: &AppId) -> usize {
    state.apps_of_unknown_tasks().filter(|other| other == app).count()
}

/// Many apps crash only after a moment, so an instance without checks is not ready as soon as it runs.
fn is_below_min_ready(state: &ClusterState, row: &InstanceRow, now: Timestamp) -> bool {
    let Some((task, app_version)) = row.task.as_ref().zip(state.app_version_of(row)) else { return false };
    let spec = &app_version.spec;
    let has_checks = !spec.health_checks.is_empty() || !spec.readiness_checks.is_empty();
    let min_ready = spec.upgrade.options.min_ready();
    let is_young = !task.status.ready && task.started_at.is_some_and(|at| now.since(at) < min_ready);
    let awaits_port_check = state.listening_due_at(row).is_some_and(|at| now < at);
    (is_young || awaits_port_check) && !has_checks && state.serves(row) && !state.is_outdated(row)
}

pub(super) fn is_reachable(row: &InstanceRow) -> bool {
    row.task.as_ref().is_some_and(|task| task.unreachable_since.is_none())
}

fn has_started(row: &InstanceRow) -> bool {
    row.task.as_ref().is_some_and(|task| task.status.state >= TaskState::Running)
}

fn should_run(row: &InstanceRow) -> bool {
    let task = row.task.as_ref().filter(|task| !task.is_stopping());
    row.goal == Goal::Running && task.is_some_and(|task| task.status.state == TaskState::Running)
}

fn unhealthy<'a>(state: &ClusterState, live: &[&'a InstanceRow]) -> impl Iterator<Item = &'a InstanceRow> {
    live.iter().copied().filter(move |row| {
        is_reachable(row) && should_run(row) && !row.is_serving(state.health_check_count(row))
    })
}

pub(super) fn notes(state: &ClusterState, app: &AppId, live: &[&InstanceRow], now: Timestamp) -> Vec<String> {
    let gate = Gate::new(state, now);
    let notes = [
        brake_note(state, app),
        not_in_restored_state(state, app),
        paused(state, app),
        earlier_step(state, app),
        state.describe_awaited_dependency(app, now).map(|text| format!("The app {text}.")),
        gate.may_change(app).describe(state, app).map(|text| format!("The app {text}.")),
        failed_run(&gate, app),
        relocating_instances(state, live),
        outdated(state, app, live),
        failing_checks(state, live).map(|checks| checks.message),
        awaiting_replacement(live),
        failing_readiness_checks(live),
        not_routed_yet(state, live),
        on_unreachable_agents(state, app, live),
        awaiting_volumes(state, app),
        avoided_agents(state, app, now),
        share_of_role(state, app),
    ];
    notes.into_iter().flatten().chain(blocked_tasks(state, live)).collect()
}

fn failed_run(gate: &Gate<'_>, app: &AppId) -> Option<String> {
    let is_running = gate.state().app_instances(app).any(InstanceRow::is_live);
    (gate.has_failed_last_run(app) && !is_running).then(|| {
        format!(
            "Its last run failed or was aborted; 'platformd logs {app}' shows its output. Check the data that it may have \
             changed. Then deploy it again, or delete it if it must not run."
        )
    })
}

fn avoided_agents(state: &ClusterState, app: &AppId, now: Timestamp) -> Option<String> {
    let failed = state.failed_starts(app);
    let agents = failed.iter().filter(|it| it.is_avoided(now)).filter_map(|it| state.agents.get(&it.agent));
    let hosts: Vec<String> = agents.map(|agent| agent.label()).collect();
    (!hosts.is_empty() && hosts.len() < state.agents.len())
        .then(|| format!("Other agents are preferred, because starts have failed on {}.", hosts.join(", ")))
}

/// Where pending instances stand in the order of roles.
fn share_of_role(state: &ClusterState, app: &AppId) -> Option<String> {
    if state.quotas.is_empty() || !state.app_instances(app).any(InstanceRow::is_pending) {
        return None;
    }
    let role = group_role(app.owner()).split('/').next()?;
    let (share, weight) = (state.role_share(role), state.role_weight(role));
    let others = state.roles_in_use().filter(|(other, _)| !other.contains('/'));
    let place = others.filter(|(other, _)| state.role_share(other) < share).count() + 1;
    Some(format!(
        "Role {role} has a share of {} % at weight {weight}, which is place {place} in the order in which roles get free \
         resources.",
        share / 10_000
    ))
}

/// Says that the app waits for the brake, if it does.
pub fn brake_note(state: &ClusterState, app: &AppId) -> Option<String> {
    match &state.brake()?.cause {
        BrakeCause::Restored { .. } => Some(
            "The brake is on, because the cluster was restored. No task starts or stops until 'platformd brake release'."
                .to_owned(),
        ),
        BrakeCause::LostAgents { until, .. } => state.brake_holds(app).then(|| {
            format!(
                "The brake is on, because many agents were lost at once. Replacements and upgrades wait for their return, \
                 until {until} or 'platformd brake release'."
            )
        }),
    }
}

fn not_in_restored_state(state: &ClusterState, app: &AppId) -> Option<String> {
    let count = unknown_tasks(state, app);
    let tasks = pluralize(count, "task runs", "tasks run");
    (count > 0).then(|| {
        format!(
            "{tasks} that the restored state does not know, perhaps with another definition. Pending instances replace \
             such tasks after the release."
        )
    })
}

fn paused(state: &ClusterState, app: &AppId) -> Option<String> {
    let pause = state.apps.get(app)?.rollout.as_ref()?.paused.as_ref()?;
    let by = pause.by.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
    Some(format!("The upgrade is paused{by} since {}. 'platformd resume {app}' continues it.", pause.since))
}

/// Reports a deployment that has to finish another step before it changes the app.
fn earlier_step(state: &ClusterState, app: &AppId) -> Option<String> {
    let concerns = |step: &Step| step.actions.iter().any(|action| action.app == *app);
    state.deployments.values().find_map(|deployment| {
        let current = usize::try_from(deployment.steps_done).ok()?;
        let steps = &deployment.plan.steps;
        let step = steps.get(current).filter(|step| !concerns(step))?;
        let steps_ahead = steps.iter().skip(current).position(concerns)?;
        let other = &step.actions.first()?.app;
        let more = match step.actions.len() {
            0 | 1 => String::new(),
            apps => format!(" and {} more", apps - 1),
        };
        Some(format!(
            "Deployment {} changes this app in step {} of {}. Step {} is in progress, for {other}{more}.",
            deployment.id,
            current + steps_ahead + 1,
            steps.len(),
            current + 1
        ))
    })
}

fn relocating_instances(state: &ClusterState, live: &[&InstanceRow]) -> Option<String> {
    let leaving = live.iter().filter(|row| row.goal == Goal::Running && state.is_leaving(row));
    let hosts: Vec<String> = leaving.filter_map(|row| Some(state.host_label(row.task.as_ref()?))).collect();
    match hosts.as_slice() {
        [] => None,
        [host] => Some(format!("1 instance is leaving {host}; it runs until its replacement is healthy.")),
        [host, others @ ..] => {
            let host = if others.iter().all(|other| other == host) { host.as_str() } else { "their agents" };
            let count = hosts.len();
            Some(format!(
                "{count} instances are leaving {host}; they run until their replacements are healthy."
            ))
        }
    }
}

fn outdated(state: &ClusterState, app: &AppId, live: &[&InstanceRow]) -> Option<String> {
    let is_kept = |row: &&&InstanceRow| {
        row.goal == Goal::Running && is_reachable(row) && !row.is_relocating() && state.is_outdated(row)
    };
    let count = live.iter().filter(is_kept).count();
    let instances = pluralize(count, "outdated instance runs", "outdated instances run");
    (count > 0).then(|| match state.app_deployments(app).next() {
        Some(_) => format!("{instances} until enough replacements are healthy."),
        None => format!(
            "{instances}, since the deployment was cancelled. Repeat the change to finish it, or undo it with \
             'platformd rollback {app}'."
        ),
    })
}

fn failing_checks(state: &ClusterState, live: &[&InstanceRow]) -> Option<FailingChecks> {
    let tasks = unhealthy(state, live).filter_map(|row| row.task.as_ref());
    let tasks: Vec<_> = tasks.filter(|task| !awaits_readiness(task)).collect();
    let results = tasks.iter().flat_map(|task| task.status.health.iter().map(move |result| (task, result)));
    let failures = results.filter_map(|(task, result)| {
        Some((result.last_failure?, &task.id, result.last_failure_cause.as_deref()?))
    });
    let latest = match failures.max() {
        Some((at, task, cause)) => Some(format!("The latest failure was in task {task} at {at}: {cause}")),
        // Agents report failures in the grace period as the task's message.
        None => {
            let task = tasks.iter().find(|task| !task.status.message.is_empty());
            task.map(|task| format!("The check of task {} fails: {}", task.id, task.status.message))
        }
    };
    let instances = pluralize(tasks.len(), "running instance does", "running instances do");
    let cause = latest.as_deref().unwrap_or("No check has passed or failed yet.");
    let message = format!("{instances} not pass all health checks. {cause}");
    (!tasks.is_empty()).then_some(FailingChecks { message, has_result: latest.is_some() })
}

/// Whether only the readiness check has not passed yet.
fn awaits_readiness(task: &TaskRow) -> bool {
    let is_pending = task.status.readiness.as_ref().is_some_and(|result| !result.is_ready);
    is_pending && task.is_healthy() != Some(false)
}

fn failing_readiness_checks(live: &[&InstanceRow]) -> Option<String> {
    let tasks = live.iter().filter(|row| is_reachable(row)).filter_map(|row| row.task.as_ref());
    let is_running = |task: &&TaskRow| task.status.state == TaskState::Running && !task.is_stopping();
    let waiting: Vec<&TaskRow> = tasks.filter(is_running).filter(|task| awaits_readiness(task)).collect();
    let instances = pluralize(waiting.len(), "running instance does", "running instances do");
    let first = waiting.first()?;
    let obstacle = first.status.readiness.as_ref().and_then(|it| it.release_obstacle.as_ref());
    let why = obstacle.map(|obstacle| format!(": {obstacle}")).unwrap_or_default();
    Some(format!("{instances} not pass the readiness check, as in task {}{why}.", first.id))
}

fn awaiting_replacement(live: &[&InstanceRow]) -> Option<String> {
    let tasks = live.iter().filter(|row| is_reachable(row)).filter_map(|row| row.task.as_ref());
    let count = tasks.filter(|task| task.failed_check().is_some() && !task.is_stopping()).count();
    let instances = pluralize(count, "unhealthy instance waits", "unhealthy instances wait");
    (count > 0).then(|| format!("{instances} until the replacements of others are healthy."))
}

/// Instances without health checks that the traffic proxies do not use yet.
fn not_routed_yet(state: &ClusterState, live: &[&InstanceRow]) -> Option<String> {
    let reachable =
        live.iter().filter(|row| is_reachable(row) && !row.task.as_ref().is_some_and(awaits_readiness));
    let mut addresses = reachable.filter_map(|row| Some((row, state.unready_address(row)?)));
    let (row, first) = addresses.next()?;
    let instances = pluralize(addresses.count() + 1, "running instance gets", "running instances get");
    let seconds = state.app_version_of(row)?.spec.upgrade.options.min_ready().as_secs();
    Some(format!(
        "{instances} no requests at the service port yet. Without health checks, an instance must run for {seconds} s \
         and accept connections on its port, in this case {first}."
    ))
}

fn on_unreachable_agents(state: &ClusterState, app: &AppId, live: &[&InstanceRow]) -> Option<String> {
    let tasks = live.iter().filter(|row| row.goal == Goal::Running).filter_map(|row| {
        let task = row.task.as_ref()?;
        Some((task.unreachable_since?, task, *row))
    });
    let count = tasks.clone().count();
    let (since, task, row) = tasks.min_by_key(|(since, ..)| *since)?;
    let replacement = match state.app_version_of(row)?.spec.unreachable_strategy() {
        _ if task.inactive => "has been requested".to_owned(),
        UnreachableStrategy::Disabled if state.is_resident(row) => {
            format!(
                "would have no data, so the app waits for {}. {}",
                state.host_label(task),
                wipe_advice(app, task)
            )
        }
        _ if state.stays_with_data(row) && !state.is_resident(row) => {
            format!("would have no data, so the app waits for {}", state.host_label(task))
        }
        UnreachableStrategy::Disabled => {
            "is never created, because unreachableStrategy is disabled".to_owned()
        }
        UnreachableStrategy::After { .. } if state.brake().is_some() => "waits for the brake".to_owned(),
        UnreachableStrategy::After { inactive, .. } => format!("is created at {}", since.plus(inactive)),
    };
    let instances = pluralize(count, "instance is", "instances are");
    let host = state.host_label(task);
    Some(format!("{instances} unreachable, on {host} since {since}. A replacement {replacement}."))
}

/// Reports pending instances that can only run on the agent that has their persistent volumes.
fn awaiting_volumes(state: &ClusterState, app: &AppId) -> Option<String> {
    if let Some(row) = state.volume_moves.running().find(|row| row.volume.uuid(app).is_some()) {
        return Some(format!("Volume {} is being moved to another agent.", row.volume.short()));
    }
    let tasks: Vec<&TaskRow> = state.app_instances(app).filter_map(InstanceRow::returning_task).collect();
    let task = tasks.first()?;
    let instances = pluralize(tasks.len(), "instance waits", "instances wait");
    Some(format!(
        "{instances} for the agent with its persistent volumes: {} on {}. {}.",
        task.id,
        state.host_label(task),
        wipe_advice(app, task)
    ))
}

fn wipe_advice(app: &AppId, task: &TaskRow) -> String {
    format!("To start it elsewhere with empty volumes, send DELETE /v2/apps{app}/tasks/{}?wipe=true", task.id)
}

/// Tasks whose agent cannot start them.
fn blocked_tasks(state: &ClusterState, live: &[&InstanceRow]) -> impl Iterator<Item = String> {
    let blocked = live.iter().filter(|row| !has_started(row)).filter_map(|row| {
        let task = row.task.as_ref()?;
        let conditions = &state.agents.get(&task.agent)?.conditions;
        let needs_containers = state.app_version_of(row)?.spec.image().is_some();
        let runtime = conditions.runtime_unavailable.as_ref().filter(|_| needs_containers);
        let why = conditions.disk_pressure.as_ref().or(runtime)?;
        Some(format!("{} cannot start on {}: {why}", task.id, state.host_label(task)))
    });
    blocked.take(PLACED_MAX)
}
