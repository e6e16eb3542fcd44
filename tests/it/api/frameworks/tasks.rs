//! What a task becomes, and what its framework is told about it.

use platformd::domain::{Exit, HealthResult, Network};
use platformd::state::frameworks::{LaunchFrameworkTasks, NewTask};

use super::*;

fn ports(begin: u32, end: u32) -> Value {
    json!({"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": begin, "end": end}]}})
}

#[tokio::test(start_paused = true)]
async fn turns_a_task_into_what_an_app_would_run() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let docker = json!({"image": "web:1", "network": "BRIDGE", "port_mappings": [{"host_port": 31_001, "container_port": 80}]});
    let container = json!({
        "resources": [scalar("cpus", 1.0), ports(31_000, 31_001)],
        "container": {"type": "DOCKER", "docker": docker},
        "command": {"shell": false, "value": "serve", "arguments": ["it's"]},
        "health_check": {"type": "HTTP", "http": {"port": 80}},
    });
    let command = json!({"command": {
        "shell": false, "value": "/bin/echo", "arguments": ["echo", "hi"], "user": "ann",
        "uris": [{"value": "http://files/a.tgz"}], "environment": {"variables": [{"name": "A", "value": "1"}]},
    }});
    framework
        .launch(&framework.offer(), &[merged(task("c", 1.0), container), merged(task("p", 1.0), command)])
        .await;
    assert_eq!(framework.updates(), NOTHING);
    let definition = cluster.task("f", "c").definition;
    let spec = &definition.version.spec;
    assert_eq!(
        (spec.image(), &spec.networks, spec.cmd.as_deref(), spec.args.join(" ")),
        (Some("web:1"), &vec![Network::Bridge], None, "serve it's".to_owned())
    );
    assert_eq!((&definition.ports, spec.health_checks[0].port), (&vec![31_001, 31_000], Some(80)));
    let spec = cluster.task("f", "p").definition.version.spec.clone();
    assert_eq!(
        (spec.args, spec.user.as_deref(), spec.env["A"].as_str()),
        (vec!["/bin/echo".into(), "hi".into()], Some("ann"), "1")
    );
    assert!(spec.fetch[0].extract);
    // Checks that these definitions survive a snapshot.
    cluster.wait(0).await;

    assert_eq!(cluster.api.get("/v2/tasks").await.json()["tasks"], json!([]));
    assert_eq!(cluster.api.get("/v1/instances").await.json()["apps"], json!(["/Framework-f-1"]));
    let shown = cluster.api.get("/v1/frameworks/f").await.expect_status(200).json();
    assert_eq!(
        (&shown["framework"]["activeTasks"], &shown["framework"]["used"]["cpus"]),
        (&json!(2), &json!(2.0))
    );
    assert_eq!((text(&shown["tasks"][0]["id"]), text(&shown["tasks"][0]["state"])), ("c", "TASK_STAGING"));
}

#[tokio::test(start_paused = true)]
async fn refuses_each_invalid_task_alone() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let executor = json!({"executor_id": {"value": "e"}, "command": {"value": "x"}});
    let bridged = json!({"image": "x", "network": "BRIDGE", "port_mappings": [{"host_port": 22, "container_port": 22}]});
    let cases = [
        (json!({"task_id": {"value": "a/b"}}), "contains invalid characters"),
        (json!({"agent_id": {"value": "h2"}}), "Task uses invalid agent h2 while agent h1 is expected"),
        (json!({"kill_policy": {"grace_period": {"nanoseconds": -1}}}), "must be non-negative"),
        (json!({"health_check": {"type": "TCP"}}), "Expecting 'tcp' to be set"),
        (json!({"resources": []}), "Task uses no resources"),
        (json!({"resources": [scalar("cpus", -1.0)]}), "not negative"),
        (json!({"resources": [scalar("apples", 1.0)]}), "'apples' is not offered"),
        (json!({"resources": [ports(1, 70_000)]}), "invalid range"),
        (json!({"resources": [merged(scalar("cpus", 1.0), json!({"role": "db"}))]}), "of role 'db'"),
        (json!({"limits": {"cpus": {"value": 0.05}}}), "greater than or equal to the cpus request"),
        (json!({"executor": executor}), "but not both"),
        (json!({"command": {"value": "a\0b"}}), "NUL"),
        (json!({"command": {"value": "x", "uris": [{"value": "hdfs://a/b"}]}}), "/fetch(0)"),
        (json!({"container": {"type": "DOCKER", "docker": bridged}}), "Port [22] not included in resources"),
        (json!({"check": {"type": "TCP"}}), "'check' is not supported"),
        (json!({"data": "AAAA".repeat(22_000)}), "at most 65536 are allowed"),
        (
            json!({"resources": [scalar("cpus", 4.0)]}),
            "cpus:4 required by task and its executor is more than available cpus:3;",
        ),
        (json!({"resources": [ports(80, 80)]}), "is more than available"),
    ];
    let invalid =
        cases.iter().enumerate().map(|(at, (fields, _))| merged(task(&at.to_string(), 0.1), fields.clone()));
    framework
        .launch(&framework.offer(), &[task("valid", 1.0)].into_iter().chain(invalid).collect::<Vec<_>>())
        .await;
    let updates = framework.updates();
    assert_eq!((updates.len(), cluster.api.state().instances.len()), (cases.len(), 1));
    for (update, (_, part)) in updates.iter().zip(cases) {
        assert!(text(&update["message"]).contains(part), "{part}: {update}");
        let kind =
            (text(&update["state"]), text(&update["reason"]), text(&update["source"]), &update["uuid"]);
        assert_eq!(kind, ("TASK_ERROR", "REASON_TASK_INVALID", "SOURCE_MASTER", &Value::Null));
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_of_one_launch_share_only_equal_definitions() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let commands = ["a", "a", "\0", "\0", "a", "b"];
    let with_command = |(at, command): (usize, &&str)| {
        merged(task(&at.to_string(), 0.1), json!({"command": {"value": command}}))
    };
    framework
        .launch(&framework.offer(), &commands.iter().enumerate().map(with_command).collect::<Vec<_>>())
        .await;
    let updates = framework.updates();
    assert_eq!(
        updates.iter().map(|update| text(&update["task_id"]["value"])).collect::<Vec<_>>(),
        ["2", "3"]
    );

    let launched = ["0", "1", "4", "5"].map(|id| cluster.task("f", id));
    let tasks = launched.iter().map(|task| NewTask {
        instance: task.instance.clone(),
        definition: task.definition.clone(),
        executor: None,
    });
    let FrameworkTask { framework, owner, agent, .. } = launched[0].clone();
    let incarnation = cluster.api.state().agents.get(&agent).unwrap().info.incarnation.clone();
    let launch = LaunchFrameworkTasks { framework, owner, agent, incarnation, tasks: tasks.collect() };
    let read: LaunchFrameworkTasks = codec::decode("launch", &codec::encode(&launch)).unwrap();
    assert_eq!(read, launch);
    let first = &read.tasks[0].definition.version;
    let is_shared = read.tasks.iter().map(|task| Arc::ptr_eq(&task.definition.version, first));
    assert_eq!(is_shared.collect::<Vec<_>>(), [true, true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn says_why_a_task_has_ended() {
    let cluster = Cluster::start().await;
    let framework = cluster.subscribe_with("f", capabilities(&["TASK_KILLING_STATE"])).await;
    let late = merged(task("late", 0.1), json!({"max_completion_time": {"nanoseconds": 3_000_000_000_u64}}));
    let names = ["killed", "sick", "memory", "drained"];
    framework.launch(&framework.offers()[0], &[&names.map(|id| task(id, 0.1))[..], &[late]].concat()).await;
    let [killed, sick, memory, drained] = names.map(|id| cluster.task("f", id));
    let status = |state| TaskStatus::new(state, cluster.leader.now(), "");

    framework.call("KILL", json!({"task_id": {"value": "killed"}, "agent_id": {"value": "h2"}})).await;
    assert!(!cluster.is_stopping(&killed));
    let policy = json!({"grace_period": {"nanoseconds": 9_000_000_000_u64}});
    framework.call("KILL", json!({"task_id": {"value": "killed"}, "kill_policy": policy})).await;
    assert_eq!(
        (cluster.is_stopping(&killed), cluster.task("f", "killed").kill_grace),
        (true, Some(Duration::from_secs(9)))
    );
    cluster.report(&killed, TaskState::Killing).await;
    cluster.report(&killed, TaskState::Killed).await;
    assert_eq!(framework.read_updates().await, ["killed KILLING", "killed KILLED"]);

    let check = |alive, must_replace| vec![HealthResult { alive, must_replace, ..HealthResult::default() }];
    cluster
        .report_status(&sick, TaskStatus { health: check(true, false), ..status(TaskState::Running) })
        .await;
    cluster
        .report_status(
            &sick,
            TaskStatus { health: check(true, false), ready: true, ..status(TaskState::Running) },
        )
        .await;
    cluster
        .report_status(&sick, TaskStatus { health: check(false, true), ..status(TaskState::Running) })
        .await;
    assert!(cluster.is_stopping(&sick));
    cluster
        .report_status(&sick, TaskStatus { health: check(false, true), ..status(TaskState::Killed) })
        .await;
    let expected = [
        "sick RUNNING",
        "sick RUNNING TASK_HEALTH_CHECK_STATUS_UPDATED",
        "sick KILLED TASK_HEALTH_CHECK_STATUS_UPDATED",
    ];
    assert_eq!(framework.read_updates().await, expected);

    let exit = Some(Exit { out_of_memory: true, ..Exit::default() });
    cluster.report_status(&memory, TaskStatus { exit, ..status(TaskState::Failed) }).await;
    assert_eq!(framework.read_updates().await, ["memory FAILED CONTAINER_LIMITATION_MEMORY"]);

    assert!(!cluster.is_stopping(&cluster.task("f", "late")));
    cluster.leader.pass(5).await;
    cluster.api.post("/v1/agents/h1/drain", json!({})).await.expect_status(200);
    assert!(cluster.is_stopping(&drained));
    cluster.leader.pass(1).await;
    let mut updates = framework.read_updates().await;
    updates.retain(|update| !update.ends_with("RUNNING"));
    updates.sort();
    assert_eq!(updates, ["drained KILLED AGENT_DRAINING", "late FAILED MAX_COMPLETION_TIME_REACHED"]);
    assert!(cluster.api.state().is_drained(&drained.agent));
    assert_eq!(cluster.api.get("/v1/frameworks/f").await.json()["endedTasks"].as_array().unwrap().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn answers_reconciliations_and_kills_of_unknown_tasks() {
    let cluster = Cluster::start().await;
    let framework = cluster.subscribe_with("f", capabilities(&["PARTITION_AWARE"])).await;
    let many: Vec<Value> = (0..100).map(|at| task(&format!("t{at}"), 0.01)).collect();
    framework.launch(&framework.offers()[0], &many).await;
    cluster.lose_agent(&AgentId::new("h2")).await;
    let about = |task: &str, agent: &str| json!({"task_id": {"value": task}, "agent_id": {"value": agent}});
    let tasks = [about("a", "h1"), about("b", "h2"), about("c", "h9"), json!({"task_id": {"value": "t1"}})];
    framework.call("RECONCILE", json!({"tasks": tasks})).await;
    framework.call("KILL", json!({"task_id": {"value": "d"}})).await;
    let expected = ["a GONE", "b UNREACHABLE", "c UNKNOWN", "t1 STAGING", "d UNKNOWN"];
    assert_eq!(framework.read_updates().await, expected.map(|it| format!("{it} RECONCILIATION")));
    framework.call("RECONCILE", json!({})).await;
    assert_eq!(
        framework.read_updates().await,
        (0..100).map(|at| format!("t{at} STAGING RECONCILIATION")).collect::<Vec<_>>()
    );
}

#[tokio::test(start_paused = true)]
async fn keeps_the_first_and_the_last_of_too_many_updates() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    framework.launch(&framework.offer(), &[task("t", 1.0)]).await;
    let task = cluster.task("f", "t");
    cluster.report(&task, TaskState::Starting).await;
    for at in 0..40 {
        let health = vec![HealthResult { alive: at % 2 == 0, ..HealthResult::default() }];
        cluster
            .report_status(
                &task,
                TaskStatus { health, ..TaskStatus::new(TaskState::Running, cluster.leader.now(), "") },
            )
            .await;
    }
    cluster.report(&task, TaskState::Finished).await;
    let updates = framework.read_updates().await;
    assert_eq!(
        (updates.len(), &*updates[0], &*updates[1], &*updates[15]),
        (16, "t STARTING", "t RUNNING", "t FINISHED")
    );
}
