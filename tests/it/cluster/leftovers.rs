//! Tasks that run although the masters do not know or need them are found and removed.

use platformd::testkit::image::{TestImage, docker};
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http};
use crate::docker_proxy::{CREATE, DockerProxy, Fault, REMOVE, START, STOP};

const FAULTS: [Fault; 3] = [Fault::NotReceived, Fault::NoResponse, Fault::FalseError];

/// An app id that other tests on the same Docker engine do not use.
fn unique(name: &str) -> String {
    format!("/{name}-{}", std::process::id())
}

/// Task ids of all containers of an app, whether they run or not.
fn containers(app: &str) -> Vec<String> {
    let filter = format!("label=platformd.app={app}");
    let format = "{{.Label \"platformd.task\"}}";
    let listed = docker(&["ps", "--all", "--filter", &filter, "--format", format]).unwrap();
    let mut tasks: Vec<String> = listed.lines().map(str::to_owned).collect();
    tasks.sort();
    tasks
}

fn ids(tasks: &[Value]) -> Vec<String> {
    let mut ids: Vec<String> = tasks.iter().map(|task| task["id"].as_str().unwrap().to_owned()).collect();
    ids.sort();
    ids
}

#[test]
fn leaves_no_container_behind_after_any_engine_fault() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 0, "docker");
    let proxy = DockerProxy::start(cluster.dir.path().join("docker.sock"));
    cluster.docker_socket = Some(proxy.path().to_owned());
    cluster.add_agent();
    let api = cluster.http[0].clone();
    for fault in FAULTS {
        proxy.inject(CREATE, fault);
        proxy.inject(START, fault);
    }
    let id = unique("faults");
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32, "instances": 6,
        "container": {"type": "DOCKER", "docker": {"image": image.name()}}});
    apply(&api, &id, &app);
    eventually("the containers are those of the running tasks", || {
        let tasks = ids(&cluster.running(&id, 6));
        (proxy.pending_faults().is_empty() && containers(&id) == tasks).then_some(())
    });

    for fault in FAULTS {
        proxy.inject(STOP, fault);
        proxy.inject(REMOVE, fault);
    }
    assert_eq!(http(&api, "DELETE", &format!("/v2/apps{id}"), &[], "").unwrap().status, 200);
    eventually("all containers are removed", || containers(&id).is_empty().then_some(()));
    assert_eq!(proxy.pending_faults(), []);
    eventually("the deployment has finished", || {
        (get(&api, "/v2/deployments")?.json() == json!([])).then_some(())
    });
}

#[test]
fn replaces_tasks_after_loss_of_agent_data_directory() {
    let mut cluster = Cluster::start_with(1, 1, "auto", &["--agent-restart-grace", "1s"]);
    let api = cluster.http[0].clone();
    let image = TestImage::shared("v1");
    let (process, container) = (unique("process"), unique("container"));
    apply(&api, &process, &json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16}));
    let old_process = ids(&cluster.running(&process, 1));
    if let Some(image) = &image {
        let docker = json!({"type": "DOCKER", "docker": {"image": image.name()}});
        let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32, "container": docker});
        apply(&api, &container, &app);
        cluster.running(&container, 1);
    }
    cluster.agents[0].as_mut().unwrap().kill();
    std::fs::remove_dir_all(cluster.data_dir("agent0")).unwrap();
    cluster.start_agent(0);

    eventually("the process is replaced", || {
        let running = shims_below(cluster.dir.path());
        (running.len() == 1 && running != old_process).then_some(())
    });
    assert_eq!(shims_below(cluster.dir.path()), ids(&cluster.running(&process, 1)));
    if image.is_some() {
        eventually("the container is replaced", || {
            (containers(&container) == ids(&cluster.running(&container, 1))).then_some(())
        });
        assert_eq!(http(&api, "DELETE", &format!("/v2/apps{container}"), &[], "").unwrap().status, 200);
        eventually("the container is removed", || containers(&container).is_empty().then_some(()));
    }
    let log = cluster.masters[0].as_ref().unwrap().text();
    assert!(log.contains("stopping unneeded task"), "{log}");
}

/// Task ids of all shims of the first agent.
fn shims_below(cluster: &std::path::Path) -> Vec<String> {
    let dir = cluster.canonicalize().unwrap().join("agent0/tasks/").display().to_string();
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let commands = processes.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
    let mut tasks: Vec<String> = commands
        .filter_map(|command| {
            let (_, dir) = command.split_once("\0shim\0")?.1.split_once(&dir)?;
            Some(dir.trim_end_matches('\0').to_owned())
        })
        .collect();
    tasks.sort();
    tasks
}
