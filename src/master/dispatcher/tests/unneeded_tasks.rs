//! Tasks that run on an agent although the cluster does not need them.

use super::*;
use platformd_core::protocol::OrphanedTask;

#[tokio::test]
async fn stops_tasks_that_have_ended_or_are_unknown() {
    let rig = rig().await;
    let connection = rig.connect(info("boot", 1), Vec::new()).await;
    let mut connection = connection;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    drop(connection);
    rig.place(1);
    let lost = TaskStatus::new(TaskState::Lost, Timestamp::from_millis(9), "");
    let agent = AgentId::new("a1");
    rig.store.record(vec![Command::RecordStatuses { agent, statuses: vec![(task(1), lost)] }]);
    let reported = vec![report(1, TaskState::Running), report(77, TaskState::Running)];
    let mut connection = rig.connect(info("boot", 1), reported).await;
    welcomed(&mut connection).await;
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(1), false), (task(77), false)]);
}

#[tokio::test]
async fn keeps_unknown_tasks_after_restore_from_backup() {
    let rig = rig().await;
    let FromAgent::Register(mut register) = register(info("boot", 1), vec![report(77, TaskState::Running)])
    else {
        unreachable!()
    };
    register.seen = Some(Fence { cluster: ClusterId::new("c"), epoch: 1, term: 1, index: 1_000 });
    let mut connection = Security::off().dial(&rig.address, Purpose::Agent).await.unwrap();
    connection.send(&FromAgent::Register(register)).await.unwrap();
    welcomed(&mut connection).await;
    assert_eq!(names(&assigned(&mut connection).await.0), []);
}

#[tokio::test]
async fn stops_orphaned_tasks_of_lost_agent_once_replaced() {
    let rig = rig().await;
    let (old, new) = (AgentId::new("a1"), AgentId::new("a2"));
    welcomed(&mut rig.connect(info("boot", 1), Vec::new()).await).await;
    rig.place(1);
    let running = || TaskStatus::new(TaskState::Running, Timestamp::from_millis(9), "");
    let run = |n, agent: &AgentId| {
        let statuses = vec![(task(n), running())];
        rig.store.record(vec![Command::RecordStatuses { agent: agent.clone(), statuses }]);
    };
    run(1, &old);
    let mut connection = rig.connect(AgentInfo { id: new.clone(), ..info("boot", 1) }, Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    let orphan = |n, agent: &str| OrphanedTask { task: task(n), agent: AgentId::new(agent) };
    // Task 77 of this cluster is unknown. Task 78 belongs to another cluster.
    let orphans = FromAgent::OrphanedTasks {
        tasks: vec![orphan(1, "a1"), orphan(77, "a1"), orphan(78, "of-another-cluster")],
    };
    connection.send(&orphans).await.unwrap();
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(77), false)]);

    let since = Timestamp::from_millis(9);
    rig.store.record(vec![
        Command::MarkAgentUnreachable { agent: old, run: 1, since },
        Command::Expunge { instances: vec![instance(1)] },
    ]);
    rig.place_on(2, &new);
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(2), true)]);
    connection.send(&orphans).await.unwrap();
    assert_eq!(
        names(&assigned(&mut connection).await.0),
        [(task(77), false)],
        "the replacement does not run yet"
    );
    run(2, &new);
    connection.send(&orphans).await.unwrap();
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(1), false), (task(77), false)]);
}
