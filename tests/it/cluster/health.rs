//! Health checks, readiness checks, and what is kept about failed tasks.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, put};

/// Serves one response on the port of a task that does not listen itself.
struct Server {
    port: u16,
    /// Status and body; `None` ends the server.
    response: Arc<Mutex<Option<(u16, &'static str)>>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    fn start(port: u16, status: u16, body: &'static str) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let response = Arc::new(Mutex::new(Some((status, body))));
        let current = Arc::clone(&response);
        let serve = move || {
            for stream in listener.incoming() {
                let Some((status, body)) = *current.lock().unwrap() else { return };
                let Ok(mut stream) = stream else { continue };
                let _ = stream.read(&mut [0; 4096]);
                let head = format!(
                    "HTTP/1.1 {status} X\r\nContent-Type: text/plain\r\nContent-Length: {}",
                    body.len()
                );
                let _ = write!(stream, "{head}\r\nConnection: close\r\n\r\n{body}");
            }
        };
        Self { port, response, thread: Some(std::thread::spawn(serve)) }
    }

    fn answer(&self, status: u16, body: &'static str) {
        *self.response.lock().unwrap() = Some((status, body));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        *self.response.lock().unwrap() = None;
        let _ = TcpStream::connect(("127.0.0.1", self.port));
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[test]
fn waits_for_readiness_check_in_deployment() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, port) = (&cluster.http[0], cluster.task_port(0));
    let app = json!({
        "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16,
        "requirePorts": true, "portDefinitions": [{"port": port, "name": "api"}],
        "readinessChecks": [{"name": "plan", "portName": "api", "path": "/ready", "intervalSeconds": 2,
            "timeoutSeconds": 1, "httpStatusCodesForReady": [202], "preserveLastResponse": true}],
    });
    assert_eq!(put(api, "/web", &app).unwrap().status, 201);
    let expect_response = |status: u16, body: &str| {
        eventually("the deployment shows the response", || {
            let results =
                get(api, "/v2/deployments")?.json()[0]["currentActions"][0]["readinessCheckResults"].clone();
            let response = &results[0]["lastResponse"];
            let is_expected = response["status"] == status && response["body"].as_str()?.contains(body);
            (is_expected && results[0]["name"] == "plan" && results[0]["ready"] == false).then_some(())
        });
    };
    expect_response(504, "cannot connect");
    let server = Server::start(port, 503, "loading");
    expect_response(503, "loading");
    assert_eq!(get(api, "/v2/apps/web").unwrap().json()["app"]["tasksRunning"], 1);
    server.answer(202, "ready");
    cluster.running("/web", 1);
    let app = get(api, "/v2/apps//web?embed=app.readiness").unwrap().json();
    assert_eq!(app["app"]["readinessCheckResults"], json!([]), "only during deployments");
}

fn tasks(cluster: &Cluster) -> Option<Vec<Value>> {
    cluster.ask("/v2/apps/web")?.json()["app"]["tasks"].as_array().cloned()
}

fn ids(tasks: &[Value]) -> Vec<String> {
    tasks.iter().map(|task| task["id"].as_str().unwrap().to_owned()).collect()
}

fn are_healthy(tasks: &[Value]) -> bool {
    tasks.iter().all(|task| task["healthCheckResults"][0]["alive"] == true)
}

#[test]
fn replaces_unhealthy_tasks_in_turn_and_only_with_a_leader() {
    let mut cluster = Cluster::start(1, 1, "process");
    let broken = cluster.dir.path().join("broken");
    std::fs::create_dir(&broken).unwrap();
    let check = format!("test ! -e {}/$MESOS_TASK_ID", broken.display());
    let app = json!({
        "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 3, "portDefinitions": [],
        "healthChecks": [{"protocol": "COMMAND", "command": {"value": check}, "intervalSeconds": 1,
            "timeoutSeconds": 30, "maxConsecutiveFailures": 1, "delaySeconds": 0, "gracePeriodSeconds": 0}],
    });
    apply(&cluster.http[0], "/web", &app);
    let first = cluster.running("/web", 3);
    assert!(are_healthy(&first), "{first:?}");

    // Health results survive restarts.
    cluster.agents[0].as_mut().unwrap().kill();
    cluster.start_agent(0);
    let agent = eventually("the new agent process is registered", || {
        let listed = cluster.ask("/v1/agents")?.json();
        let address = listed["agents"][0]["http"].as_str()?.to_owned();
        get(&address, "/v1/tasks").map(|_| address)
    });
    cluster.masters[0].as_mut().unwrap().kill();
    let running = |ready: bool| {
        let listed = get(&agent, "/v1/tasks")?.json();
        let tasks = listed["tasks"].as_array()?;
        let is_expected = |task: &Value| task["state"] == "TASK_RUNNING" && task["ready"] == ready;
        (tasks.len() == 3 && tasks.iter().all(is_expected)).then_some(())
    };
    eventually("the agent has found its tasks", || running(true));
    for id in ids(&first) {
        std::fs::write(broken.join(id), "").unwrap();
    }
    eventually("all tasks are unhealthy and keep running without a leader", || running(false));

    cluster.start_master(0);
    let last = eventually("all tasks are replaced", || {
        let tasks = tasks(&cluster)?;
        let is_running = |task: &&Value| task["state"] == "TASK_RUNNING";
        assert!(tasks.iter().filter(is_running).count() >= 2, "more than one is away: {tasks:?}");
        let is_new = ids(&tasks).iter().all(|id| !ids(&first).contains(id));
        (is_new && tasks.len() >= 3 && are_healthy(&tasks)).then_some(tasks)
    });
    assert_eq!(last.len(), 3);
    let app = get(&cluster.http[0], "/v2/apps/web").unwrap().json();
    let failure = &app["app"]["lastTaskFailure"];
    let reason = "Task was killed since health check failed. Reason: Command exited with status 1";
    assert_eq!((&failure["state"], &failure["message"]), (&json!("TASK_KILLED"), &json!(reason)));
}

#[test]
fn keeps_exit_code_and_output_of_failed_tasks() {
    let cluster = Cluster::start(1, 1, "process");
    let app = json!({
        "cmd": "echo starting; echo 'no database' >&2; exit 3", "cpus": 0.1, "mem": 16, "portDefinitions": [],
        "env": {"PASSWORD": "hidden"},
    });
    let created = apply(&cluster.http[0], "/web", &app).json();
    let path = format!("/v1/deployments/{}", created["deploymentId"].as_str().unwrap());
    let answer = eventually("the output of a failed task is kept", || {
        let answer = get(&cluster.http[0], &path).filter(|answer| answer.status == 200)?;
        answer.json()["failures"][0]["output"].is_array().then_some(answer)
    });
    let failure = answer.json()["failures"][0].clone();
    assert_eq!((&failure["exitCode"], &failure["state"]), (&json!(3), &json!("TASK_FAILED")));
    assert_eq!(failure["output"], json!(["starting", "no database"]));
    assert!(!answer.body.contains("hidden"), "{}", answer.body);
    assert_eq!(get(&cluster.http[0], "/v1/deployments/other").unwrap().status, 404);
}

#[test]
fn task_that_never_passes_its_check_starts_again_after_the_backoff() {
    let cluster = Cluster::start(1, 1, "process");
    let check = json!({
        "protocol": "COMMAND", "command": {"value": "exit 1"}, "gracePeriodSeconds": 0, "delaySeconds": 0, "maxConsecutiveFailures": 1,
    });
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "backoffSeconds": 300, "healthChecks": [check]});
    apply(&cluster.http[0], "/sick", &app);
    eventually("the next start waits", || {
        cluster.ask("/v2/apps/sick/explain")?.json()["backoffUntil"].as_str().map(drop)
    });
}
