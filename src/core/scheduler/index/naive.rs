//! Reference implementation for tests: checks every agent for every instance.

use std::cmp::Reverse;

use crate::domain::{AgentId, AppVersion, TaskId, Timestamp};
use crate::scheduler::cycle::{CycleReport, PLACEMENTS_MAX, group_by_agent};
use crate::scheduler::free_capacity::{AgentCapacity, FreeCapacity};
use crate::scheduler::requirements::Requirements;
use crate::scheduler::scorer::Scorer;
use crate::scheduler::{HeldRoom, SchedulingView, feasibility, pending, ports, rank};
use crate::state::{InstanceRow, Placement};

pub(super) fn naive_cycle(view: &SchedulingView<'_>, now: Timestamp) -> CycleReport {
    let (mut free_capacity, mut report) = (FreeCapacity::of(view), CycleReport::default());
    let (queue, mut held) = (pending(view.state, now), HeldRoom::of(view.state, now));
    for queued in &queue {
        if report.placements.len() >= PLACEMENTS_MAX {
            report.check_at(now);
            break;
        }
        if let Some(until) = queued.backing_off_until {
            report.check_at(until);
            report.add_pending(queued.app, queued.instances.len()).backing_off_until = Some(until);
            continue;
        }
        let (mut left, before) = (queued.instances.len(), report.placements.len());
        for instance in &queued.instances {
            if report.placements.len() >= PLACEMENTS_MAX {
                report.check_at(now);
                break;
            }
            let Some(placement) =
                place_one(view, &free_capacity, &held, queued.app_version, instance, &report.placements, now)
            else {
                report.blocked.push((queued.app.clone(), queued.version));
                break;
            };
            free_capacity.take(&placement);
            if let Some(holds) = held.by_agent.get_mut(&placement.agent)
                && let Some(at) = holds.iter().position(|hold| hold.app == *queued.app)
            {
                holds.remove(at);
            }
            report.placements.push(placement);
            left -= 1;
        }
        let spec = &queued.app_version.spec;
        if spec.constraints.is_empty() && Requirements::of(view.state, queued.app_version).ports.is_empty() {
            group_by_agent(&mut report.placements[before..]);
        }
        if left > 0 {
            report.add_pending(queued.app, left);
        }
    }
    if let Some(at) = held.ends_at.filter(|_| !report.blocked.is_empty()) {
        report.check_at(at);
    }
    let all: usize = queue.iter().map(|queued| queued.instances.len()).sum();
    report.left = all - report.placements.len();
    report
}

fn place_one<'a>(
    view: &SchedulingView<'_>,
    free_capacity: &FreeCapacity<'a>,
    held: &HeldRoom,
    app_version: &AppVersion,
    instance: &InstanceRow,
    placements: &[Placement],
    now: Timestamp,
) -> Option<Placement> {
    let state = view.state;
    let mut requirements = Requirements::of(state, app_version);
    requirements.add_placements(state, app_version, placements);
    let instances_on = |agent: &AgentId, is_counted: &dyn Fn(&InstanceRow) -> bool| {
        let rows = state.app_instances(&app_version.app).filter(|row| is_counted(row));
        let tasks = rows.filter_map(|row| row.task.as_ref());
        let recorded = tasks.filter(|task| task.is_live() && task.agent == *agent).count();
        let is_own = |placed: &&Placement| {
            let row = state.instances.get(&placed.instance).unwrap();
            placed.agent == *agent && row.app == app_version.app && is_counted(row)
        };
        u32::try_from(recorded + placements.iter().filter(is_own).count()).unwrap()
    };
    let avoided = rank::AvoidedAgents::of(state, app_version, now);
    let unheld = |capacity: &AgentCapacity<'a>| {
        let mut capacity = capacity.clone();
        capacity.hide(held, &requirements);
        capacity
    };
    let eligible = free_capacity
        .agents
        .iter()
        .filter(|capacity| feasibility::check(&requirements, &unheld(capacity)).is_ok());
    let mut scorer = Scorer::in_state(state, app_version, view.strategy, placements, None);
    let best = eligible.min_by_key(|capacity| {
        let info = &capacity.agent.info;
        let tie_breaker = rank::tie_breaker(&info.id);
        let load = rank::load_of_available(
            (info.totals.cpus, info.totals.mem),
            (capacity.available.cpus, capacity.available.mem),
        );
        let instances = instances_on(&info.id, &|row| rank::is_ranked(state, app_version, row));
        let penalty = avoided.penalty(&info.id, instances);
        if let Some(scorer) = &mut scorer {
            let score_key = scorer.score_key_of(capacity.agent);
            let points = scorer.agent_points(&score_key, load, instances) + scorer.spread_points(&score_key);
            return ([penalty, 0, 0], Reverse(points), Reverse(u32::from(tie_breaker)), &info.id);
        }
        let counts = [penalty, instances, instances_on(&info.id, &|_| true)];
        (counts, Reverse(0), Reverse(rank::spread_score(load, tie_breaker)), &info.id)
    })?;
    let attempt = instance.task.as_ref().map_or(0, |task| task.attempt) + 1;
    let seed = ports::seed_of(&TaskId::of(&instance.id, attempt));
    let free = unheld(best).available_to(&requirements.accepted).into_owned();
    let specs = state.apps.iter().filter_map(|(app, _)| state.current(app));
    let named: Vec<u16> = specs.flat_map(|it| ports::fixed(&it.spec.port_demands())).collect();
    let ports = ports::assign(
        &requirements.ports,
        &free.ports,
        &best.agent.freed_ports,
        &|port| named.contains(&port),
        seed,
    )
    .unwrap();
    let resources = requirements.resources(&ports);
    let reserved_part = best
        .pools
        .as_ref()
        .map(|pools| pools.split_reserved(&resources, &requirements.accepted))
        .unwrap_or_default();
    let agent = best.agent.info.id.clone();
    Some(Placement { instance: instance.id.clone(), attempt, agent, ports, resources, reserved_part })
}
