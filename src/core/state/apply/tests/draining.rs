//! Draining agents and making them active again.

use super::*;
use crate::state::DrainRow;

fn drain(deadline: Option<i64>) -> Command {
    Command::DrainAgent { agent: AgentId::new("a1"), deadline: deadline.map(Timestamp::from_millis) }
}

fn activate() -> Command {
    Command::ActivateAgent { agent: AgentId::new("a1") }
}

#[test]
fn relocates_instances_until_agent_is_active() {
    let (mut test_cluster, id) = running(&an_app("/web"));
    let started = [AgentChange::Draining { deadline: None }];
    assert_eq!(agent_changes(&test_cluster.record(vec![drain(None)])), started);
    assert!(test_cluster.row(&id).is_relocating());
    assert_eq!(test_cluster.record(vec![drain(None)]).events, [], "a repeat changes nothing");
    test_cluster.record(vec![Command::CancelRelocation { instances: vec![id.clone()] }]);
    assert!(test_cluster.row(&id).is_relocating());
    assert_eq!(agent_changes(&test_cluster.record(vec![activate()])), [AgentChange::Activated]);
    assert!(!test_cluster.row(&id).is_relocating());
    assert_eq!(test_cluster.record(vec![activate()]).events, []);
}

#[test]
fn removes_only_unreachable_agent_without_tasks() {
    let (mut test_cluster, id) = running(&an_app("/web"));
    let agent = AgentId::new("a1");
    let remove = || Command::RemoveAgent { agent: agent.clone() };
    let refusal = |cluster: &mut TestCluster| cluster.record(vec![remove()]).refusal().cloned();
    assert_eq!(refusal(&mut test_cluster), Some(Refusal::AgentReturned(agent.clone())));
    let run = test_cluster.state.agents.get(&agent).unwrap().info.incarnation.run;
    let since = test_cluster.state.now;
    test_cluster
        .record(vec![drain(None), Command::MarkAgentUnreachable { agent: agent.clone(), run, since }]);
    assert_eq!(refusal(&mut test_cluster), Some(Refusal::AgentInUse(agent.clone())));
    let task = test_cluster.row(&id).task.as_ref().unwrap().id.clone();
    let statuses = vec![(task, TaskStatus::new(TaskState::Gone, since, "lost"))];
    let lost = Command::RecordStatuses { agent: agent.clone(), statuses };
    assert_eq!(agent_changes(&test_cluster.record(vec![lost, remove()])), [AgentChange::Removed]);
    assert!(test_cluster.state.agents.is_empty() && test_cluster.state.drains.is_empty());
}

#[test]
fn changes_drain_deadline_and_keeps_start_time() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.record(vec![drain(None)]);
    let since = test_cluster.state.now;
    test_cluster.record(vec![drain(Some(9))]);
    let known = test_cluster.state.drains.get(&AgentId::new("a1")).map(|drain| **drain);
    assert_eq!(
        known,
        Some(DrainRow { since, deadline: Some(Timestamp::from_millis(9)), leaves_image_volumes: false })
    );
}

#[test]
fn keeps_drain_after_agent_registers_again() {
    let (mut test_cluster, id) = running(&an_app("/web"));
    test_cluster.mark_unreachable("a1");
    test_cluster.record(vec![Command::Expunge { instances: vec![id.clone()] }, drain(None)]);
    test_cluster.record(vec![an_agent("a1").run(2).register()]);
    test_cluster.record(vec![Command::RestoreInstances { instances: vec![id.clone()] }]);
    assert!(test_cluster.row(&id).is_relocating() && test_cluster.row(&id).is_counted());
}

#[test]
fn rejects_placement_on_draining_agent() {
    let (mut test_cluster, first, _) = two_pending();
    test_cluster.record(vec![drain(None)]);
    let placement = placement_on_a1(&test_cluster, &first, 1, &[]);
    let applied = launch(&mut test_cluster, vec![placement.clone()]);
    assert!(matches!(applied.refusal(), Some(Refusal::OfferStale { .. })));
    test_cluster.record(vec![activate()]);
    assert_eq!(launch(&mut test_cluster, vec![placement]).refusal(), None);
}

#[test]
fn rejects_drain_of_unknown_agent() {
    let mut test_cluster = TestCluster::default();
    let unknown = Refusal::UnknownAgent(AgentId::new("a1"));
    let applied = test_cluster.record(vec![drain(None), activate()]);
    assert_eq!(applied.refusals, [(0, unknown.clone()), (1, unknown)]);
}
