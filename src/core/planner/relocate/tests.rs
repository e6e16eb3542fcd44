//! Relocations from start to end, and relocations that no agent has capacity for.

use super::*;
use crate::domain::{AgentId, TaskState};
use crate::state::ClusterState;
use crate::state::Command;
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

/// Runs all instances of an app on `a1`, then adds `a2`.
fn on_first_agent(app: &AppBuilder) -> (TestCluster, Vec<InstanceId>) {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.deploy(app);
    test_cluster.settle();
    test_cluster.register("a2");
    let ids = test_cluster.counted_instances(app.id().as_str());
    (test_cluster, ids)
}

fn request_relocation(test_cluster: &mut TestCluster, ids: &[InstanceId]) {
    let instances = ids.iter().map(|id| (id.clone(), "test".to_owned())).collect();
    test_cluster.record(vec![Command::RelocateInstances { instances }]);
}

fn agents_of(test_cluster: &TestCluster, app: &str) -> Vec<AgentId> {
    let rows = test_cluster.counted_instances(app).into_iter();
    rows.filter_map(|id| Some(test_cluster.row(&id).task.as_ref()?.agent.clone())).collect()
}

fn serving(state: &ClusterState) -> usize {
    state.instances.values().filter(|row| state.serves(row)).count()
}

#[test]
fn stops_relocated_instance_after_replacement_serves() {
    let (mut test_cluster, ids) = on_first_agent(&an_app("/web").instances(3));
    request_relocation(&mut test_cluster, &ids[..2]);
    let mut min = 3;
    test_cluster.settle_with(|state| min = min.min(serving(state)));
    assert_eq!(min, 3, "never fewer than desired");
    let mut agents = agents_of(&test_cluster, "/web");
    agents.sort();
    assert_eq!(agents, ["a1", "a2", "a2"].map(AgentId::new));
}

#[test]
fn keeps_instance_running_while_replacement_is_pending() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.deploy(&an_app("/web").instances(2));
    test_cluster.settle();
    let ids = test_cluster.counted_instances("/web");
    request_relocation(&mut test_cluster, &ids);
    test_cluster.settle();
    assert_eq!(serving(&test_cluster.state), 2);
    assert_eq!(test_cluster.state.instances.values().filter(|row| row.is_pending()).count(), 2);
    test_cluster.record(vec![Command::CancelRelocation { instances: ids.clone() }]);
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), ids);
    assert_eq!(test_cluster.state.instances.len(), 2);
}

#[test]
fn replaces_before_stopping_unless_app_forbids_overlap() {
    let check = |minimum: f64, over: f64, expected: (usize, bool)| {
        let (mut test_cluster, ids) = on_first_agent(&an_app("/web").upgrade(minimum, over));
        request_relocation(&mut test_cluster, &ids);
        let (mut min, mut max) = (1, 0);
        test_cluster.settle_with(|state| {
            min = min.min(serving(state));
            max = max.max(state.instances.values().filter(|row| row.is_live()).count());
        });
        let spec = an_app("/web").upgrade(minimum, over).spec();
        assert_eq!((min, starts_replacement_first(&spec)), expected);
        assert_eq!(max, 1 + expected.0);
        assert_eq!(agents_of(&test_cluster, "/web"), [AgentId::new("a2")]);
    };
    check(1.0, 1.0, (1, true));
    check(1.0, 0.0, (1, true));
    check(0.0, 1.0, (1, true));
    check(0.0, 0.0, (0, false));
}

#[test]
fn cancels_relocation_when_task_ends() {
    let (mut test_cluster, ids) = on_first_agent(&an_app("/web").instances(2));
    request_relocation(&mut test_cluster, &ids[..1]);
    test_cluster.plan();
    test_cluster.place();
    test_cluster.report_state(&ids[0], TaskState::Finished);
    assert_eq!(test_cluster.row(&ids[0]).relocation_reason, None);
    test_cluster.advance_time(std::time::Duration::from_secs(3600));
    test_cluster.settle();
    assert_eq!((test_cluster.counted_instances("/web").len(), serving(&test_cluster.state)), (2, 2));
}

#[test]
fn relocates_unique_instances_without_downtime() {
    let app = an_app("/web").instances(2).constraint("hostname", "UNIQUE", None);
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.deploy(&app);
    test_cluster.settle();
    let ids = test_cluster.counted_instances("/web");
    request_relocation(&mut test_cluster, &ids);
    test_cluster.settle();
    // Each instance could only move to the agent of the other one.
    assert_eq!(serving(&test_cluster.state), 2);
    test_cluster.record(vec![an_agent("a3").register()]);
    test_cluster.settle();
    assert_eq!(serving(&test_cluster.state), 2);
    assert!(agents_of(&test_cluster, "/web").contains(&AgentId::new("a3")));
}

#[test]
fn stops_relocating_instances_first_when_scaling_down() {
    let (mut test_cluster, ids) = on_first_agent(&an_app("/web").instances(3));
    request_relocation(&mut test_cluster, &ids[1..2]);
    test_cluster.deploy(&an_app("/web").instances(2));
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), [ids[0].clone(), ids[2].clone()]);
}
