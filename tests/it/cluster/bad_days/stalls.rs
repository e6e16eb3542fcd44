//! An agent whose disk or engine hangs.

use std::sync::mpsc;

use platformd::testkit::image::{TestImage, docker};
use serde_json::json;

use super::{problem, wait_for_no_problem};
use crate::cluster::disks::SlowDisk;
use crate::cluster::harness::{Cluster, apply, eventually, get};
use crate::cluster::host_names::{HELLO, free_port};
use crate::cluster::readiness::run;
use crate::docker_proxy::{CREATE, DockerProxy};

#[test]
fn hung_disk_moves_new_tasks_and_holds_up_no_upgrade() {
    let mut cluster = Cluster::start(1, 0, "process");
    let (api, port, disk) = (cluster.http[0].clone(), free_port(), SlowDisk::new(cluster.dir.path()));
    cluster.proxy = "127.0.0.2";
    cluster.add_agent();
    let ports = json!([{"port": port.parse::<u16>().unwrap()}]);
    apply(&api, "/web", &json!({"cmd": HELLO, "cpus": 0.1, "mem": 16, "portDefinitions": ports}));
    cluster.running("/web", 1);
    (cluster.proxy, cluster.prelude) = ("127.0.0.3", disk.prelude());
    cluster.add_agent();
    let greets = |text: &str| get(&format!("127.0.0.3:{port}"), "/").filter(|it| it.body.starts_with(text));
    eventually("the second machine serves the app", || greets("hello"));

    disk.hang();
    apply(&api, "/new", &json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 2}));
    let listed = problem(&cluster, "agent_condition");
    assert!(
        listed["agent"] == "127.0.0.3" && listed["message"].to_string().contains("do not complete"),
        "{listed}"
    );
    assert!(cluster.running("/new", 2).iter().all(|task| task["host"] == "127.0.0.2"));
    apply(&api, "/web", &json!({"env": {"GREETING": "welcome"}}));
    cluster.running("/web", 1);
    assert!(greets("welcome").is_some(), "the hung agent's proxy follows the upgrade");

    disk.set_millis(0);
    wait_for_no_problem(&cluster, "agent_condition");
    let records = format!("{}/checkpoints", cluster.data_dir("agent1"));
    eventually("the record of the moved task is gone", || {
        (std::fs::read_dir(&records).unwrap().count() == 0).then_some(())
    });
}

#[test]
fn engine_that_creates_nothing_gets_no_containers_and_its_task_moves() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 1, "docker");
    let proxy = DockerProxy::start(cluster.dir.path().join("docker.sock"));
    cluster.docker_socket = Some(proxy.path().to_owned());
    cluster.add_agent();
    let (resume, hang) = mpsc::channel::<()>();
    proxy.before(CREATE, move || hang.recv().unwrap_or_default());
    let (api, id) = (cluster.http[0].clone(), format!("/stalled-{}", std::process::id()));
    let app = |instances: u32| {
        json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32, "instances": instances,
            "container": {"type": "DOCKER", "docker": {"image": image.name()}}})
    };
    apply(&api, &id, &app(2));
    let listed = problem(&cluster, "agent_condition");
    assert!(listed["message"].to_string().contains("does not complete them"), "{listed}");
    assert!(run(&api, &format!("explain {id}"), 0).contains("cannot start on"));
    let other = format!("{id}-other");
    apply(&api, &other, &app(2));
    assert!(cluster.running(&other, 2).iter().all(|task| task["slaveId"] != listed["agentId"]));

    // The create ends with its time limit of a minute. The engine then answers the agent's probe.
    wait_for_no_problem(&cluster, "agent_condition");
    cluster.running(&id, 2);
    drop(resume);
    let running = docker(&["ps", "--quiet", "--filter", &format!("label=platformd.app={id}")]).unwrap();
    assert_eq!(running.lines().count(), 2);
}
