//! Drains from start to end.

use std::time::Duration;

use super::*;
use crate::domain::{AgentId, InstanceId, TaskState};
use crate::state::Command;
use crate::testkit::{AppBuilder, TestCluster, an_app};

const HOUR: Duration = Duration::from_secs(3600);

/// Runs all instances of `app` on `a1`, then adds an empty agent `a2`.
fn on_a1(app: &AppBuilder) -> (TestCluster, Vec<InstanceId>) {
    let mut cluster = TestCluster::with_agents(1);
    cluster.deploy(app);
    cluster.settle();
    cluster.register("a2");
    let ids = cluster.counted_instances("/web");
    (cluster, ids)
}

fn drain(cluster: &mut TestCluster, deadline: Option<Timestamp>) {
    cluster.record(vec![Command::DrainAgent { agent: AgentId::new("a1"), deadline }]);
}

fn running(state: &ClusterState) -> usize {
    state.instances.values().filter(|row| row.is_serving(0)).count()
}

fn is_drained(cluster: &TestCluster) -> bool {
    cluster.state.is_drained(&AgentId::new("a1"))
}

#[test]
fn empties_agent_without_losing_capacity() {
    for (minimum, over, floor) in [(1.0, 1.0, 4), (1.0, 0.0, 4), (0.5, 0.0, 2), (0.5, 0.25, 4)] {
        let (mut cluster, _) = on_a1(&an_app("/web").instances(4).upgrade(minimum, over));
        drain(&mut cluster, None);
        let mut min = 4;
        cluster.settle_with(|state| min = min.min(running(state)));
        assert!(is_drained(&cluster));
        assert_eq!((min, running(&cluster.state)), (floor, 4), "{minimum} {over}");
    }
}

#[test]
fn moves_instances_of_app_under_deployment() {
    let (mut cluster, _) = on_a1(&an_app("/web").instances(4));
    cluster.deploy(&an_app("/web").instances(4).cmd("new"));
    cluster.plan();
    cluster.place();
    drain(&mut cluster, None);
    let mut min = 4;
    cluster.settle_with(|state| min = min.min(running(state)));
    assert!(is_drained(&cluster) && cluster.state.deployments.is_empty());
    assert_eq!((min, running(&cluster.state)), (4, 4));
}

#[test]
fn restarts_failed_instance_of_draining_agent_elsewhere() {
    let (mut cluster, ids) = on_a1(&an_app("/web"));
    drain(&mut cluster, None);
    cluster.report_state(&ids[0], TaskState::Failed);
    cluster.advance_time(HOUR);
    cluster.settle();
    assert!(is_drained(&cluster));
    assert_eq!(running(&cluster.state), 1);
}

#[test]
fn unreachable_agent_is_drained_once_its_instances_are_replaced() {
    let (mut cluster, _) = on_a1(&an_app("/web").instances(2));
    cluster.mark_unreachable("a1");
    cluster.advance_time(HOUR);
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web").len(), 2);
    drain(&mut cluster, None);
    assert!(is_drained(&cluster));
    cluster.register("a1");
    assert!(!is_drained(&cluster), "the replaced tasks still run");
    cluster.settle();
    assert!(is_drained(&cluster));
}

#[test]
fn keeps_remaining_instances_after_activation() {
    let (mut cluster, ids) = on_a1(&an_app("/web").instances(3));
    drain(&mut cluster, None);
    cluster.plan();
    cluster.place();
    cluster.record(vec![Command::ActivateAgent { agent: AgentId::new("a1") }]);
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), ids);
}

#[test]
fn stops_remaining_tasks_at_deadline() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.deploy(&an_app("/web").instances(2));
    cluster.settle();
    let deadline = cluster.now().plus(HOUR);
    drain(&mut cluster, Some(deadline));
    cluster.settle();
    assert_eq!(running(&cluster.state), 2, "no other agent has capacity");
    assert_eq!(overdue_tasks(&cluster.state, cluster.now()), (Vec::new(), Some(deadline)));
    cluster.advance_time(HOUR);
    cluster.settle();
    assert!(is_drained(&cluster));
    assert_eq!(cluster.state.instances.values().filter(|row| row.is_pending()).count(), 2);
    cluster.register("a2");
    cluster.settle();
    assert_eq!(running(&cluster.state), 2);
}
