//! One agent with its tasks: which of them are in the way of an instance, and which may be stopped.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::domain::{
    AppId, Goal, InstanceId, Owner, ResourceKind, Resources, Timestamp, role, role_and_parents,
};
use crate::scheduler::free_capacity::AgentCapacity;
use crate::scheduler::held_room::{Hold, unheld};
use crate::scheduler::ports;
use crate::scheduler::requirements::Requirements;
use crate::state::{AgentRow, ClusterState, InstanceRow, TaskRow};

/// The instances of each app that get requests, without those that are going to stop.
pub(super) type Serving<'a> = BTreeMap<&'a AppId, BTreeSet<&'a InstanceId>>;

/// How tasks get out of the way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Means {
    Stop,
    /// They end by themselves. The instance has been pending since this time.
    Wait {
        since: Timestamp,
    },
}

struct Tenant<'a> {
    row: &'a InstanceRow,
    task: &'a TaskRow,
    priority: i32,
    may_be_stopped: bool,
    /// It is stopping, and no successor has a claim to its room.
    is_leaving: bool,
}

pub(super) struct Site<'a> {
    pub(super) capacity: AgentCapacity<'a>,
    /// Omits instances with volumes, whose resources stay in use.
    tenants: Vec<Tenant<'a>>,
    /// What the end of tasks does not make usable: it is promised, or the agent does not have it.
    taken: Resources,
    /// Positions of the tasks that were chosen for the present app.
    chosen: Vec<usize>,
    /// An instance waits for runs here, so nobody knows when anything is free.
    is_closed: bool,
}

/// The one rule for which instances a higher priority may stop, apart from the last one that serves.
fn may_be_stopped(state: &ClusterState, row: &InstanceRow) -> bool {
    let Some(spec) = state.app_version_of(row).map(|version| &version.spec) else { return false };
    let has_data = spec.data().is_some() || state.image_data_of(row).is_some();
    !matches!(row.owner(), Owner::Framework(_))
        && !has_data
        && !spec.is_migration()
        && !spec.is_on_every_agent()
}

impl Tenant<'_> {
    /// Whether its room will be free for an instance without further ado.
    fn frees(&self, requirements: &Requirements) -> bool {
        let yields =
            self.priority < requirements.priority || requirements.app.as_ref() == Some(&self.row.app);
        self.is_leaving || self.task.is_stopping() && yields
    }

    fn is_candidate(&self, requirements: &Requirements, means: Means) -> bool {
        let can_go = match (means, self.row.owner()) {
            (Means::Stop, _) => self.may_be_stopped && self.priority < requirements.priority,
            (Means::Wait { .. }, Owner::Run(_)) => self.priority <= requirements.priority,
            // An older one may be a service.
            (Means::Wait { since }, Owner::Framework(_)) => self.task.staged_at > since,
            (Means::Wait { .. }, Owner::App(_)) => false,
        };
        can_go && !self.frees(requirements)
    }

    /// The part of its resources that an app with these requirements accepts.
    fn gain(&self, requirements: &Requirements) -> Resources {
        let (accepted, reserved) = (&requirements.accepted, &self.task.reserved_part);
        let all = if accepted.unreserved { self.task.resources.clone() } else { role::sum(reserved) };
        let foreign = reserved.iter().filter(|(role, _)| !accepted.contains(role));
        foreign.fold(all, |left, (_, part)| left.minus(part))
    }
}

impl<'a> Site<'a> {
    /// Adds its instances to `serving`. `None` if the agent will get no task. One that `is_excluded` only for a moment counts
    /// with what it has free, so that nothing is stopped for an instance that fits there.
    pub(super) fn of(
        state: &'a ClusterState,
        agent: &'a AgentRow,
        is_excluded: bool,
        serving: &mut Serving<'a>,
    ) -> Option<Self> {
        let mut tenants = Vec::new();
        for row in state.live_instances_on(&agent.info.id).filter(|row| !row.has_volumes) {
            let Some(task) = &row.task else { continue };
            if row.is_ready() && state.has_traffic(row) && state.has_routed_ports(row) {
                serving.entry(&row.app).or_default().insert(&row.id);
            }
            let is_given_up = row.goal != Goal::Running && state.begun_rollout(&row.app).is_none();
            tenants.push(Tenant {
                row,
                task,
                priority: state.priority_of(&row.app),
                may_be_stopped: !is_excluded && may_be_stopped(state, row),
                is_leaving: task.is_stopping() && (is_given_up || state.rooms.stopped_for.contains(&row.id)),
            });
        }
        let excess = agent.used.minus(&agent.info.totals);
        let taken = Resources { ports: excess.ports.plus(&agent.held_ports), ..excess };
        let capacity = AgentCapacity::of_any_availability(agent, false, AgentRow::available);
        (agent.can_run_tasks() && !state.drains.contains(&agent.info.id)).then_some(Self {
            capacity,
            tenants,
            taken,
            chosen: Vec::new(),
            is_closed: false,
        })
    }

    /// Positions of tasks without which one more instance fits, none of them needlessly. `None` if there are no such tasks.
    pub(super) fn tasks_in_the_way(
        &self,
        requirements: &Requirements,
        holds: &[Hold],
        means: Means,
        serving: &Serving<'_>,
    ) -> Option<Vec<usize>> {
        if self.is_closed {
            return None;
        }
        let base = self.free_soon(requirements);
        let shortage = |gained: &Resources| {
            let free = Cow::Owned(base.plus(gained).minus(&self.taken));
            shortage(requirements, &unheld(free, holds, requirements.app.as_ref()))
        };
        let tenants = self.tenants.iter().enumerate().filter(|(_, it)| it.is_candidate(requirements, means));
        let mut left: Vec<_> = tenants.map(|(at, tenant)| (at, tenant, tenant.gain(requirements))).collect();
        if shortage(&left.iter().fold(Resources::default(), |sum, (.., gain)| sum.plus(gain))) > 0 {
            return None;
        }
        let (mut chosen, mut gained) = (Vec::<(usize, &Tenant<'_>, Resources)>::new(), Resources::default());
        while shortage(&gained) > 0 {
            let is_last = |tenant: &Tenant<'_>| {
                serving.get(&tenant.row.app).filter(|all| all.contains(&tenant.row.id)).is_some_and(|all| {
                    chosen.iter().filter(|(_, other, _)| all.contains(&other.row.id)).count() + 1 == all.len()
                })
            };
            left.retain(|(_, tenant, _)| means != Means::Stop || !is_last(tenant));
            let (best, _) = left.iter().enumerate().min_by_key(|(_, (_, tenant, gain))| {
                (shortage(&gained.plus(gain)), tenant.priority, Reverse(tenant.task.staged_at))
            })?;
            let next = left.remove(best);
            gained = gained.plus(&next.2);
            chosen.push(next);
        }
        // A later choice may free what an earlier one was needed for.
        chosen.retain(|(.., gain)| {
            let is_needed = shortage(&gained.minus(gain)) > 0;
            if !is_needed {
                gained = gained.minus(gain);
            }
            is_needed
        });
        Some(chosen.into_iter().map(|(at, ..)| at).collect())
    }

    fn free_soon(&self, requirements: &Requirements) -> Resources {
        let free = self.capacity.available_to(&requirements.accepted).into_owned();
        let ending = self.tenants.iter().filter(|tenant| tenant.frees(requirements));
        ending.fold(free, |sum, tenant| sum.plus(&tenant.gain(requirements)))
    }

    pub(super) fn instances_of(&self, app: &AppId) -> usize {
        self.tenants.iter().filter(|tenant| tenant.row.app == *app && !tenant.is_leaving).count()
    }

    /// Orders equally many tasks: the lowest priority first, and then the youngest, which lose the least work.
    pub(super) fn harm(&self, tasks: &[usize]) -> Option<(i32, Reverse<Timestamp>)> {
        let tenants = tasks.iter().filter_map(|at| self.tenants.get(*at));
        tenants.map(|tenant| (tenant.priority, Reverse(tenant.task.staged_at))).max()
    }

    /// Gives the room of `tasks` to one instance.
    pub(super) fn promise(
        &mut self,
        requirements: &Requirements,
        tasks: &[usize],
        means: Means,
        serving: &mut Serving<'a>,
    ) {
        self.is_closed = means != Means::Stop;
        for at in tasks.iter().filter(|_| means == Means::Stop) {
            let Some(tenant) = self.tenants.get_mut(*at) else { continue };
            tenant.is_leaving = true;
            serving.entry(&tenant.row.app).and_modify(|all| _ = all.remove(&tenant.row.id));
            self.chosen.push(*at);
        }
        let free = self.free_soon(requirements).minus(&self.taken);
        let ports = ports::assign(&requirements.ports, &free.ports, &[], &|_| false, 0).unwrap_or_default();
        self.taken = self.taken.plus(&requirements.resources(&ports));
    }

    /// The tasks to stop for the promises to one app. A task that was chosen for a later instance may make room for all.
    pub(super) fn take_chosen(
        &mut self,
        requirements: &Requirements,
        holds: &[Hold],
    ) -> Vec<&'a InstanceRow> {
        let mut stopped = Vec::new();
        for at in std::mem::take(&mut self.chosen) {
            let free = Cow::Owned(self.free_soon(requirements));
            let spare = unheld(free, holds, requirements.app.as_ref()).minus(&self.taken);
            let Some(tenant) = self.tenants.get_mut(at) else { continue };
            tenant.is_leaving = !spare.contains(&tenant.gain(requirements));
            stopped.extend(tenant.is_leaving.then_some(tenant.row));
        }
        stopped
    }

    /// What the tasks of a role use that an instance could wait for.
    pub(super) fn ending_in_role(
        &self,
        state: &ClusterState,
        requirements: &Requirements,
        wait: Means,
        role: &str,
    ) -> Resources {
        let ending = self.tenants.iter().filter(|tenant| tenant.is_candidate(requirements, wait));
        let counted =
            ending.filter(|tenant| role_and_parents(state.role_of(tenant.row)).any(|it| it == role));
        counted.fold(Resources::default(), |sum, tenant| sum.plus(&tenant.task.resources.without_ports()))
    }
}

/// How much an instance lacks in `free`: a million for each resource or port that it lacks completely. 0 if it fits.
fn shortage(requirements: &Requirements, free: &Resources) -> u64 {
    const WHOLE: u64 = 1_000_000;
    let need = requirements.resources(&[]);
    let amounts = ResourceKind::ALL.map(|kind| {
        let (need, lacking) = (need.amount(kind), need.amount(kind).minus(free.amount(kind)));
        lacking.thousandths().saturating_mul(WHOLE).div_ceil(need.thousandths().max(1))
    });
    let fixed = ports::fixed(&requirements.ports).into_iter().filter(|port| !free.ports.contains(*port));
    let ports =
        fixed.count() + ports::needed(&requirements.ports).saturating_sub(free.ports.count() as usize);
    amounts.into_iter().fold(ports as u64 * WHOLE, u64::saturating_add)
}
