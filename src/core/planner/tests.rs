//! Planned stops of instances that get requests from traffic proxies.

use std::time::Duration;

use proptest::prelude::*;

use super::capacity::Bounds;
use super::*;
use crate::domain::{AgentId, AppId, InstanceId, TaskId, TaskState, TaskStatus};
use crate::endpoints::RoutingTable;
use crate::state::{ClusterState, Command, TaskRow};
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

mod completion;
mod residency;

const AGENTS: [&str; 3] = ["a1", "a2", "a3"];

fn web(instances: u32) -> AppBuilder {
    an_app("/web").instances(instances).service_ports(&[10_000])
}

/// Agents with traffic proxies.
fn with_proxies() -> TestCluster {
    let mut cluster = TestCluster::default();
    cluster.record(AGENTS.map(|agent| an_agent(agent).with_proxy().register()).to_vec());
    cluster
}

/// Returns the planner's commands without recording them.
fn decide(cluster: &mut TestCluster) -> Vec<Command> {
    let state = cluster.state.clone();
    let now = cluster.now();
    let mut new_id = |app: &AppId| cluster.new_id(app);
    let rows = state.deployments.values();
    let mut intents: Vec<Intent> =
        rows.flat_map(|row| advance(&state, row, now, &mut new_id).intents).collect();
    intents.extend(reconcile(&state, now, &mut new_id).intents);
    intents.into_iter().map(Command::from).collect()
}

fn draining(state: &ClusterState) -> Vec<(TaskId, u64)> {
    let tasks = state.instances.values().filter_map(|row| row.task.as_ref()).filter(|task| task.is_live());
    tasks.filter_map(|task| Some((task.id.clone(), task.drain.as_ref()?.index))).collect()
}

fn stopped(state: &ClusterState) -> usize {
    let tasks = state.instances.values().filter_map(|row| row.task.as_ref());
    tasks.filter(|task| task.is_live() && task.stop.is_some()).count()
}

/// Instances in the routing table.
fn routed(cluster: &TestCluster) -> Vec<InstanceId> {
    let table = RoutingTable::of(&cluster.state);
    let endpoints = table.services().flat_map(|routes| &routes.endpoints);
    endpoints.map(|endpoint| endpoint.task.parts().unwrap().0).collect()
}

#[test]
fn drains_surplus_instances_before_they_stop() {
    let mut cluster = with_proxies();
    cluster.put(&web(3));
    cluster.settle();
    assert_eq!(routed(&cluster).len(), 3);
    cluster.put(&web(1));
    let commands = decide(&mut cluster);
    cluster.record(commands);
    let drains = draining(&cluster.state);
    assert_eq!((drains.len(), stopped(&cluster.state), routed(&cluster).len()), (2, 0, 1));
    assert!(drains.iter().all(|(_, index)| *index == cluster.state.index));
    let outdated = drains.iter().map(|(task, index)| (task.clone(), index - 1)).collect();
    cluster.record(vec![Command::StopDrained { tasks: outdated }]);
    assert_eq!(stopped(&cluster.state), 0, "another drain was meant");
    cluster.record(vec![Command::StopDrained { tasks: drains }]);
    assert_eq!((draining(&cluster.state).len(), stopped(&cluster.state)), (0, 2));
}

#[test]
fn returns_draining_instances_to_service_when_scaled_up() {
    let mut cluster = with_proxies();
    cluster.put(&web(3));
    cluster.settle();
    let all = cluster.counted_instances("/web");
    for deployed in [false, true] {
        cluster.put(&web(1));
        let commands = decide(&mut cluster);
        cluster.record(commands);
        let drains = draining(&cluster.state);
        assert_eq!(drains.len(), 2);
        if deployed {
            drop(cluster.deploy(&web(3)));
        } else {
            cluster.put(&web(3));
        }
        let commands = decide(&mut cluster);
        cluster.record(commands);
        assert_eq!((cluster.counted_instances("/web"), routed(&cluster)), (all.clone(), all.clone()));
        cluster.record(vec![Command::StopDrained { tasks: drains }]);
        assert_eq!(stopped(&cluster.state), 0, "too late");
    }
}

#[test]
fn finishes_relocation_when_the_last_proxy_disappears() {
    let mut cluster = TestCluster::with_agents(2);
    // Agent a3 is drained, so removing its proxy changes no instance.
    let drain = Command::DrainAgent { agent: AgentId::new("a3"), deadline: None };
    cluster.record(vec![an_agent("a3").with_proxy().register(), drain]);
    cluster.put(&web(1));
    cluster.settle();
    let old = cluster.counted_instances("/web").remove(0);
    let agent = cluster.row(&old).task.as_ref().unwrap().agent.clone();
    cluster.record(vec![Command::DrainAgent { agent, deadline: None }]);
    cluster.plan();
    cluster.place();
    let new = cluster.counted_instances("/web").into_iter().find(|id| *id != old).unwrap();
    let task = cluster.row(&new).task.clone().unwrap();
    let running = TaskStatus::new(TaskState::Running, cluster.now(), "");
    cluster.record(vec![Command::RecordStatuses { agent: task.agent, statuses: vec![(task.id, running)] }]);
    assert_eq!(cluster.plan(), 0, "the replacement is not ready for requests");
    cluster.record(vec![an_agent("a3").register()]);
    assert_eq!((cluster.plan(), cluster.counted_instances("/web")), (1, vec![new]));
}

#[test]
fn replaces_killed_instances_instead_of_returning_them() {
    let mut cluster = with_proxies();
    cluster.put(&web(1));
    cluster.settle();
    let killed = cluster.counted_instances("/web");
    let goal = crate::domain::Goal::Decommissioned;
    cluster.record(vec![Command::SetGoal { instances: killed.clone(), goal, reason: "killed".into() }]);
    let commands = decide(&mut cluster);
    cluster.record(commands);
    assert_eq!(draining(&cluster.state).len(), 1);
    assert!(cluster.counted_instances("/web").len() == 1 && cluster.counted_instances("/web") != killed);
}

#[test]
fn stops_at_once_without_proxies_or_requests() {
    let stops_at_once = |mut cluster: TestCluster, app: AppBuilder| {
        cluster.put(&app);
        cluster.settle();
        cluster.put(&app.clone().instances(0));
        let commands = decide(&mut cluster);
        cluster.record(commands);
        (draining(&cluster.state).len(), stopped(&cluster.state)) == (0, 1)
    };
    assert!(!stops_at_once(with_proxies(), web(1)));
    assert!(stops_at_once(TestCluster::with_agents(1), web(1)));
    assert!(stops_at_once(with_proxies(), an_app("/web")), "no service port");
    let mut unreachable = with_proxies();
    AGENTS.iter().for_each(|agent| unreachable.mark_unreachable(agent));
    unreachable.register("a4");
    assert!(stops_at_once(unreachable, web(1)), "the only proxies are unreachable");
}

#[test]
fn upgrade_waits_until_new_instances_are_ready() {
    let mut cluster = with_proxies();
    cluster.put(&web(1));
    cluster.settle();
    cluster.deploy(&web(1).cmd("new"));
    let old = cluster.counted_instances("/web");
    let commands = decide(&mut cluster);
    cluster.record(commands);
    cluster.place();
    let new = cluster.counted_instances("/web").into_iter().find(|id| !old.contains(id)).unwrap();
    report(&mut cluster, &new, false);
    assert_eq!((decide(&mut cluster), routed(&cluster)), (vec![], old.clone()));
    report(&mut cluster, &new, true);
    for drains in [0, 1] {
        let commands = decide(&mut cluster);
        cluster.record(commands);
        assert_eq!((draining(&cluster.state).len(), routed(&cluster)), (drains, vec![new.clone()]));
    }
}

#[test]
fn upgrade_does_not_wait_for_apps_that_never_listen() {
    let mut cluster = with_proxies();
    cluster.put(&web(1));
    let id = cluster.stage_one("/web");
    report(&mut cluster, &id, false);
    cluster.deploy(&web(1).cmd("new"));
    let commands = decide(&mut cluster);
    cluster.record(commands);
    cluster.place();
    let new = cluster.counted_instances("/web").into_iter().find(|other| *other != id).unwrap();
    report(&mut cluster, &new, false);
    assert_eq!(decide(&mut cluster), [], "it may crash soon");
    cluster.advance_time(crate::domain::MIN_READY);
    for stops in [0, 1] {
        let commands = decide(&mut cluster);
        cluster.record(commands);
        assert_eq!((draining(&cluster.state).len(), stopped(&cluster.state)), (0, stops));
    }
}

/// Reports a task as running.
fn report(cluster: &mut TestCluster, id: &InstanceId, ready: bool) {
    let Some(task) = cluster.row(id).task.clone() else { return };
    let status = TaskStatus { ready, ..TaskStatus::new(TaskState::Running, cluster.now(), "") };
    cluster.record(vec![Command::RecordStatuses { agent: task.agent, statuses: vec![(task.id, status)] }]);
}

/// Number of serving instances of `/web`, and the required minimum.
fn capacity(state: &ClusterState) -> (u32, u32) {
    let app = AppId::parse("/web").unwrap();
    let serves = state.counts_as_capacity(&app);
    let serving = state.app_instances(&app).filter(|row| serves(row)).count();
    let min = state
        .current(&app)
        .map_or(0, |current| Bounds::of(current.spec.instances, 0, &current.spec.upgrade).min_healthy);
    (u32::try_from(serving).unwrap(), min)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Decisions are recorded late, in the middle of failures and other deployments.
    #[test]
    fn planned_stops_keep_minimum_capacity_and_order(steps in proptest::collection::vec((0u8..16, any::<u8>()), 1..80)) {
        let mut cluster = with_proxies();
        cluster.put(&web(3));
        cluster.settle();
        let mut late: Vec<Command> = Vec::new();
        for (action, number) in steps {
            let ids: Vec<InstanceId> = cluster.state.instances.iter().map(|(id, _)| id.clone()).collect();
            let picked = ids.get(usize::from(number) % ids.len().max(1)).cloned();
            let picked = picked.filter(|id| cluster.row(id).is_live());
            let agent = AgentId::new(AGENTS[usize::from(number % 3)]);
            let before = capacity(&cluster.state).0;
            let mut is_planned = false;
            match (action, picked) {
                (0, _) => {
                    let app = web(u32::from(number % 5)).cmd(&format!("{}", number / 5 % 2));
                    cluster.deploy(&app.upgrade(f64::from(number / 10 % 3) / 2.0, f64::from(number / 30 % 2)));
                }
                (1, _) => late = decide(&mut cluster),
                (2..=6, _) => {
                    let commands = if action == 2 { std::mem::take(&mut late) } else { decide(&mut cluster) };
                    is_planned = !commands.is_empty();
                    if is_planned {
                        cluster.record(commands);
                    }
                }
                (7, _) => {
                    let tasks = draining(&cluster.state);
                    is_planned = true;
                    cluster.record(vec![Command::StopDrained { tasks }]);
                }
                (8 | 9, _) => {
                    cluster.advance_time(Duration::from_secs(3_600)); // Ends the backoff.
                    cluster.place();
                }
                (10 | 11, Some(id)) => report(&mut cluster, &id, number < 200),
                (12, Some(id)) => {
                    let is_stopped = cluster.row(&id).task.as_ref().is_some_and(|task| task.stop.is_some());
                    if is_stopped || number > 200 {
                        cluster.report_state(&id, if is_stopped { TaskState::Killed } else { TaskState::Failed });
                    }
                }
                (13, _) => drop(cluster.record(vec![Command::DrainAgent { agent, deadline: None }])),
                (14, _) => drop(cluster.record(vec![Command::ActivateAgent { agent }])),
                (15, _) if number > 200 => cluster.mark_unreachable(agent.as_str()),
                (15, _) => drop(cluster.record(vec![an_agent(agent.as_str()).with_proxy().register()])),
                _ => {}
            }
            let (serving, min) = capacity(&cluster.state);
            prop_assert!(!is_planned || serving >= min.min(before), "{before} served, {serving} left, minimum {min}");
            for id in routed(&cluster) {
                let task = cluster.row(&id).task.as_ref().unwrap();
                prop_assert!(task.is_live() && !task.is_stopping(), "{task:?}");
            }
        }
        for agent in AGENTS {
            cluster.record(vec![
                an_agent(agent).with_proxy().register(),
                Command::ActivateAgent { agent: AgentId::new(agent) },
            ]);
        }
        let is_running = |task: &TaskRow| task.status.state == TaskState::Running;
        let rows = cluster.state.instances.values().filter(|row| row.task.as_ref().is_some_and(is_running));
        let running: Vec<InstanceId> = rows.map(|row| row.id.clone()).collect();
        running.iter().for_each(|id| report(&mut cluster, id, true));
        // Each launch restarts the backoff, and at most four instances wait for it.
        for _ in 0..4 {
            cluster.advance_time(Duration::from_secs(3_600));
            cluster.settle();
        }
        let wanted = cluster.state.current(&AppId::parse("/web").unwrap()).unwrap().spec.instances;
        prop_assert_eq!(capacity(&cluster.state).0, wanted);
    }
}
