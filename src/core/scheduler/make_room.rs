//! Makes room for instances that fit nowhere: stops instances of a lower priority, or waits for runs to end.
//!
//! The decision names an agent for each instance, and from then on [`HeldRoom`] keeps others out of what becomes free there.
//! Unlike a cycle, this reads all tasks, so the leader does it less often.

mod site;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use self::site::{Means, Serving, Site};
use super::held_room::HeldRoom;
use super::requirements::{Requirements, pinned_agent};
use super::roles::Roles;
use super::{count_pending, feasibility};
use crate::domain::{AgentId, AppId, Level, Owner, Resources, SpecVersion, Timestamp};
use crate::state::{AwaitedRoom, ClusterState, InstanceRow, MakeRoom};

/// After waiting for this long, an instance gets the room that runs leave on one agent.
pub const OVERTAKEN_FOR: Duration = Duration::from_secs(60);

/// One pass considers so many apps and runs, in the order in which they are placed.
pub(super) const CLAIMANTS_MAX: usize = 256;

/// So many may wait for runs to end at the same time. Each leaves some resources idle.
const WAITING_MAX: usize = 8;

/// Maximum instances of one app that await room.
const INSTANCES_MAX: usize = 1_000;

/// The apps and runs for which room may be made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claimants {
    pub(super) versions: Vec<(AppId, SpecVersion)>,
    /// When another one will have waited for long enough.
    pub next_check_at: Option<Timestamp>,
}

impl Claimants {
    /// Whether [`make_room`] can have anything to do.
    pub fn need_pass(&self, state: &ClusterState) -> bool {
        !self.versions.is_empty() || !state.rooms.awaited.is_empty()
    }
}

/// Returns only what differs from the room that is awaited now. No task on an agent in `excluded` is stopped.
pub fn make_room(
    state: &ClusterState,
    claimants: &Claimants,
    excluded: &BTreeSet<AgentId>,
    now: Timestamp,
) -> Vec<MakeRoom> {
    // During a brake, instances may be missing only because of the network.
    if state.level() < Level::V0_5 || state.brake().is_some() {
        return Vec::new();
    }
    let withdrawn = |app: &AppId| MakeRoom {
        app: app.clone(),
        priority: 0,
        room: AwaitedRoom::default(),
        stop: Vec::new(),
        serving: Vec::new(),
    };
    let has_pending = |app: &AppId| state.app_instances(app).any(InstanceRow::is_pending);
    let unneeded = state.rooms.awaited.iter().filter(|(app, _)| !has_pending(app));
    let mut changes: Vec<MakeRoom> = unneeded.map(|(app, _)| withdrawn(app)).collect();
    let mut pass = None;
    for (app, version) in claimants.versions.iter().filter(|(app, _)| has_pending(app)) {
        let pass = pass.get_or_insert_with(|| Pass::new(state, excluded, now));
        let awaited = state.rooms.awaited.get(app).map(|room| &**room);
        match pass.plan(app, *version) {
            Some(change) if !change.stop.is_empty() || Some(&change.room) != awaited => changes.push(change),
            None if awaited.is_some() => changes.push(withdrawn(app)),
            _ => {}
        }
    }
    changes
}

/// The cluster as it will be once the decisions so far have taken effect.
struct Pass<'a> {
    state: &'a ClusterState,
    excluded: &'a BTreeSet<AgentId>,
    now: Timestamp,
    held: HeldRoom,
    sites: Vec<Site<'a>>,
    serving: Serving<'a>,
    roles: Roles<'a>,
    waiting: usize,
}

impl<'a> Pass<'a> {
    fn new(state: &'a ClusterState, excluded: &'a BTreeSet<AgentId>, now: Timestamp) -> Self {
        let (held, mut serving) = (HeldRoom::vacated(state, now), Serving::new());
        let sites = state
            .agents
            .values()
            .filter_map(|agent| Site::of(state, agent, excluded.contains(&agent.info.id), &mut serving));
        let (sites, roles) = (sites.collect(), Roles::new(state, &[]));
        Self { state, excluded, now, held, sites, serving, roles, waiting: 0 }
    }

    /// `None` if no agent will have room.
    fn plan(&mut self, app: &AppId, version: SpecVersion) -> Option<MakeRoom> {
        let state = self.state;
        let app_version = state.stored_version(app, version)?;
        let pending = state.app_instances(app).filter(|row| row.is_pending() && row.version == version);
        let pending: Vec<_> = pending.collect();
        let first = pending.iter().min_by_key(|row| row.pending_since)?;
        let (mut requirements, mut count) = (Requirements::of(state, app_version), pending.len());
        if let Some(task) = first.returning_task() {
            (requirements, count) = (Requirements::of_growth(state, app_version, task), 1);
        } else {
            requirements.only_agent = pinned_agent(state, app_version, self.excluded).ok()?.cloned();
        }
        let size = requirements.size();
        // Claimants come by priority, so these are all holds that this one cannot take.
        let above = self.held.quota.partition_point(|hold| hold.priority >= requirements.priority);
        self.held.quota.drain(..above).for_each(|hold| self.roles.hold(&hold));
        // The extra instances of an upgrade or a move stop nothing.
        if let Owner::App(_) = app.owner() {
            count = count.min(count_pending(state, app).missing);
        }
        let count = count.min(INSTANCES_MAX).min(self.roles.allowed(app, &size));
        let mut change = MakeRoom {
            app: app.clone(),
            priority: requirements.priority,
            room: AwaitedRoom { resources: size.clone(), agents: Vec::new() },
            stop: Vec::new(),
            serving: Vec::new(),
        };
        self.choose(&mut requirements, count, Means::Stop, &mut change);
        let wait = Means::Wait { since: first.pending_since };
        if change.room.agents.is_empty()
            && self.now.since(first.pending_since) >= OVERTAKEN_FOR
            && self.waiting < WAITING_MAX
            && self.will_have_quota(&requirements, wait, app)
        {
            self.choose(&mut requirements, 1, wait, &mut change);
            self.waiting += change.room.agents.len();
        }
        self.roles.record(app, &size, change.room.agents.len());
        change.room.agents.sort();
        (!change.room.agents.is_empty()).then_some(change)
    }

    /// Whether the quota allows one instance, at the latest when the runs that count for it have ended.
    fn will_have_quota(&self, requirements: &Requirements, wait: Means, app: &AppId) -> bool {
        let of_runs = |role: &str| -> Resources {
            let parts =
                self.sites.iter().map(|site| site.ending_in_role(self.state, requirements, wait, role));
            parts.fold(Resources::default(), |sum, part| sum.plus(&part))
        };
        self.roles.allows_after(app, &requirements.size(), of_runs)
    }

    /// Adds up to `count` agents to `change`, each time the one on which the fewest tasks are in the way. Among those
    /// with equally low priorities, the app is spread.
    fn choose(&mut self, requirements: &mut Requirements, count: usize, means: Means, change: &mut MakeRoom) {
        if count == 0 {
            return;
        }
        let mut awaited: BTreeMap<&AgentId, usize> = BTreeMap::new();
        for agent in self.state.rooms.awaited.get(&change.app).iter().flat_map(|room| &room.agents) {
            *awaited.entry(agent).or_default() += 1;
        }
        let mut chosen: BTreeMap<usize, usize> = BTreeMap::new();
        // A choice makes other agents worse, so each one is rated again when it comes up.
        let mut best: BinaryHeap<_> = (0..self.sites.len()).map(|at| Reverse((None, at))).collect();
        while change.room.agents.len() < count
            && let Some(Reverse((known_cost, at))) = best.pop()
            && let Some(site) = self.sites.get_mut(at)
        {
            let agent = &site.capacity.agent.info;
            if !feasibility::satisfies_constraints(requirements, &site.capacity) {
                continue;
            }
            let Some(tasks) = site.tasks_in_the_way(
                requirements,
                self.held.against(&agent.id, change.priority),
                means,
                &self.serving,
            ) else {
                continue;
            };
            // A change of the agent would give away what has become free there.
            let is_new = awaited.get(&agent.id).is_none_or(|count| *count == 0);
            let stops = if means == Means::Stop { tasks.len() } else { 0 };
            let (priority, youth) = site.harm(&tasks).unzip();
            let own = site.instances_of(&change.app) + chosen.get(&at).unwrap_or(&0);
            let cost = Some((stops, is_new, tasks.len(), priority, own, youth));
            best.push(Reverse((cost, at)));
            if cost != known_cost {
                continue;
            }
            site.promise(requirements, &tasks, means, &mut self.serving);
            awaited.entry(&agent.id).and_modify(|count| *count = count.saturating_sub(1));
            requirements.add_instance(site.capacity.agent);
            *chosen.entry(at).or_default() += 1;
            change.room.agents.push(agent.id.clone());
        }
        let mut stopped_apps = BTreeSet::new();
        for site in &mut self.sites {
            for row in site
                .take_chosen(requirements, self.held.against(&site.capacity.agent.info.id, change.priority))
            {
                change.stop.extend(row.task.as_ref().map(|task| task.id.clone()));
                stopped_apps.insert(&row.app);
            }
        }
        let remaining = stopped_apps.into_iter().filter_map(|app| self.serving.get(app)?.first());
        change.serving.extend(remaining.map(|id| (*id).clone()));
    }
}
