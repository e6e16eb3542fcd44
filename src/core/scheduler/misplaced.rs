//! The load of agents, and running instances that violate constraints or share one host.

use std::cmp::Reverse;

use super::constraints::{ConstraintSet, counted_task_for};
use super::free_capacity::AgentCapacity;
use super::rank::{self, AvoidedAgents};
use super::requirements::Requirements;
use super::{HeldRoom, IneligibleAgents, feasibility, ports};
use crate::domain::{AppId, AppVersion, Goal, InstanceId, Resources, Strategy, Timestamp};
use crate::state::{AgentRow, ClusterState, InstanceRow};

/// How full an agent is, in millionths: the used share of cpus or of memory, whichever is larger. Above a
/// million if tasks hold more than the agent has.
pub fn load(agent: &AgentRow) -> u64 {
    share(&agent.info.totals, &agent.used)
}

/// [`load`] for any resources.
pub fn share(totals: &Resources, taken: &Resources) -> u64 {
    rank::load_of_used((totals.cpus, totals.mem), (taken.cpus, taken.mem))
}

/// Instances of an app that violate its constraints, newest first, each with a message about the violation. Each
/// instance is checked as if it had been placed last. Without the returned instances all constraints hold.
pub fn misplaced(state: &ClusterState, app: &AppId) -> Vec<(InstanceId, String)> {
    let Some(app_version) = state.current(app).filter(|app_version| !app_version.spec.constraints.is_empty())
    else {
        return Vec::new();
    };
    let mut constraints = ConstraintSet::of(state, app_version);
    let is_counted =
        |row: &&InstanceRow| row.goal == Goal::Running && counted_task_for(row, app_version).is_some();
    let reachable = state
        .app_instances(app)
        .filter(is_counted)
        .filter_map(|row| Some((row, row.task.as_ref().filter(|task| task.unreachable_since.is_none())?)));
    let mut rows: Vec<_> = reachable.collect();
    rows.sort_by_key(|(row, task)| (Reverse(task.staged_at), &row.id));
    let mut found = Vec::new();
    for (row, task) in rows {
        let Some(agent) = state.agents.get(&task.agent) else { continue };
        constraints.remove_instance(&agent.info);
        match constraints.violation(agent) {
            Some(violation) => found.push((row.id.clone(), violation)),
            None => constraints.add_instance(&agent.info),
        }
    }
    found
}

/// The host of all instances of an app, if there are several, and the app should be spread and is at rest. Reads no agent.
pub fn only_host<'a>(state: &'a ClusterState, app: &'a AppId, strategy: Strategy) -> Option<&'a str> {
    let spec = &state.current(app)?.spec;
    let is_directed =
        spec.placement.as_ref().is_some_and(|it| !it.preferences.is_empty() || !it.affinity.is_empty());
    let is_pinned = spec.stays_with_data() || spec.is_on_every_agent();
    if spec.instances < 2 || spec.strategy(strategy) != Strategy::Spread || is_directed || is_pinned {
        return None;
    }
    let mut hosts = state.app_instances(app).filter(|row| row.is_counted()).map(|row| {
        let task = row.task.as_ref().filter(|_| row.is_serving(0) && !row.is_relocating());
        task.map(|task| task.hostname.as_str())
    });
    let host = hosts.next()??;
    let is_shared = hosts.next()? == Some(host) && hosts.all(|other| other == Some(host));
    (is_shared && state.app_deployments(app).next().is_none()).then_some(host)
}

/// Whether an instance of an app fits on another host, on which it has not failed to start. May read all agents.
pub fn fits_on_other_host(
    state: &ClusterState,
    app: &AppId,
    host: &str,
    ineligible_agents: &IneligibleAgents,
    now: Timestamp,
) -> bool {
    let Some(app_version) = state.current(app) else { return false };
    let (requirements, avoided) =
        (Requirements::of(state, app_version), AvoidedAgents::of(state, app_version, now));
    let others = state
        .agents
        .values()
        .filter(|agent| agent.info.hostname != host && avoided.penalty(&agent.info.id, 0) == 0);
    let mut capacities = others.filter_map(|agent| {
        AgentCapacity::of(agent, ineligible_agents.contains_key(&agent.info.id), AgentRow::available)
    });
    capacities.any(|capacity| feasibility::check(&requirements, &capacity).is_ok())
}

/// How many more instances of an app fit on agents that are not draining, up to `max`. May read all agents.
pub fn count_fitting(state: &ClusterState, app_version: &AppVersion, max: usize, now: Timestamp) -> usize {
    let (mut requirements, held) = (Requirements::of(state, app_version), HeldRoom::of(state, now));
    let mut count = 0;
    for agent in state.agents.values() {
        let is_draining = state.drains.contains(&agent.info.id);
        let Some(mut capacity) = AgentCapacity::of(agent, is_draining, AgentRow::available) else { continue };
        capacity.hide(&held, &requirements);
        while count < max && feasibility::check(&requirements, &capacity).is_ok() {
            let free = capacity.available_to(&requirements.accepted);
            let ports =
                ports::assign(&requirements.ports, &free.ports, &[], &|_| false, 0).unwrap_or_default();
            capacity.take_accepted(&requirements.resources(&ports), &requirements.accepted);
            requirements.add_instance(agent);
            count += 1;
        }
        if count == max {
            break;
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{TestCluster, an_agent, an_app};

    /// Runs instances on one agent per entry of `racks`, and compares the number of misplaced instances on
    /// each.
    #[track_caller]
    fn check(constraint: (&str, &str, Option<&str>), racks: &[(&str, usize)], expected: &[usize]) {
        let total: usize = racks.iter().map(|(_, count)| count).sum();
        let app = an_app("/web").instances(u32::try_from(total).unwrap()).constraint(
            constraint.0,
            constraint.1,
            constraint.2,
        );
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&app);
        for (at, (rack, count)) in racks.iter().enumerate() {
            let id = format!("a{at}");
            test_cluster.record(vec![an_agent(&id).attribute("rack", rack).register()]);
            let made = test_cluster.create("/web", *count);
            test_cluster.place_on(&id, &made);
        }
        let found = misplaced(&test_cluster.state, &app.id());
        let on = |at: usize| {
            let agent = format!("a{at}");
            found
                .iter()
                .filter(|(id, _)| test_cluster.row(id).task.as_ref().unwrap().agent.as_str() == agent)
                .count()
        };
        assert_eq!((0..racks.len()).map(on).collect::<Vec<_>>(), expected, "{found:?}");
    }

    #[test]
    fn finds_minimal_set_of_constraint_violations() {
        check(("hostname", "UNIQUE", None), &[("r1", 2), ("r2", 1)], &[1, 0]);
        check(("hostname", "MAX_PER", Some("2")), &[("r1", 5), ("r2", 1)], &[3, 0]);
        check(("rack", "GROUP_BY", Some("2")), &[("r1", 3), ("r2", 1)], &[1, 0]);
        check(("rack", "GROUP_BY", None), &[("r1", 4), ("r2", 1)], &[2, 0]);
        check(("rack", "GROUP_BY", None), &[("r1", 2), ("r2", 1)], &[0, 0]);
        check(("rack", "LIKE", Some("r1")), &[("r1", 2), ("r2", 2)], &[0, 2]);
        check(("rack", "CLUSTER", None), &[("r1", 2), ("r2", 1)], &[0, 1]);
        check(("rack", "IS", Some("r2")), &[("r1", 1), ("r2", 1)], &[1, 0]);
    }

    #[test]
    fn finds_no_violations_without_constraints() {
        let mut test_cluster = TestCluster::with_agents(1);
        test_cluster.deploy(&an_app("/web").instances(3));
        test_cluster.settle();
        assert_eq!(misplaced(&test_cluster.state, &AppId::parse("/web").unwrap()), []);
    }
}
