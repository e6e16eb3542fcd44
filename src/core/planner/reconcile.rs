//! Keeps apps at their number of instances: replaces lost ones, removes surplus ones, and moves instances
//! that relocate.

use std::collections::{BTreeMap, BTreeSet};

use super::Intent;
use super::advance::create;
use super::app_instances::{AppInstances, is_unreachable, returning_instances};
use super::drain_deadline::overdue_tasks;
use super::kill_selection::victims;
use super::relocate::{self, relocate, starts_replacement_first};
use super::unhealthy::UnhealthyInstances;
use super::unreachable::UnreachableInstances;
use super::{every_agent, migrations};
use crate::domain::{AppId, AppVersion, InstanceId, Timestamp};
use crate::policy::gate::Gate;
use crate::state::{ClusterState, InstanceRow};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    /// Must be recorded in this order.
    pub intents: Vec<Intent>,
    /// Next time at which a timeout or deadline passes.
    pub next_check_at: Option<Timestamp>,
}

/// Checks every app. For apps under deployment, handles only unreachable and unhealthy instances, because the
/// deployment controls the number of instances.
pub fn reconcile(
    state: &ClusterState,
    now: Timestamp,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Reconciliation {
    let mut rows: BTreeMap<&AppId, Vec<&InstanceRow>> =
        state.apps.iter().map(|(app, _)| (app, Vec::new())).collect();
    // Instances are sorted by app: one lookup per app instead of one per instance.
    let all: Vec<&InstanceRow> = state.instances.values().map(|row| &**row).collect();
    for app_rows in all.chunk_by(|a, b| a.app == b.app) {
        if let Some(first) = app_rows.first() {
            rows.entry(&first.app).or_default().extend(app_rows);
        }
    }
    reconcile_rows(&Gate::new(state, now), rows, &mut BTreeMap::new(), now, new_id)
}

/// Does the same as [`reconcile`], but checks only apps that changed since its last pass, and those with a timeout that
/// has passed. The first pass checks every app.
#[derive(Clone, Debug, Default)]
pub struct Reconciler {
    checked: ClusterState,
    /// When to check apps with unreachable or unhealthy instances again.
    timeouts: BTreeMap<AppId, Timestamp>,
    /// Apps to check when agents change.
    on_every_agent: BTreeSet<AppId>,
    /// Apps to check in each pass, because they wait for something else: the agent of a volume, the gate, the consent
    /// to leave data behind, or room for a move.
    waiting: Vec<AppId>,
    /// Apps to check when any data changes.
    migrations: BTreeSet<AppId>,
}

impl Reconciler {
    /// The caller must record the intents, or else drop this value and start with a new one.
    pub fn reconcile(
        &mut self,
        state: &ClusterState,
        now: Timestamp,
        new_id: &mut dyn FnMut(&AppId) -> InstanceId,
    ) -> Reconciliation {
        let affects_all_apps =
            |state: &ClusterState| (state.has_proxies(), state.brake().is_some(), state.level());
        if affects_all_apps(&self.checked) != affects_all_apps(state) {
            *self = Self::default();
        }
        let mut apps = state.apps_changed_since(&self.checked);
        for app in &apps {
            if state.current(app).is_some_and(|app_version| app_version.spec.is_on_every_agent()) {
                self.on_every_agent.insert(app.clone());
            } else {
                self.on_every_agent.remove(app);
            }
            if state.current(app).is_some_and(AppVersion::is_migration) {
                self.migrations.insert(app.clone());
            } else {
                self.migrations.remove(app);
            }
        }
        if state.order.changed_at != self.checked.order.changed_at {
            apps.extend(self.migrations.iter().cloned());
        }
        if !self.on_every_agent.is_empty() && every_agent::agents_changed(&self.checked, state) {
            apps.extend(self.on_every_agent.iter().cloned());
        }
        apps.extend(self.timeouts.iter().filter(|(_, at)| **at <= now).map(|(app, _)| app.clone()));
        for app in &apps {
            self.timeouts.remove(app);
        }
        apps.extend(self.waiting.drain(..));
        let gate = Gate::new(state, now);
        let is_waiting = |app: &&AppId| {
            awaits_volume(state, app)
                || awaits_gate(&gate, app)
                || awaits_consent(state, app)
                || awaits_room(state, app)
        };
        self.waiting.extend(apps.iter().filter(is_waiting).cloned());
        let rows = apps.iter().map(|app| (app, state.app_instances(app).collect())).collect();
        let reconciliation = reconcile_rows(&gate, rows, &mut self.timeouts, now, new_id);
        self.checked = state.clone();
        reconciliation
    }
}

fn awaits_volume(state: &ClusterState, app: &AppId) -> bool {
    let counted = || state.app_instances(app).filter(|row| row.is_counted()).count();
    state.current(app).is_some_and(|current| current.spec.is_resident())
        && state.target_count(app).is_some_and(|target| counted() < target as usize)
}

fn awaits_consent(state: &ClusterState, app: &AppId) -> bool {
    state.drains.iter().any(|(agent, _)| state.drain_keeps(app, agent))
}

fn awaits_room(state: &ClusterState, app: &AppId) -> bool {
    state.current(app).is_some_and(|current| !starts_replacement_first(&current.spec))
        && state.app_instances(app).any(InstanceRow::is_relocating)
}

fn awaits_gate(gate: &Gate<'_>, app: &AppId) -> bool {
    let state = gate.state();
    !gate.may_change(app).is_open()
        || (state.current(app).is_some_and(AppVersion::is_migration)
            && (gate.lacks_run(app) || state.has_outdated_instances(app)))
}

fn next_versions(gate: &Gate<'_>, app: &AppId, app_instances: &AppInstances<'_>) -> Option<Intent> {
    let (expected, rows) = (gate.state().apps.get(app)?.version, &app_instances.counted);
    let version = rows.iter().find_map(|row| gate.next_version_of(row))?;
    let instances = rows.iter().filter(|row| row.is_pending()).map(|row| row.id.clone()).collect();
    Some(Intent::SetVersion { app: app.clone(), expected, version, instances })
}

/// Checks the apps in `rows`, which has all of their instances, and adds their next timeouts to `timeouts`.
fn reconcile_rows(
    gate: &Gate<'_>,
    rows: BTreeMap<&AppId, Vec<&InstanceRow>>,
    timeouts: &mut BTreeMap<AppId, Timestamp>,
    now: Timestamp,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Reconciliation {
    let state = gate.state();
    let locked: BTreeSet<&AppId> = locked_apps(state);
    let mut unreachable = UnreachableInstances::default();
    let mut unhealthy = UnhealthyInstances::default();
    let mut intents = Vec::new();
    for (app, rows) in rows {
        let Some(mut target) = state.target_count(app) else { continue };
        let app_instances = AppInstances::group(rows.into_iter());
        let is_held = state.brake_holds(app);
        let agents = every_agent::desired_agents(gate, app).filter(|_| !is_held);
        if let Some(agents) = &agents {
            let instances = u32::try_from(agents.len()).unwrap_or(u32::MAX);
            let version = state.apps.get(app).map(|row| row.version).filter(|_| instances != target);
            intents.extend(version.map(|version| Intent::SetInstances {
                app: app.clone(),
                version,
                instances,
            }));
            target = instances;
        }
        unreachable.add(state, &app_instances, target, now, new_id);
        unhealthy.add(state, &app_instances, target, now);
        let next_checks = [
            unreachable.next_check_at.take(),
            unhealthy.next_check_at.take(),
            relocate::next_check_at(state, &app_instances, now),
        ];
        timeouts.extend(next_checks.into_iter().flatten().min().map(|at| (app.clone(), at)));
        let is_locked = locked.contains(app) && !is_short_after_its_steps(state, app, &app_instances);
        let migration = state.current(app).filter(|it| it.is_migration() && !is_held);
        let must_stay = || app_instances.counted.len() > target as usize && !gate.may_stop(app).is_open();
        intents.extend(next_versions(gate, app, &app_instances));
        intents.extend(match (migration, agents) {
            (Some(migration), _) => migrations::reconcile(gate, migration, &app_instances, new_id),
            _ if is_locked || must_stay() => Vec::new(),
            _ if is_held => drop_unready_surplus(state, app, &app_instances),
            (_, Some(agents)) => every_agent::balance(gate, app, &agents, &app_instances, new_id),
            (_, None) => reconcile_app(gate, app, &app_instances, new_id),
        });
    }
    let (overdue, next_deadline) = overdue_tasks(state, now);
    let next_check_at = timeouts.values().copied().chain(next_deadline).chain(gate.next_check_at()).min();
    let mut all = unreachable.into_intents();
    if !unhealthy.to_replace.is_empty() {
        all.push(Intent::ReplaceUnhealthy(unhealthy.to_replace));
    }
    all.extend(intents);
    if !overdue.is_empty() {
        all.push(Intent::StopTasks { tasks: overdue, reason: "the deadline for draining its agent passed" });
    }
    Reconciliation { intents: all, next_check_at }
}

fn locked_apps(state: &ClusterState) -> BTreeSet<&AppId> {
    let steps = state.deployments.values().flat_map(|row| &row.plan.steps);
    steps.flat_map(|step| &step.actions).map(|action| &action.app).collect()
}

/// Whether a database has lost an instance after its last step, as by a wipe. The later steps need it, and none would replace it.
fn is_short_after_its_steps(state: &ClusterState, app: &AppId, app_instances: &AppInstances<'_>) -> bool {
    let is_short = |it: &AppVersion| {
        it.is_service_with_data() && app_instances.counted.len() < it.spec.instances as usize
    };
    let steps =
        state.app_deployments(app).flat_map(|row| row.plan.steps.iter().skip(row.steps_done as usize));
    state.current(app).is_some_and(is_short)
        && !steps.flat_map(|step| &step.actions).any(|action| action.app == *app)
}

fn reconcile_app(
    gate: &Gate<'_>,
    app: &AppId,
    app_instances: &AppInstances<'_>,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Vec<Intent> {
    let app_version = gate.state().current(app);
    let relocations =
        app_version.and_then(|app_version| relocate(gate, app, app_version, app_instances, new_id));
    relocations.unwrap_or_else(|| scale(gate, app, app_instances, new_id))
}

/// While the brake holds an app, removes only replacements that are not ready and whose original has returned.
fn drop_unready_surplus(state: &ClusterState, app: &AppId, app_instances: &AppInstances<'_>) -> Vec<Intent> {
    let Some(spec) = state.current(app).map(|app_version| &app_version.spec) else { return Vec::new() };
    let counted = &app_instances.counted;
    let surplus = counted.len().saturating_sub(usize::try_from(spec.instances).unwrap_or(usize::MAX));
    let relocating = counted.iter().filter(|row| row.is_relocating()).count();
    let unready: Vec<&InstanceRow> =
        counted.iter().copied().filter(|row| !row.is_ready() && !is_unreachable(row)).collect();
    let ids = victims(state, &unready, surplus.saturating_sub(relocating), &[], spec);
    Intent::decommission(state, app, ids, Some(0), "more instances than desired").into_iter().collect()
}

/// Creates missing instances or removes surplus ones.
fn scale(
    gate: &Gate<'_>,
    app: &AppId,
    app_instances: &AppInstances<'_>,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Vec<Intent> {
    let state = gate.state();
    let decommission = |ids: Vec<InstanceId>, keep_serving, reason| {
        Intent::decommission(state, app, ids, keep_serving, reason).into_iter().collect()
    };
    let Some(app_version) = state.current(app) else {
        let rows = app_instances.counted.iter().chain(&app_instances.inactive);
        return decommission(rows.map(|row| row.id.clone()).collect(), None, "the app was removed");
    };
    let target = app_version.spec.instances;
    let counted = u32::try_from(app_instances.counted.len()).unwrap_or(u32::MAX);
    if counted < target {
        if gate.startable_version(app).is_none() {
            return Vec::new();
        }
        let returning = returning_instances(state, app_instances, target - counted);
        if !returning.is_empty() {
            return vec![Intent::ReturnToService(returning)];
        }
        return create(gate, app, target - counted, new_id);
    }
    let candidates = &app_instances.counted;
    let is_other_run = |row: &&InstanceRow| (row.is_finished || row.has_failed) && state.is_outdated(row);
    let superseded =
        candidates.iter().copied().filter(|row| is_other_run(row) && state.has_app_finished(app));
    let superseded: Vec<InstanceId> = superseded.map(|row| row.id.clone()).collect();
    let surplus = candidates.len().saturating_sub(usize::try_from(target).unwrap_or(usize::MAX));
    let ids = victims(state, candidates, surplus, &superseded, &app_version.spec);
    decommission(ids, Some(target), "more instances than desired")
}

#[cfg(test)]
mod tests;
