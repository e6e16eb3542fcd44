//! The placement index: the data of a scheduling cycle, updated incrementally from state to state. The cost of
//! a cycle therefore depends on the number of placements and not on the size of the cluster.
//!
//! * [`agents`]: every agent with its free resources, in classes of equal attributes, with a segment tree
//!   ([`tree`]) over each class.
//! * [`apps`]: pending instances, and the agents of the other instances.
//! * [`search`]: finds the best agent for an instance.
//! * [`definitions`]: fixed ports, low priorities and apps on every agent.
//! * [`update`]: applies changes of the state.
//!
//! Placements of a cycle stay in the index as assumptions until the next update, which confirms or reverts
//! them.
//!
//! An updated index makes the same decisions as a new one: ties are broken by agent ids, and no decision
//! depends on the order of updates.

#![allow(
    clippy::indexing_slicing,
    reason = "an invalid position is a bug in the index and must not be ignored"
)]

mod agents;
mod apps;
mod definitions;
#[cfg(test)]
mod naive;
mod search;
mod tree;
mod update;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::agents::{Agents, Returning};
use self::apps::{App, Demand};
use self::definitions::Definitions;
use self::search::{Context, Order, Search};
use self::update::mark_changed;
use super::cycle::{CycleReport, PLACEMENTS_MAX, group_by_agent};
use super::hash_map::FixedHashMap;
use super::held_room::HeldRoom;
use super::make_room::{CLAIMANTS_MAX, Claimants, OVERTAKEN_FOR};
use super::project_host;
use super::requirements::{Requirements, pinned_agent};
use super::roles::Roles;
use super::scorer::Scorer;
use crate::domain::{AgentId, AppId, AppVersion, ClusterId, InstanceId, SpecVersion, Strategy, Timestamp};
use crate::policy::gate::Gate;
use crate::state::{AgentRow, AppRow, ClusterState, DrainRow, InstanceRow, Placement, RunRow, Table};

/// Maximum number of entries (about 10 MiB) that searches keep for the next cycle. Above it, all searches are dropped.
const SEARCH_ENTRIES_MAX: usize = 1 << 18;

/// The priority of an app version, and its instance that has been pending the longest.
type QueueEntry = (Reverse<i32>, Timestamp, InstanceId, AppId, SpecVersion);

/// The scheduler's data between cycles. A new index makes the same decisions, but reads the whole state first.
#[derive(Clone, Debug, Default)]
pub struct PlacementIndex {
    agents: Agents,
    apps: FixedHashMap<AppId, App>,
    definitions: Definitions,
    /// App versions with pending instances.
    queue: BTreeSet<QueueEntry>,
    /// Number of pending instances in `queue`.
    pending: usize,
    /// Pending instances that must restart on the agents that have their volumes.
    returning: BTreeSet<InstanceId>,
    /// Apps whose queue entries the next update refreshes.
    changed: Vec<AppId>,
    /// Placements of the last cycle, which the next update confirms or reverts.
    assumed: FixedHashMap<InstanceId, AssumedPlacement>,
    indexed: IndexedState,
    /// Upper bound of the entries of all searches: dropped searches are not always subtracted.
    search_entries: usize,
    /// Strategy of apps that do not set one.
    strategy: Strategy,
}

/// A cycle in progress.
struct Cycle<'a> {
    state: &'a ClusterState,
    excluded: &'a BTreeSet<AgentId>,
    now: Timestamp,
    /// Maximum number of placements.
    max: usize,
    report: CycleReport,
    roles: Roles<'a>,
    gate: Gate<'a>,
    /// If not, it does not matter which apps need one.
    has_agent_without_firewall: bool,
}

impl Cycle<'_> {
    /// Returns whether the cycle has reached its maximum, and then asks for the next one.
    fn ends(&mut self) -> bool {
        let is_full = self.report.placements.len() >= self.max;
        if is_full {
            self.report.check_at(self.now);
        }
        is_full
    }
}

/// An instance that was placed in the last cycle.
#[derive(Clone, Debug)]
struct AssumedPlacement {
    app: AppId,
    version: SpecVersion,
    agent: AgentId,
}

/// The tables of the state at the last update.
#[derive(Clone, Debug, Default)]
struct IndexedState {
    cluster: Option<ClusterId>,
    index: u64,
    agents: Table<AgentId, AgentRow>,
    drains: Table<AgentId, DrainRow>,
    apps: Table<AppId, AppRow>,
    runs: Table<AppId, RunRow>,
    versions: Table<(AppId, SpecVersion), AppVersion>,
    instances: Table<InstanceId, InstanceRow>,
}

impl IndexedState {
    fn of(state: &ClusterState) -> Self {
        Self {
            cluster: state.cluster.clone(),
            index: state.index,
            agents: state.agents.clone(),
            drains: state.drains.clone(),
            apps: state.apps.clone(),
            runs: state.runs.clone(),
            versions: state.versions.clone(),
            instances: state.instances.clone(),
        }
    }
}

impl PlacementIndex {
    /// An empty index. `strategy` applies to apps that do not set one.
    pub fn new(strategy: Strategy) -> Self {
        Self { strategy, ..Self::default() }
    }

    /// Places pending instances on agents that are not in `excluded`, by priority and then the longest pending first.
    /// If there are quotas, the role with the smallest share comes first within a priority. An app that fits nowhere delays
    /// others only by its [held room](HeldRoom). The report does not depend on earlier states of the index.
    ///
    /// Does not count why agents are rejected, because that requires a check of every agent. Use
    /// [`run_cycle`](super::run_cycle) or [`funnel`](super::funnel) for that.
    pub fn cycle(
        &mut self,
        state: &ClusterState,
        excluded: &BTreeSet<AgentId>,
        now: Timestamp,
    ) -> CycleReport {
        self.cycle_up_to(PLACEMENTS_MAX, state, excluded, now)
    }

    /// [`PlacementIndex::cycle`] with at most `max` placements.
    pub fn cycle_up_to(
        &mut self,
        max: usize,
        state: &ClusterState,
        excluded: &BTreeSet<AgentId>,
        now: Timestamp,
    ) -> CycleReport {
        self.update(state);
        self.agents.exclude(excluded);
        let mut held = HeldRoom::of(state, now);
        self.definitions.hold_uncovered(state, (&self.apps, &mut self.agents), &mut held);
        let (roles, holds_end_at) = (Roles::new(state, &held.quota), held.ends_at);
        self.agents.hold(held);
        let mut cycle = Cycle {
            state,
            excluded,
            now,
            max,
            report: CycleReport::default(),
            roles,
            gate: Gate::new(state, now),
            has_agent_without_firewall: self.agents.classes.iter().any(|it| !it.capabilities.firewall),
        };
        self.place_returning(state, &mut cycle);
        let queue = std::mem::take(&mut self.queue);
        if cycle.roles.has_quotas() {
            for same_priority in Vec::from_iter(&queue).chunk_by(|a, b| a.0 == b.0) {
                self.place_by_share(same_priority, &mut cycle);
            }
        } else {
            for (.., app, version) in &queue {
                if cycle.ends() {
                    break;
                }
                self.place_group(app, *version, &mut cycle);
            }
        }
        self.queue = queue;
        let mut report = cycle.report;
        for at in
            cycle.gate.next_check_at().into_iter().chain(holds_end_at.filter(|_| !report.blocked.is_empty()))
        {
            report.check_at(at);
        }
        if self.search_entries > SEARCH_ENTRIES_MAX {
            let groups = self.apps.values_mut().flat_map(|app| app.groups.values_mut());
            groups.filter_map(|group| group.demand.as_mut()).for_each(|demand| demand.search = None);
            self.search_entries = 0;
        }
        report.left = self.pending() - report.placements.len();
        report
    }

    /// Those that the last cycle found `blocked`, and for which [`make_room`](fn@super::make_room) may find a way.
    pub fn claimants(
        &self,
        state: &ClusterState,
        blocked: &[(AppId, SpecVersion)],
        now: Timestamp,
    ) -> Claimants {
        let (mut claimants, mut seen) = (Claimants::default(), BTreeSet::new());
        let has_runs = !state.runs.is_empty() || !state.frameworks.is_empty();
        for (id, version) in blocked {
            let Some(app) = self.apps.get(id) else { continue };
            let queued = app.groups.get(version).and_then(|group| group.queued.as_ref());
            let due = queued.filter(|_| has_runs).map(|(_, (since, _), _)| since.plus(OVERTAKEN_FOR));
            let may_stop = app.priority > 0 || !self.definitions.below_default.is_empty();
            let is_claimant = may_stop || due.is_some_and(|at| at <= now) || state.rooms.awaited.contains(id);
            if is_claimant && seen.insert(id) {
                claimants.versions.push((id.clone(), *version));
            }
            claimants.next_check_at =
                claimants.next_check_at.into_iter().chain(due.filter(|at| *at > now)).min();
        }
        // Instances with volumes were tried first, whatever their priority.
        claimants.versions.sort_by_key(|(id, _)| Reverse(self.apps.get(id).map(|app| app.priority)));
        claimants.versions.truncate(CLAIMANTS_MAX);
        claimants
    }

    /// Whether instances are pending in the state of the last update.
    pub fn has_pending(&self) -> bool {
        self.pending() > 0
    }

    /// Number of instances that are pending in the state of the last update.
    pub fn pending(&self) -> usize {
        self.pending + self.returning.len()
    }

    /// Places instances on the agents that have their volumes, before others can take their ports. Constraints were checked
    /// when the volumes were created.
    fn place_returning(&mut self, state: &ClusterState, cycle: &mut Cycle<'_>) {
        let (now, max, report, roles) = (cycle.now, cycle.max, &mut cycle.report, &mut cycle.roles);
        for id in &self.returning {
            let Some(row) = state.instances.get(id) else { continue };
            let Some((task, app_version)) = row.returning_task().zip(state.app_version_of(row)) else {
                continue;
            };
            if state.is_moving(id)
                || state.waits_for_data(app_version, Some(row))
                || !cycle.gate.may_launch(row)
            {
                report.add_pending(&row.app, 1);
                continue;
            }
            let delay = state.launch_delay(&row.app, row.version).map(|delay| delay.until());
            if let Some(until) = delay.filter(|until| *until > now) {
                report.check_at(until);
                report.add_pending(&row.app, 1).backing_off_until = Some(until);
                continue;
            }
            let requirements = Requirements::of_app(state, app_version);
            let growth = requirements.resources(&[]).minus(&task.resources);
            let placement = if roles.allowed(&row.app, &growth) == 0 {
                Returning::Blocked
            } else if report.placements.len() < max {
                self.agents.place_returning(&requirements, &self.definitions.named_ports, id, task)
            } else {
                Returning::Later
            };
            match placement {
                Returning::Placed(placement) => {
                    roles.record(&row.app, &growth, 1);
                    report.placements.push(*placement);
                }
                Returning::Later => report.check_at(now),
                Returning::Blocked => {
                    report.add_pending(&row.app, 1);
                    report.blocked.push((row.app.clone(), row.version));
                }
            }
        }
    }

    /// Lets the roles take turns, always the one with the smallest share. Within a role, the order is that of `queue`.
    fn place_by_share(&mut self, queue: &[&QueueEntry], cycle: &mut Cycle<'_>) {
        let mut by_role: BTreeMap<&str, VecDeque<(usize, &AppId, SpecVersion)>> = BTreeMap::new();
        for (position, (.., app, version)) in queue.iter().enumerate() {
            by_role.entry(Roles::top_level(app)).or_default().push_back((position, app, *version));
        }
        let first_turns =
            by_role.iter().filter_map(|(role, groups)| Some((cycle.roles.share(role), *groups.front()?)));
        let mut turns: BTreeSet<_> = first_turns.collect();
        while let Some((_, (_, app, version))) = turns.pop_first() {
            if cycle.ends() {
                break;
            }
            let role = Roles::top_level(app);
            let groups = by_role.entry(role).or_default();
            if !self.place_group(app, version, cycle) {
                groups.pop_front();
            }
            turns.extend(groups.front().map(|next| (cycle.roles.share(role), *next)));
        }
    }

    /// Places as many instances of one version as fit, until the cycle is full or the turn of its role ends. Returns
    /// whether the group needs another turn.
    fn place_group(&mut self, id: &AppId, version: SpecVersion, cycle: &mut Cycle<'_>) -> bool {
        let (now, report, roles) = (cycle.now, &mut cycle.report, &mut cycle.roles);
        let Some(app) = self.apps.get_mut(id) else { unreachable!("{id} is queued but not indexed") };
        let backoff_until = app.backoff_until(version);
        let Some(group) = app.groups.get_mut(&version) else { unreachable!("{id} {version:?} is queued") };
        let pending = group.pending.len();
        if let Some(until) = backoff_until.filter(|until| *until > now) {
            report.check_at(until);
            report.add_pending(id, pending).backing_off_until = Some(until);
            return false;
        }
        let waits_for_data =
            cycle.state.stored_version(id, version).is_some_and(|it| cycle.state.waits_for_data(it, None));
        if waits_for_data || !cycle.gate.may_start(id, version).is_open() {
            report.add_pending(id, pending);
            return false;
        }
        let Some(mut demand) = group.demand.take() else { unreachable!("{id} {version:?} has no demand") };
        app.update_ranking(&mut demand, now);
        if cycle.has_agent_without_firewall
            && let Some(stored) = cycle.state.stored_version(id, version)
        {
            demand.update_capabilities(cycle.state, stored);
        }
        let size = demand.requirements.resources(&[]);
        let possible = pending.min(cycle.max - report.placements.len());
        let count = possible.min(roles.turn(&size));
        let only_agent = cycle
            .state
            .stored_version(id, version)
            .and_then(|it| pinned_agent(cycle.state, it, cycle.excluded).transpose());
        let mut placements = match (count.min(roles.allowed(id, &size)), only_agent) {
            (0, _) | (_, Some(Err(_))) => Vec::new(),
            (allowed, Some(Ok(agent))) => self.place_on(agent, id, version, &mut demand, allowed),
            (allowed, None) => {
                self.place_near_data(cycle.state, cycle.excluded, id, version, &mut demand, allowed)
            }
        };
        if demand.has_interchangeable_instances() {
            group_by_agent(&mut placements);
        }
        self.assume(id, version, &placements);
        if let Some(group) = self.apps.get_mut(id).and_then(|app| app.groups.get_mut(&version)) {
            group.demand = Some(demand);
        }
        let placed = placements.len();
        roles.record(id, &size, placed);
        report.placements.append(&mut placements);
        if placed == count && count < possible {
            return true;
        }
        if placed < pending {
            report.add_pending(id, pending - placed);
        }
        if placed < count {
            report.blocked.push((id.clone(), version));
        } else if count < pending {
            report.check_at(now);
        }
        false
    }

    /// As [`Self::place`], but first tries the agents that have data from a `VOLUME` of the app's image, or have pulled it
    /// for this upgrade, and then the hosts of its project. No instance waits for such an agent.
    fn place_near_data(
        &mut self,
        state: &ClusterState,
        excluded: &BTreeSet<AgentId>,
        id: &AppId,
        version: SpecVersion,
        demand: &mut Demand,
        count: usize,
    ) -> Vec<Placement> {
        let mut preferred =
            state.current(id).map(|it| state.agents_with_spare_image_volumes(it)).unwrap_or_default();
        if preferred.is_empty() && demand.is_current {
            preferred.extend(state.prepared_agents(id).iter().map(|agent| (agent, 1)));
        }
        let mut placements = Vec::new();
        for (agent, spare) in preferred {
            if !demand.requirements.occupied.contains(agent) {
                placements.extend(self.place_on(
                    agent,
                    id,
                    version,
                    demand,
                    spare.min(count - placements.len()),
                ));
                demand.search = None;
            }
        }
        let assumed = |instance: &InstanceId| self.assumed.get(instance).map(|it| it.agent.clone());
        let hosts = state.versions.get(&(id.clone(), version));
        let hosts =
            hosts.map(|it| project_host::preferred_agents(state, it, excluded, &demand.avoided, &assumed));
        for (agent, needed) in hosts.into_iter().flatten() {
            let number = self.agents.number(&agent);
            if placements.len() < count && self.agents.get(number).has_room(&needed) {
                placements.extend(self.place_on(&agent, id, version, demand, count - placements.len()));
                demand.search = None;
            }
        }
        placements.append(&mut self.place(id, version, demand, count - placements.len()));
        placements
    }

    /// Places up to `count` instances, the longest pending first, each on the best agent.
    fn place(
        &mut self,
        id: &AppId,
        version: SpecVersion,
        demand: &mut Demand,
        count: usize,
    ) -> Vec<Placement> {
        let mut placements = Vec::new();
        let mut search = self.start_search(id, demand);
        let Some(App { groups, instances, .. }) = self.apps.get_mut(id) else {
            unreachable!("{id} is queued but not indexed")
        };
        let Some(group) = groups.get_mut(&version) else { unreachable!("{id} {version:?} is queued") };
        while placements.len() < count {
            let Some(number) = search.next(Context::new(&self.agents, demand, instances)) else { break };
            let Some(((_, instance), attempt)) = group.pending.pop_first() else { break };
            placements.push(self.agents.place(
                number,
                &demand.requirements,
                &self.definitions.named_ports,
                instance,
                attempt,
            ));
            let on_agent = instances.entry(number).or_default();
            on_agent.live += 1;
            on_agent.current += u32::from(demand.is_current);
            if let Some(info) = self.agents.get(number).info() {
                demand.requirements.constraints.add_instance(info);
            }
            search.record_placement(Context::new(&self.agents, demand, instances), number);
        }
        if search.can_resume() {
            self.search_entries += search.len();
            demand.search = Some(search);
        }
        placements
    }

    /// Places up to `count` instances on one agent, the longest pending first.
    fn place_on(
        &mut self,
        agent: &AgentId,
        id: &AppId,
        version: SpecVersion,
        demand: &mut Demand,
        count: usize,
    ) -> Vec<Placement> {
        let (number, mut placements) = (self.agents.number(agent), Vec::new());
        let Some(App { groups, instances, .. }) = self.apps.get_mut(id) else { return placements };
        let Some((group, row)) = groups.get_mut(&version).zip(self.indexed.agents.get(agent)) else {
            return placements;
        };
        let requirements = &mut demand.requirements;
        while placements.len() < count
            && row.capabilities().includes(requirements.capabilities)
            && requirements.constraints.allows(row)
            && self.agents.get(number).has_room(requirements)
            && let Some(((_, instance), attempt)) = group.pending.pop_first()
        {
            placements.push(self.agents.place(
                number,
                requirements,
                &self.definitions.named_ports,
                instance,
                attempt,
            ));
            let on_agent = instances.entry(number).or_default();
            on_agent.live += 1;
            on_agent.current += u32::from(demand.is_current);
            requirements.constraints.add_instance(&row.info);
        }
        placements
    }

    /// Stores placements of one version until the next update, and counts them for the app's other versions.
    fn assume(&mut self, id: &AppId, version: SpecVersion, placements: &[Placement]) {
        let Some(app) = self.apps.get_mut(id).filter(|_| !placements.is_empty()) else { return };
        mark_changed(&mut self.changed, id, app);
        for placement in placements {
            let assumption = AssumedPlacement { app: id.clone(), version, agent: placement.agent.clone() };
            self.assumed.insert(placement.instance.clone(), assumption);
        }
        let others = app.groups.values_mut().filter_map(|group| group.demand.as_mut());
        for demand in others.filter(|demand| demand.counts(version)) {
            if !demand.requirements.constraints.has_only_per_host_limits() {
                demand.search = None;
            }
            for placement in placements {
                let number = self.agents.number(&placement.agent);
                if let Some(info) = self.agents.get(number).info() {
                    demand.requirements.constraints.add_instance(info);
                }
            }
        }
    }

    /// Continues the last search for a version of an app, or starts a new one.
    fn start_search(&mut self, id: &AppId, demand: &mut Demand) -> Search {
        let Some(app) = self.apps.get(id) else { unreachable!("{id} is not indexed") };
        if let Some(mut search) = demand.search.take() {
            self.search_entries = self.search_entries.saturating_sub(search.len());
            if search.resume(Context::new(&self.agents, demand, &app.instances)) {
                return search;
            }
        }
        let order = match &demand.order {
            Order::Scored(scorer) => {
                Order::Scored(self.count_instances(app, scorer.clone(), demand.is_current))
            }
            order => order.clone(),
        };
        let context = Context::new(&self.agents, demand, &app.instances);
        let mut search = Search::new(context, order);
        if let Order::Scored(scorer) = &demand.order {
            // No subtree knows that these score higher than their class.
            let others = scorer.attracting_apps().filter_map(|other| self.apps.get(other));
            let hosts = others.flat_map(|other| other.instances.keys());
            for agent in hosts.flat_map(|agent| self.agents.on_host_of(*agent)) {
                search.add_agent(context, *agent);
            }
        }
        search
    }

    /// Adds to `scorer` the instances of the app and of the apps that its affinities name.
    fn count_instances(&self, app: &App, mut scorer: Scorer, is_current: bool) -> Scorer {
        for (agent, instances) in &app.instances {
            if let Some(info) = self.agents.get(*agent).info() {
                scorer.record_own_instances(info, instances.ranked(is_current));
            }
        }
        let others: BTreeSet<AppId> = scorer.affinity_apps().cloned().collect();
        for other in &others {
            for agent in self.apps.get(other).into_iter().flat_map(|app| app.instances.keys()) {
                if let Some(info) = self.agents.get(*agent).info() {
                    scorer.record_other_app(other, info);
                }
            }
        }
        scorer
    }
}

#[cfg(test)]
mod tests;
