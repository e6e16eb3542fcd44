//! Carries out the current step of a deployment.
//!
//! Decisions depend only on the current instances, so that a new leader continues where the old one stopped.

use std::time::Duration;

use super::app_instances::{AppInstances, can_keep_running, health_check_count, returning_instances, serves};
use super::kept_volumes::take_back;
use super::kill_selection::victims;
use super::{CREATED_PER_PASS_MAX, INSTANCES_PER_CREATE_MAX, Intent, Reconciliation, every_agent};
use crate::domain::{Action, ActionKind, AppId, AppVersion, InstanceId, Timestamp};
use crate::policy::gate::Gate;
use crate::scheduler::stop_obstacle;
use crate::state::{ClusterState, DeploymentRow, InstanceRow};

/// Decides which instances to create and to stop for the current step, and finishes steps that have
/// nothing left to do. `new_id` creates an instance id. Must run again at `next_check_at` at the latest.
pub fn advance(
    state: &ClusterState,
    deployment: &DeploymentRow,
    now: Timestamp,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Reconciliation {
    let mut reconciliation = Reconciliation::default();
    let (gate, mut at) = (Gate::new(state, now), deployment.steps_done);
    while let Some(step) = usize::try_from(at).ok().and_then(|at| deployment.plan.steps.get(at)) {
        let Reconciliation { intents, next_check_at } = &mut reconciliation;
        let mut planner = StepPlanner {
            state,
            gate: &gate,
            deployment,
            now,
            new_id,
            intents,
            next_check_at,
            is_pulling: None,
        };
        // The actions of a step run in parallel, so do not stop at the first unfinished one.
        let unfinished = step.actions.iter().filter(|action| !planner.advance(action)).count();
        if unfinished > 0 {
            if at == deployment.steps_done {
                planner.start_early();
            }
            break;
        }
        intents.push(Intent::FinishStep { deployment: deployment.id.clone(), step: at });
        at = at.saturating_add(1);
        // The next step has to begin before its upgrades can be planned.
        if has_upgrades(deployment, at) {
            break;
        }
    }
    reconciliation
}

/// Collects the intents of one step.
pub(super) struct StepPlanner<'a, 's> {
    pub(super) state: &'s ClusterState,
    pub(super) gate: &'a Gate<'s>,
    pub(super) deployment: &'a DeploymentRow,
    pub(super) now: Timestamp,
    new_id: &'a mut dyn FnMut(&AppId) -> InstanceId,
    pub(super) intents: &'a mut Vec<Intent>,
    next_check_at: &'a mut Option<Timestamp>,
    /// Computed when it is first needed.
    is_pulling: Option<bool>,
}

/// Each extension is a log entry, and a run may take hours.
fn extension_interval(current: &AppVersion) -> Duration {
    (current.spec.upgrade.options.deadline() / 10).max(Duration::from_millis(500))
}

fn has_upgrades(deployment: &DeploymentRow, step: u32) -> bool {
    let step = usize::try_from(step).ok().and_then(|at| deployment.plan.steps.get(at));
    step.is_some_and(|step| step.upgraded_apps().next().is_some())
}

impl StepPlanner<'_, '_> {
    /// Returns whether the action is finished.
    pub(super) fn advance(&mut self, action: &Action) -> bool {
        match (action.kind, self.state.current(&action.app)) {
            (ActionKind::Start, _) => true,
            // The app is removed when this step begins.
            (ActionKind::Stop, Some(_)) => false,
            _ if self.awaits_gate(&action.app) => false,
            (ActionKind::Stop, None) => self.stop(&action.app),
            // The app was removed by a later deployment.
            (_, None) => true,
            // These would replace or stop the instances of lost agents.
            (kind, Some(app_version))
                if (kind == ActionKind::Restart || app_version.spec.is_on_every_agent())
                    && self.state.brake_holds(&action.app) =>
            {
                false
            }
            // `migrations` creates and stops its instances, with or without a deployment.
            (_, Some(app_version)) if app_version.is_migration() => self.has_migrated(app_version),
            (_, Some(app_version)) if self.awaits_starting_dependency(app_version) => false,
            (ActionKind::Scale, Some(app_version)) => self.scale(action, app_version),
            (ActionKind::Restart, Some(app_version)) => self.upgrade(&action.app, app_version),
        }
    }

    /// The time during which a migration runs does not count towards the deadline of the upgrades that wait for it.
    fn awaits_gate(&mut self, app: &AppId) -> bool {
        if self.gate.may_change(app).is_open() {
            return false;
        }
        if let Some((rollout, current)) = self.state.begun_rollout(app).zip(self.state.current(app))
            && self.gate.awaits_long_work(app)
            && self.is_due(rollout.progress_at.plus(extension_interval(current)))
        {
            self.intents.push(Intent::ExtendDeadline(app.clone()));
        }
        true
    }

    fn has_migrated(&self, app_version: &AppVersion) -> bool {
        let app_instances = AppInstances::of(self.state, &app_version.app);
        let is_done = app_version.spec.instances == 0 || self.gate.has_finished(&app_version.app);
        let is_left = |row: &&InstanceRow| {
            app_version.spec.instances == 0 || row.is_live() || self.state.is_outdated(row)
        };
        is_done && app_instances.stopping.is_empty() && !app_instances.counted.iter().any(is_left)
    }

    pub(super) fn awaits_starting_dependency(&mut self, dependent: &AppVersion) -> bool {
        let Some((_, until)) = self.state.awaited_dependency(self.deployment, dependent, self.now) else {
            return false;
        };
        self.check_again_at(until);
        true
    }

    pub(super) fn decommission(
        &mut self,
        app: &AppId,
        ids: Vec<InstanceId>,
        keep_serving: Option<u32>,
        reason: &'static str,
    ) {
        self.intents.extend(Intent::decommission(self.state, app, ids, keep_serving, reason));
    }

    /// Those of `ids` that need not wait for an image, or for room beside their data. An instance also waits for the images
    /// of the other apps of its deployment, since their failure would roll it back.
    pub(super) fn ready_to_stop(&mut self, mut ids: Vec<InstanceId>) -> Vec<InstanceId> {
        let (state, deployment) = (self.state, self.deployment);
        ids.retain(|id| {
            let row = state.instances.get(id).filter(|row| state.successor_after_stop(row).is_some());
            row.is_none_or(|row| {
                state.awaited_pull(row).is_none()
                    && stop_obstacle(state, row).is_none()
                    && (deployment.is_rollback
                        || !*self.is_pulling.get_or_insert_with(|| state.is_pulling(deployment)))
            })
        });
        ids
    }

    pub(super) fn create(&mut self, app: &AppId, count: u32) {
        self.intents.extend(create(self.gate, app, count, self.new_id));
    }

    /// Creates instances of an earlier version.
    pub(super) fn create_like(&mut self, row: &InstanceRow, count: u32) {
        let ids: Vec<InstanceId> =
            (0..count.min(INSTANCES_PER_CREATE_MAX)).map(|_| (self.new_id)(&row.app)).collect();
        if !ids.is_empty() {
            self.intents.push(Intent::Create { app: row.app.clone(), version: row.version, ids });
        }
    }

    pub(super) fn check_again_at(&mut self, at: Timestamp) {
        *self.next_check_at = Some(self.next_check_at.map_or(at, |other| other.min(at)));
    }

    fn stop(&mut self, app: &AppId) -> bool {
        let app_instances = AppInstances::of(self.state, app);
        let rows = [&app_instances.counted, &app_instances.inactive, &app_instances.reconnected];
        let ids: Vec<InstanceId> = rows.into_iter().flatten().map(|row| row.id.clone()).collect();
        let is_done = ids.is_empty() && app_instances.stopping.is_empty();
        self.decommission(app, ids, None, "the app was removed");
        is_done
    }

    /// Stops surplus instances, then creates missing ones. Finished when all instances that this deployment
    /// created are serving.
    fn scale(&mut self, action: &Action, app_version: &AppVersion) -> bool {
        let (state, app) = (self.state, &action.app);
        let app_instances = AppInstances::of(state, app);
        let leftovers = self.leftovers(app_version, &app_instances);
        if !leftovers.is_empty() {
            self.decommission(app, leftovers, None, "belongs to a removed app with the same id");
            return false;
        }
        if let Some(agents) = every_agent::desired_agents(self.gate, app) {
            let intents = every_agent::balance(self.gate, app, &agents, &app_instances, self.new_id);
            let is_done = intents.is_empty() && self.are_new_serving(&app_instances);
            self.intents.extend(intents);
            return is_done;
        }
        let target = app_version.spec.instances;
        let counted = count(&app_instances.counted);
        let surplus = usize::try_from(counted.saturating_sub(target)).unwrap_or(usize::MAX);
        let to_stop =
            victims(state, &app_instances.counted, surplus, &action.tasks_to_kill, &app_version.spec);
        if !to_stop.is_empty() {
            let (selected, surplus) = to_stop.into_iter().partition(|id| action.tasks_to_kill.contains(id));
            self.decommission(app, selected, None, "scaled down");
            self.decommission(app, surplus, Some(target), "scaled down");
            return false;
        }
        let returning = returning_instances(state, &app_instances, target.saturating_sub(counted));
        if !returning.is_empty() {
            self.intents.push(Intent::ReturnToService(returning));
            return false;
        }
        if !app_instances.stopping.is_empty() {
            return false;
        }
        if counted < target {
            self.create(app, target - counted);
            return false;
        }
        self.are_new_serving(&app_instances)
    }

    fn are_new_serving(&self, app_instances: &AppInstances<'_>) -> bool {
        // The latest is the most likely not to serve yet.
        let mut new = app_instances.counted.iter().rev().filter(|row| row.version >= self.deployment.version);
        new.all(|row| serves(self.state, row) || self.state.has_tolerated_failure(row))
    }

    /// Instances of a removed app with the same id, if this deployment recreated the app.
    fn leftovers(&self, app_version: &AppVersion, app_instances: &AppInstances<'_>) -> Vec<InstanceId> {
        let app = &app_version.app;
        let is_new =
            self.deployment.changes.iter().any(|change| change.app == *app && change.before.is_none());
        let config = app_version.last_config_change;
        let rows = app_instances
            .counted
            .iter()
            .chain(&app_instances.inactive)
            .filter(|row| is_new && row.version < config);
        rows.map(|row| row.id.clone()).collect()
    }
}

/// Selects `stop` instances from `old`, starting with instances that do not serve.
pub(super) fn select_replaced(
    state: &ClusterState,
    app_version: &AppVersion,
    old: &[&InstanceRow],
    stop: u32,
    serves: impl Fn(&InstanceRow) -> bool,
) -> Vec<InstanceId> {
    let stop = usize::try_from(stop).unwrap_or(usize::MAX);
    let (serving, idle): (Vec<&InstanceRow>, Vec<&InstanceRow>) = old.iter().partition(|row| serves(row));
    let mut selected = victims(state, &idle, stop.min(idle.len()), &[], &app_version.spec);
    let rest = stop.saturating_sub(selected.len());
    selected.extend(victims(state, &serving, rest, &[], &app_version.spec));
    selected
}

/// Without health checks, old instances count as healthy even while staging.
pub(super) fn is_considered_healthy(state: &ClusterState, row: &InstanceRow) -> bool {
    serves(state, row) || (health_check_count(state, row) == 0 && can_keep_running(row))
}

pub(super) fn count(rows: &[&InstanceRow]) -> u32 {
    rows.len().try_into().unwrap_or(u32::MAX)
}

/// Creates `count` instances of the version that may start, in batches of at most [`INSTANCES_PER_CREATE_MAX`].
pub(super) fn create(
    gate: &Gate<'_>,
    app: &AppId,
    count: u32,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Vec<Intent> {
    let state = gate.state();
    let Some(version) = gate.startable_version(app) else { return Vec::new() };
    if let Some(intents) = take_back(state, app) {
        return intents;
    }
    // A new instance would start empty in place of one whose data cannot be used yet.
    let awaited = state.stopped_with_volumes(app).len() + state.awaited_losses(app).count();
    let count = count.saturating_sub(awaited.try_into().unwrap_or(u32::MAX));
    let ids: Vec<InstanceId> = (0..count.min(CREATED_PER_PASS_MAX)).map(|_| new_id(app)).collect();
    let part_max = usize::try_from(INSTANCES_PER_CREATE_MAX).unwrap_or(usize::MAX);
    let parts = ids.chunks(part_max);
    parts.map(|part| Intent::Create { app: app.clone(), version, ids: part.to_vec() }).collect()
}

#[cfg(test)]
mod tests;
