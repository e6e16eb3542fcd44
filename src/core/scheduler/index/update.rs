//! Updates the index with the rows that changed since the last state.

use std::cmp::Reverse;
use std::sync::Arc;

use super::apps::{App, Demand};
use super::search::Order;
use super::{AssumedPlacement, IndexedState, PlacementIndex};
use crate::domain::{AgentId, AppId, InstanceId, SpecVersion, Timestamp};
use crate::scheduler::constraints;
use crate::state::{AgentRow, ClusterState, InstanceRow};

/// Removed agents stay in the index. It is rebuilt once it holds this many agents more than twice the number in the
/// state.
const REMOVED_AGENTS_MAX: usize = 1_024;

/// The properties of an instance that the index depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IndexedInstance<'a> {
    version: SpecVersion,
    /// The time since which the instance is pending, and the number of its next attempt. `None` if it is not pending,
    /// or if it must restart on the agent that has its volumes.
    pending: Option<(Timestamp, u32)>,
    /// Agent on which the instance runs, or on which it must restart.
    agent: Option<&'a AgentId>,
    is_relocating: bool,
    /// Whether the app's constraints count it.
    is_counted: bool,
}

impl<'a> IndexedInstance<'a> {
    fn of(row: &'a InstanceRow) -> Self {
        let (task, returning) = (row.task.as_ref(), row.returning_task());
        let attempt = task.map_or(0, |task| task.attempt).saturating_add(1);
        let is_pending = row.is_pending() && returning.is_none();
        Self {
            version: row.version,
            pending: is_pending.then_some((row.pending_since, attempt)),
            agent: task.filter(|task| task.is_live()).or(returning).map(|task| &task.agent),
            is_relocating: row.is_relocating(),
            is_counted: constraints::counted_task(row).is_some(),
        }
    }

    fn of_assumed(assumed: &'a AssumedPlacement) -> Self {
        let AssumedPlacement { version, agent, .. } = assumed;
        Self { version: *version, pending: None, agent: Some(agent), is_relocating: false, is_counted: true }
    }
}

impl PlacementIndex {
    /// Updates the index to `state`. The cost depends on the changes since the last update. Rebuilds the index
    /// for an earlier state or another cluster.
    pub fn update(&mut self, state: &ClusterState) {
        let is_later = self.indexed.cluster == state.cluster && self.indexed.index <= state.index;
        if !is_later || self.agents.len() > 2 * state.agents.len() + REMOVED_AGENTS_MAX {
            *self = Self::new(self.strategy);
        }
        let old = std::mem::replace(&mut self.indexed, IndexedState::of(state));
        self.update_agents(&old, state);
        self.update_apps(&old, state);
        self.update_instances(&old, state);
        for app in std::mem::take(&mut self.changed) {
            self.update_queue(&app, state);
        }
        self.agents.update_classes();
    }

    fn update_agents(&mut self, old: &IndexedState, state: &ClusterState) {
        let mut attributes_changed = false;
        for change in state.agents.changes_since(&old.agents) {
            let as_target = |row: &AgentRow| (row.availability, Arc::as_ptr(&row.info));
            let names = [change.before, change.after].map(|row| row.and_then(|row| row.machine_name()));
            if change.before.map(|row| as_target(row)) != change.after.map(|row| as_target(row))
                || names.first() != names.last()
            {
                self.definitions.record_changed_agents();
            }
            let known_agents = self.agents.len();
            let number = self.agents.number(change.key);
            attributes_changed |=
                self.agents.record(number, change.after) && (number as usize) < known_agents;
        }
        if !state.drains.changes_since(&old.drains).is_empty() {
            self.definitions.record_changed_agents();
        }
        self.agents.revert_assumed();
        if attributes_changed {
            // Constraints count instances by the current attributes of their agents, so count all of them
            // again.
            for (id, app) in &mut self.apps {
                if app.drop_instance_counts() {
                    mark_changed(&mut self.changed, id, app);
                }
            }
        }
    }

    fn update_apps(&mut self, old: &IndexedState, state: &ClusterState) {
        for change in state.versions.changes_since(&old.versions) {
            let (id, version) = change.key;
            let Some(app) = self.apps.get_mut(id) else { continue };
            if let Some(group) = app.groups.get_mut(version) {
                group.demand = None;
                mark_changed(&mut self.changed, id, app);
            }
        }
        let apps = state.apps.changes_since(&old.apps).into_iter().map(|change| change.key);
        let runs = state.runs.changes_since(&old.runs).into_iter().map(|change| change.key);
        for id in apps.chain(runs) {
            self.definitions.record(state, id);
            if let Some(app) = self.apps.get_mut(id) {
                let version = app.version;
                app.record(state, id);
                if app.version != version {
                    // `GROUP_BY` depends on the desired number of instances, which the current version sets.
                    app.drop_instance_counts();
                }
                mark_changed(&mut self.changed, id, app);
            }
        }
    }

    fn update_instances(&mut self, old: &IndexedState, state: &ClusterState) {
        let mut all_assumed = std::mem::take(&mut self.assumed);
        for change in state.instances.changes_since(&old.instances) {
            match change.after.filter(|row| row.returning_task().is_some()) {
                Some(_) => self.returning.insert(change.key.clone()),
                None => self.returning.remove(change.key),
            };
            let assumed = all_assumed.remove(change.key);
            let before = match &assumed {
                Some(assumed) => Some(IndexedInstance::of_assumed(assumed)),
                None => change.before.map(|row| IndexedInstance::of(row)),
            };
            let after = change.after.map(|row| IndexedInstance::of(row));
            if let Some(row) = change.after.or(change.before) {
                self.replace(state, &row.app, change.key, before, after);
            }
        }
        // Placements that were not recorded: the instances are still pending.
        for (id, assumed) in &all_assumed {
            let after = state.instances.get(id).map(|row| IndexedInstance::of(row));
            self.replace(state, &assumed.app, id, Some(IndexedInstance::of_assumed(assumed)), after);
        }
        all_assumed.clear();
        self.assumed = all_assumed;
    }

    fn replace(
        &mut self,
        state: &ClusterState,
        app: &AppId,
        instance: &InstanceId,
        before: Option<IndexedInstance<'_>>,
        after: Option<IndexedInstance<'_>>,
    ) {
        if before != after {
            before.into_iter().for_each(|indexed| self.add_or_remove(state, app, instance, indexed, false));
            after.into_iter().for_each(|indexed| self.add_or_remove(state, app, instance, indexed, true));
        }
    }

    /// Adds an instance to the index, or removes it.
    fn add_or_remove(
        &mut self,
        state: &ClusterState,
        id: &AppId,
        instance: &InstanceId,
        indexed: IndexedInstance<'_>,
        is_added: bool,
    ) {
        if indexed.pending.is_none() && indexed.agent.is_none() {
            return;
        }
        let app = self.apps.entry(id.clone()).or_insert_with(|| {
            let mut app = App::default();
            app.record(state, id);
            app
        });
        mark_changed(&mut self.changed, id, app);
        if let Some((since, attempt)) = indexed.pending {
            let pending = &mut app.groups.entry(indexed.version).or_default().pending;
            let key = (since, instance.clone());
            let old = if is_added { pending.insert(key, attempt) } else { pending.remove(&key) };
            assert_eq!(old.is_some(), !is_added, "{instance} is pending since {since:?}: {old:?}");
        }
        let Some(agent) = indexed.agent else { return };
        let number = self.agents.number(agent);
        let current = u32::from(indexed.version >= app.config);
        let on_agent = app.instances.entry(number).or_default();
        if is_added {
            on_agent.live += 1;
            on_agent.current += current;
            on_agent.relocating += u32::from(indexed.is_relocating);
        } else {
            assert!(on_agent.live > 0, "{instance} is on {agent}, which has no instance of {id}");
            on_agent.live -= 1;
            // The instances of a removed app were not counted.
            on_agent.current = on_agent.current.saturating_sub(current);
            on_agent.relocating -= u32::from(indexed.is_relocating);
            if on_agent.live == 0 {
                app.instances.remove(&number);
            }
            self.agents.record_instance_end(number);
        }
        let Some(info) = self.agents.get(number).info().filter(|_| indexed.is_counted) else { return };
        for demand in app.groups.values_mut().filter_map(|group| group.demand.as_mut()) {
            if demand.counts(indexed.version) {
                let constraints = &mut demand.requirements.constraints;
                if is_added {
                    constraints.add_instance(info);
                } else {
                    constraints.remove_instance(info);
                }
                if !constraints.has_only_per_host_limits() {
                    demand.search = None;
                }
            }
        }
    }

    /// For each version of an app with pending instances: creates the demand if it is missing, and updates the
    /// queue.
    fn update_queue(&mut self, id: &AppId, state: &ClusterState) {
        self.definitions.record_changed_instances(id);
        let Some(app) = self.apps.get_mut(id) else { return };
        app.is_changed = false;
        for (version, group) in &mut app.groups {
            if group
                .demand
                .as_ref()
                .is_some_and(|demand| demand.requirements.constraints.depends_on_first_instance())
            {
                group.demand = None;
            }
            let needs_demand = app.version.is_some() && !group.pending.is_empty();
            let app_version = needs_demand.then(|| state.versions.get(&(id.clone(), *version))).flatten();
            if let Some(app_version) = app_version.filter(|_| group.demand.is_none()) {
                let constraints = &app_version.spec.constraints;
                constraints
                    .iter()
                    .for_each(|constraint| self.agents.add_attribute(constraint.attribute_name()));
                let demand = Demand::new(state, app_version, self.strategy);
                if let Order::Scored(scorer) = &demand.order {
                    scorer.attributes().for_each(|name| self.agents.add_attribute(name));
                }
                group.demand = Some(demand);
            }
            let first = group.pending.first_key_value().filter(|_| app_version.is_some());
            let queued = first.map(|(key, _)| (app.priority, key.clone(), group.pending.len()));
            if let Some((priority, (since, instance), count)) =
                std::mem::replace(&mut group.queued, queued.clone())
            {
                self.queue.remove(&(Reverse(priority), since, instance, id.clone(), *version));
                self.pending -= count;
            }
            if let Some((priority, (since, instance), count)) = queued {
                self.queue.insert((Reverse(priority), since, instance, id.clone(), *version));
                self.pending += count;
            }
        }
        // The current version keeps its demand, so that later pending instances can reuse its constraint counters.
        app.groups.retain(|version, group| {
            !group.pending.is_empty() || group.demand.is_some() && app.version == Some(*version)
        });
        if app.version.is_none() && app.groups.is_empty() && app.instances.is_empty() {
            self.apps.remove(id);
        }
    }
}

pub(super) fn mark_changed(changed: &mut Vec<AppId>, id: &AppId, app: &mut App) {
    if !std::mem::replace(&mut app.is_changed, true) {
        changed.push(id.clone());
    }
}
