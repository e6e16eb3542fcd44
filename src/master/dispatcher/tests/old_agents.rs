use super::*;
use platformd_core::protocol::RoutesApplied;

async fn next_assignments(connection: &mut Connection) -> Vec<(TaskId, bool)> {
    match receive_any(connection).await {
        FromMaster::Assign { tasks, full: false, .. } => names(&tasks),
        other => panic!("not a change of assignments: {other:?}"),
    }
}

#[tokio::test]
async fn tells_an_old_agent_only_which_tasks_to_stop() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    rig.place(1);
    drop(connection);

    let old = AgentInfo { level: Level::V0_3, has_proxy: true, ..info("boot", 2) };
    let mut connection = rig.connect(old, vec![report(1, TaskState::Running)]).await;
    welcomed(&mut connection).await;
    assert_eq!(next_assignments(&mut connection).await, []);
    assert!(rig.state_of(1).is_some_and(|state| !state.is_terminal()));
    let proxies = rig.dispatcher.proxies();
    assert_eq!(proxies.applied_index(&rig.store.snapshot()), u64::MAX, "no upgrade waits for its proxy");

    rig.place(2);
    connection.send(&FromAgent::RoutesApplied(RoutesApplied::default())).await.unwrap();
    connection.send(&FromAgent::Heartbeat { seq: 1, quiet: false }).await.unwrap();
    assert!(matches!(receive_any(&mut connection).await, FromMaster::HeartbeatAck { seq: 1, .. }));
    let instances = vec![instance(1)];
    rig.store.record(vec![Command::SetGoal { instances, goal: Goal::Decommissioned, reason: "x".into() }]);
    assert_eq!(next_assignments(&mut connection).await, [(task(1), false)]);
}
