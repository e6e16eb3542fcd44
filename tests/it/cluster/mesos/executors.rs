//! Custom executors. Their processes only store their variables; the test makes their calls.

use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;

use super::*;

struct Executor {
    framework: Value,
    id: &'static str,
    token: String,
    pid: i32,
}

/// Its process runs `then` after it has stored its variables.
fn executor_info(cluster: &Cluster, id: &str, then: &str) -> Value {
    let file = cluster.data_dir(id);
    let store = format!("echo $$ $MESOS_EXECUTOR_AUTHENTICATION_TOKEN >{file}.new; mv {file}.new {file}");
    json!({"executor_id": {"value": id}, "command": {"value": format!("echo I am {id}; {store}; {then} exec sleep 600")}})
}

impl Executor {
    fn find(cluster: &Cluster, scheduler: &Scheduler, id: &'static str) -> Self {
        let text = eventually("the executor runs", || std::fs::read_to_string(cluster.data_dir(id)).ok());
        let (pid, token) = text.trim().split_once(' ').unwrap();
        Self {
            framework: scheduler.id.clone(),
            id,
            token: format!("Bearer {token}"),
            pid: pid.parse().unwrap(),
        }
    }

    fn body(&self, kind: &str, content: Value) -> Value {
        json!({"type": kind, "framework_id": self.framework, "executor_id": {"value": self.id}, kind.to_lowercase(): content})
    }

    fn subscribe(&self, agent: &str, content: Value) -> Events {
        let authorization = format!("Authorization: {}\r\n", self.token);
        Events::open(agent, "/api/v1/executor", &authorization, &self.body("SUBSCRIBE", content)).unwrap()
    }

    fn call(&self, agent: &str, kind: &str, content: Value) -> u16 {
        let body = self.body(kind, content).to_string();
        http(agent, "POST", "/api/v1/executor", &[("Authorization", &self.token)], &body).unwrap().status
    }
}

/// `number` gives the uuid and the data.
fn update(task: &str, state: &str, number: u8) -> Value {
    let bytes = base64::engine::general_purpose::STANDARD.encode([number; 16]);
    json!({"status": {"task_id": {"value": task}, "state": state, "source": "SOURCE_EXECUTOR", "uuid": bytes, "data": bytes}})
}

/// An agent with passwords requires proof of executors.
fn cluster_with_passwords() -> Cluster {
    let mut cluster = Cluster::start(1, 0, "process");
    let file = cluster.data_dir("credentials");
    std::fs::write(&file, "ann:pass-of-ann\n").unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    cluster.agent_flags = vec!["--http-credentials".to_owned(), file];
    cluster.add_agent();
    cluster
}

#[test]
fn executor_keeps_its_tasks_across_restart_of_agent() {
    let mut cluster = cluster_with_passwords();
    let mut scheduler = Scheduler::subscribe(&cluster);
    let info = executor_info(&cluster, "e", "");
    let agent_id = scheduler.launch(&["a", "b", "c"].map(|task| (task, "executor", info.clone())));
    let (executor, agent) = (Executor::find(&cluster, &scheduler, "e"), agent_address(&cluster));
    let mut events = executor.subscribe(&agent, json!({}));
    assert_eq!(events.next("SUBSCRIBED")["framework_info"]["id"], scheduler.id);
    let launched = [(); 3].map(|()| events.next("LAUNCH")["task"].take());
    let sent =
        [update("a", "TASK_RUNNING", 1), update("a", "TASK_RUNNING", 2), update("a", "TASK_KILLED", 3)];
    for update in &sent[..2] {
        assert_eq!(executor.call(&agent, "UPDATE", update.clone()), 202);
        assert_eq!(events.next("ACKNOWLEDGED")["uuid"], update["status"]["uuid"]);
    }
    for update in &sent[..2] {
        assert_eq!(scheduler.update("a")["data"], update["status"]["data"]);
    }
    assert_eq!(executor.call(&agent, "UPDATE", update("a", "TASK_STAGING", 9)), 400);
    assert_eq!(executor.call(&agent, "MESSAGE", json!({"data": "dXA="})), 202);
    assert_eq!(scheduler.events.next("MESSAGE")["data"], "dXA=");
    scheduler
        .call("MESSAGE", json!({"agent_id": agent_id, "executor_id": {"value": "e"}, "data": "ZG93bg=="}));
    assert_eq!(events.next("MESSAGE")["data"], "ZG93bg==");
    eventually("a task has the output of its executor", || {
        (command(&cluster, "logs batch/a") == "I am e\n").then_some(())
    });

    cluster.agents[0] = None;
    scheduler.call("KILL", json!({"task_id": {"value": "a"}}));
    cluster.start_agent(0);
    let (agent, b) = (agent_address(&cluster), launched.iter().find(|task| task["name"] == "b"));
    let mut events =
        executor.subscribe(&agent, json!({"unacknowledged_tasks": [b], "unacknowledged_updates": [sent[1]]}));
    assert_eq!(events.next("KILL")["task_id"]["value"], "a");
    assert_eq!(executor.call(&agent, "UPDATE", sent[2].clone()), 202);
    assert_eq!(scheduler.update("a")["data"], sent[2]["status"]["data"]);
    assert_eq!(scheduler.update("c")["state"], "TASK_LOST");
    assert!(events.skipped.iter().all(|event| event["type"] != "LAUNCH"), "{:?}", events.skipped);

    let pid = rustix::process::Pid::from_raw(executor.pid).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
    let status = scheduler.update("b");
    assert_eq!(
        (&status["state"], &status["reason"]),
        (&json!("TASK_FAILED"), &json!("REASON_EXECUTOR_TERMINATED"))
    );
    assert_eq!(scheduler.events.next("FAILURE")["executor_id"]["value"], "e");
    let authorization = [("Authorization", "Basic YW5uOnBhc3Mtb2YtYW5u")];
    eventually("the agent has removed all tasks", || {
        (http(&agent, "GET", "/v1/tasks", &authorization, "")?.json()["tasks"] == json!([])).then_some(())
    });
    assert_eq!(command(&cluster, "logs batch/b"), "I am e\n");
}

#[test]
fn nobody_speaks_for_another_executor() {
    let cluster = cluster_with_passwords();
    let mut scheduler = Scheduler::subscribe(&cluster);
    // Calls as executor `e` without a token, and stores the status of the response.
    let script = r#"body='{"type":"HEARTBEAT","executor_id":{"value":"e"},"framework_id":{"value":"'$MESOS_FRAMEWORK_ID'"}}'
        exec 3<>/dev/tcp/${1%:*}/${1##*:}
        printf 'POST /api/v1/executor HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: %s\r\n\r\n%s' ${#body} "$body" >&3
        read -r _ status _ <&3; echo $status >$2"#;
    std::fs::write(cluster.data_dir("call"), script).unwrap();
    let agent = agent_address(&cluster);
    let result = |caller: &str| cluster.data_dir(&format!("{caller}.status"));
    let call = |caller: &str| format!("bash {} {agent} {};", cluster.data_dir("call"), result(caller));
    scheduler.launch(&[
        ("a", "executor", executor_info(&cluster, "e", &call("e"))),
        ("b", "executor", executor_info(&cluster, "other", &call("other"))),
        ("c", "command", json!({"value": call("task")})),
    ]);
    for (caller, status) in [("e", "202\n"), ("other", "403\n"), ("task", "401\n")] {
        let found = eventually("it has called", || {
            std::fs::read_to_string(result(caller)).ok().filter(|it| !it.is_empty())
        });
        assert_eq!(found, status, "{caller}");
    }
    let (own, other) =
        (Executor::find(&cluster, &scheduler, "e"), Executor::find(&cluster, &scheduler, "other"));
    let forged =
        format!("{}:{}", own.token.rsplit_once(':').unwrap().0, other.token.rsplit_once(':').unwrap().1);
    for (token, status) in
        [(other.token.clone(), 403), (forged, 401), (String::new(), 401), (own.token.clone(), 202)]
    {
        let caller = Executor { token, framework: own.framework.clone(), ..own };
        assert_eq!(caller.call(&agent, "HEARTBEAT", Value::Null), status);
    }
    assert_eq!(super::super::harness::get(&agent, "/state").unwrap().status, 401);

    // An executor can report only on its own tasks.
    let (mut events, mut of_other) = (own.subscribe(&agent, json!({})), other.subscribe(&agent, json!({})));
    events.next("LAUNCH");
    assert_eq!(other.call(&agent, "UPDATE", update("a", "TASK_FAILED", 1)), 202);
    assert_eq!(own.call(&agent, "UPDATE", update("a", "TASK_FINISHED", 2)), 202);
    assert_eq!(scheduler.update("a")["state"], "TASK_FINISHED");
    scheduler.call("TEARDOWN", Value::Null);
    of_other.next("SHUTDOWN");
}
