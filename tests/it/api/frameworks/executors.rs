//! Custom executors, as the masters see them.

use platformd::domain::{ExecutorUpdate, Exit};
use platformd::mesos::{self, Encoding};

use super::*;

fn in_executor(id: &str, command: &str) -> Value {
    let executor = json!({"executor_id": {"value": "e"}, "command": {"value": command}, "resources": [scalar("cpus", 0.5)]});
    merged(task(id, 1.0), json!({"command": null, "executor": executor}))
}

#[tokio::test(start_paused = true)]
async fn counts_an_executor_once_and_passes_on_its_updates_and_messages() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    framework
        .launch(&framework.offer(), &[in_executor("a", "x"), in_executor("b", "x"), in_executor("c", "y")])
        .await;
    assert!(text(&framework.update()["message"]).starts_with("ExecutorInfo is not compatible"));
    let offer = framework.offer();
    assert_eq!((cpus(&offer), &offer["executor_ids"]), (1_500, &json!([{"value": "e"}])));
    let (a, b) = (cluster.task("f", "a"), cluster.task("f", "b"));
    assert!(a.executor == b.executor && a.executor.as_ref().unwrap() < &a.instance);

    // The agent repeats updates until the leader has acknowledged them.
    cluster.report(&a, TaskState::Starting).await;
    for (number, data) in [(1, "one"), (2, "two"), (1, "one"), (2, "two")] {
        let sent = mesos::TaskStatus { data: Some(data.into()), ..mesos::TaskStatus::default() };
        let status = FileContent::new(&Encoding::Protobuf.encode(&sent));
        let executor_update = Some(Box::new(ExecutorUpdate { number, status }));
        cluster
            .report_status(
                &a,
                TaskStatus {
                    executor_update,
                    ..TaskStatus::new(TaskState::Running, cluster.leader.now(), "")
                },
            )
            .await;
    }
    for data in ["b25l", "dHdv"] {
        let update = framework.update();
        assert_eq!((text(&update["data"]), text(&update["executor_id"]["value"])), (data, "e"));
        framework.acknowledge(&update).await;
    }
    assert_eq!(framework.updates(), NOTHING);

    let names = json!({"agent_id": {"value": "h1"}, "executor_id": {"value": "e"}});
    let message = merged(names.clone(), json!({"data": "aGk="}));
    framework.call("MESSAGE", message.clone()).await;
    assert_eq!(framework.take("MESSAGE"), [message]);
    assert_eq!(cluster.api.get("/v1/frameworks/f").await.json()["executors"][0]["id"], "e");

    framework.call("SHUTDOWN", names.clone()).await;
    framework.launch(&offer, &[in_executor("d", "x")]).await;
    cluster.report(&b, TaskState::Failed).await;
    assert_eq!(
        framework.read_updates().await,
        ["d LOST EXECUTOR_TERMINATED", "b FAILED EXECUTOR_TERMINATED"]
    );
    let exit = Some(Exit { code: Some(3), ..Exit::default() });
    let status = TaskStatus { exit, ..TaskStatus::new(TaskState::Killed, cluster.leader.now(), "") };
    let statuses = vec![(TaskId::of(a.executor.as_ref().unwrap(), 1), status)];
    cluster.api.record(Command::RecordStatuses { agent: a.agent.clone(), statuses });
    cluster.wait(1).await;
    assert_eq!(framework.take("FAILURE"), [merged(names, json!({"status": 768}))]);
}
