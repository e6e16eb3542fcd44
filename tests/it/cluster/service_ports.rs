//! Service ports: the traffic proxy beside each agent forwards them to the ready tasks.

use platformd::testkit::image::TestImage;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http, running};
use crate::spawned::free_addresses;

/// A cluster with one agent and its proxy.
fn a_cluster(runtime: &'static str) -> Cluster {
    let mut cluster = Cluster::start(1, 0, runtime);
    cluster.proxy = "127.0.0.1";
    cluster.add_agent();
    cluster
}

fn free_port() -> u16 {
    free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap()
}

fn hello(service_port: u16) -> Value {
    json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 32,
        "portDefinitions": [{"port": service_port}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    })
}

/// Waits until the service port responds, and returns the body.
fn answer(port: u16) -> String {
    eventually("the service port responds", || {
        get(&format!("127.0.0.1:{port}"), "/").filter(|answer| answer.status == 200)
    })
    .body
}

fn wait_for_metric(cluster: &Cluster, start: &str) {
    eventually(start, || {
        let agents = cluster.ask("/v1/agents")?.json();
        let metrics = get(agents["agents"][0]["http"].as_str()?, "/metrics")?.body;
        metrics.lines().any(|line| line.starts_with(start)).then_some(())
    });
}

#[test]
fn service_port_answers_without_agent_and_after_end_of_proxy() {
    let mut cluster = a_cluster("process");
    let port = free_port();
    assert_eq!(apply(&cluster.http[0], "/web", &hello(port)).status, 201);
    let first = answer(port);
    assert!(first.starts_with("hello from /web"), "{first}");

    cluster.agents[0].as_mut().unwrap().kill();
    for _ in 0..20 {
        assert_eq!(get(&format!("127.0.0.1:{port}"), "/").unwrap().body, first, "without an agent");
    }
    cluster.start_agent(0);
    running(&cluster.http, "/web", 1);
    assert_eq!(get(&format!("127.0.0.1:{port}"), "/").unwrap().body, first, "after the agent's restart");
    let requests = format!("platformd_proxy_requests_total{{service_port=\"{port}\",result=\"2xx\"}} 2");
    wait_for_metric(&cluster, &requests);

    // The next proxy gets the table of the running agent.
    let proxy = proxy_process(&cluster.data_dir("agent0")).unwrap();
    rustix::process::kill_process(proxy, Signal::KILL).unwrap();
    eventually("the proxy ends", || get(&format!("127.0.0.1:{port}"), "/").is_none().then_some(()));
    assert_eq!(answer(port), first);
}

/// The task listens on the service port itself, so the proxy must close it first.
#[test]
fn proxy_leaves_service_port_to_task_with_the_same_host_port() {
    let cluster = a_cluster("process");
    let port = cluster.task_port(0);
    let mut app = hello(port);
    app["requirePorts"] = json!(true);
    app["instances"] = json!(0);
    assert_eq!(apply(&cluster.http[0], "/own", &app).status, 201);
    eventually("the proxy listens", || {
        get(&format!("127.0.0.1:{port}"), "/").filter(|answer| answer.status == 503)
    });
    assert_eq!(apply(&cluster.http[0], "/own", &json!({"instances": 1})).status, 200);
    let task = &running(&cluster.http, "/own", 1)[0];
    assert_eq!(task["ports"], json!([port]));
    assert!(answer(port).contains(task["id"].as_str().unwrap()));
    wait_for_metric(&cluster, "platformd_agent_closed_service_ports 1");

    assert_eq!(apply(&cluster.http[0], "/own", &json!({"instances": 0})).status, 200);
    eventually("the proxy listens again", || {
        get(&format!("127.0.0.1:{port}"), "/").filter(|answer| answer.status == 503)
    });
}

#[test]
fn service_port_reaches_container() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = a_cluster("docker");
    let port = free_port();
    let app = json!({
        "cpus": 0.1, "mem": 32, "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.name()},
            "portMappings": [{"containerPort": 8080, "hostPort": 0, "servicePort": port}]},
        "networks": [{"mode": "container/bridge"}],
    });
    assert_eq!(apply(&cluster.http[0], "/container", &app).status, 201);
    // Without health checks, the task is ready after 5 s.
    answer(port);
    assert_eq!(http(&cluster.http[0], "DELETE", "/v2/apps/container", &[], "").unwrap().status, 200);
    eventually("the container is gone", || {
        cluster.ask("/v2/tasks").filter(|answer| answer.json()["tasks"] == json!([]))
    });
}

fn proxy_process(data_dir: &str) -> Option<rustix::process::Pid> {
    let socket = format!("{data_dir}/proxy.sock");
    std::fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let arguments = std::fs::read(entry.path().join("cmdline")).ok()?;
        let is_proxy = arguments.split(|byte| *byte == 0).any(|argument| argument == socket.as_bytes());
        let pid = entry.file_name().to_str()?.parse().ok()?;
        is_proxy.then(|| rustix::process::Pid::from_raw(pid))?
    })
}
