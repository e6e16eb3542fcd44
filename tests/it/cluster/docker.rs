//! Docker containers: upgrades, agent restarts, failed pulls and an unavailable engine.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use platformd::testkit::image::{TestImage, docker};
use serde_json::json;

use super::harness::{Cluster, apply, eventually, get, http};
use crate::docker_proxy::{DockerProxy, WAIT};

/// Shorter than the timeout of the Docker engine for an unresponsive registry, which is 25 s.
const PULL_TIMEOUT_MIN: Duration = Duration::from_secs(20);

#[test]
fn upgrades_image_and_keeps_container_after_agent_restart() {
    let (Some(old_image), Some(new_image)) = (TestImage::shared("v1"), TestImage::shared("v2")) else {
        return;
    };
    let mut cluster = Cluster::start(1, 1, "docker");
    let app = |image: &str| {
        json!({
            "id": "/upgraded", "cpus": 0.1, "mem": 32, "instances": 2,
            "container": {"type": "DOCKER", "docker": {"image": image},
                "portMappings": [{"containerPort": 8080, "hostPort": 0}]},
            "networks": [{"mode": "container/bridge"}],
            "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1,
                "gracePeriodSeconds": 30, "timeoutSeconds": 5}],
        })
    };
    let api = cluster.http[0].clone();
    assert_eq!(apply(&api, "/upgraded", &app(old_image.name())).status, 201);
    let first = cluster.running("/upgraded", 2);
    let answer =
        |task: &serde_json::Value| get(&format!("localhost:{}", task["ports"][0]), "/").map(|a| a.body);
    assert!(answer(&first[0]).unwrap().contains("v1"));

    assert_eq!(apply(&api, "/upgraded", &app(new_image.name())).status, 200);
    let second = cluster.running("/upgraded", 2);
    assert!(second.iter().all(|task| first.iter().all(|old| old["id"] != task["id"])));
    assert!(answer(&second[0]).unwrap().contains("v2"));

    let containers = || {
        let filter = format!("label=platformd.task={}", second[0]["id"].as_str().unwrap());
        docker(&["ps", "--no-trunc", "-q", "--filter", &filter]).unwrap().trim().to_owned()
    };
    let before = containers();
    assert!(!before.is_empty());
    cluster.agents[0].as_mut().unwrap().kill();
    cluster.start_agent(0);
    eventually("the agent is connected again", || {
        let metrics = get(&api, "/metrics")?.body;
        metrics.contains("platformd_agents{status=\"ready\"} 1").then_some(())
    });
    cluster.running("/upgraded", 2);
    assert_eq!(containers(), before);

    assert_eq!(http(&api, "DELETE", "/v2/apps/upgraded", &[], "").unwrap().status, 200);
    eventually("the containers are gone", || {
        let left = docker(&["ps", "-aq", "--filter", "label=platformd.app=/upgraded"]).unwrap();
        left.trim().is_empty().then_some(())
    });
}

#[test]
fn names_missing_image_in_task_failure() {
    if !platformd::testkit::image::has_docker() {
        return;
    }
    let cluster = Cluster::start(1, 1, "docker");
    let app = json!({"id": "/x", "cpus": 0.1, "mem": 32,
        "container": {"type": "DOCKER", "docker": {"image": "platformd-no-such-image:1"}}});
    apply(&cluster.http[0], "/x", &app);
    eventually("the failure names the image", || {
        let found = get(&cluster.http[0], "/v2/apps/x")?.json();
        let message = found["app"]["lastTaskFailure"]["message"].as_str()?.to_owned();
        message.contains("platformd-no-such-image:1").then_some(())
    });
}

#[test]
fn deletes_app_during_image_pull() {
    if !platformd::testkit::image::has_docker() {
        return;
    }
    let cluster = Cluster::start(1, 1, "docker");
    // A registry that accepts connections and never answers.
    let registry = TcpListener::bind("127.0.0.1:0").unwrap();
    let image = format!("{}/slow:1", registry.local_addr().unwrap());
    let app = json!({"cpus": 0.1, "mem": 32, "container": {"type": "DOCKER", "docker": {"image": image}}});
    apply(&cluster.http[0], "/slow", &app);
    let pulling = registry.accept().unwrap();
    let began = Instant::now();
    assert_eq!(http(&cluster.http[0], "DELETE", "/v2/apps/slow", &[], "").unwrap().status, 200);
    eventually("the app is gone", || {
        let tasks = get(&cluster.http[0], "/v2/tasks")?.json();
        let deployments = get(&cluster.http[0], "/v2/deployments")?.json();
        (tasks["tasks"] == json!([]) && deployments == json!([])).then_some(())
    });
    assert!(began.elapsed() < PULL_TIMEOUT_MIN, "waited for the pull: {:?}", began.elapsed());
    drop(pulling);
}

#[test]
fn moves_tasks_from_agent_with_unavailable_runtime() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 0, "docker");
    cluster.add_agent();
    let socket = cluster.dir.path().join("docker.sock");
    let proxy = DockerProxy::start(socket.clone());
    let next_listing = || {
        let (sender, receiver) = std::sync::mpsc::channel();
        proxy.before(("GET", "/containers/json"), move || sender.send(()).unwrap_or_default());
        receiver
    };
    let first_listing = next_listing();
    cluster.docker_socket = Some(socket);
    cluster.add_agent();
    // Until it has listed its containers, an agent gives up no task, since any may run. Its second search follows the first.
    first_listing.recv_timeout(crate::spawned::DEADLINE).unwrap();
    next_listing().recv_timeout(crate::spawned::DEADLINE).unwrap();
    let api = cluster.http[0].clone();
    drop(proxy);
    let container = json!({"type": "DOCKER", "docker": {"image": image.name()},
        "portMappings": [{"containerPort": 8080, "hostPort": 0}]});
    let app = json!({"cpus": 0.1, "mem": 32, "instances": 4, "container": container,
        "networks": [{"mode": "container/bridge"}]});
    apply(&api, "/moved", &app);
    cluster.running("/moved", 4);
    let failure = get(&api, "/v2/apps//moved?embed=app.lastTaskFailure").unwrap().json();
    let failure = &failure["app"]["lastTaskFailure"];
    if !failure.is_null() {
        let message = failure["message"].as_str().unwrap();
        assert!(message.contains("docker"), "{failure}");
    }
    assert_eq!(http(&api, "DELETE", "/v2/apps/moved", &[], "").unwrap().status, 200);
    eventually("the containers are gone", || {
        docker(&["ps", "-aq", "--filter", "label=platformd.app=/moved"])
            .unwrap()
            .trim()
            .is_empty()
            .then_some(())
    });
}

#[test]
fn places_no_containers_while_docker_is_unavailable() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 0, "auto");
    let socket = cluster.dir.path().join("docker.sock");
    let proxy = DockerProxy::start(socket.clone());
    cluster.docker_socket = Some(socket.clone());
    cluster.add_agent();
    let api = cluster.http[0].clone();
    let container = json!({"type": "DOCKER", "docker": {"image": image.name()},
        "portMappings": [{"containerPort": 8080, "hostPort": 0}]});
    let app =
        json!({"cpus": 0.1, "mem": 32, "container": container, "networks": [{"mode": "container/bridge"}]});
    apply(&api, "/first", &app);
    let first = cluster.running("/first", 1);

    drop(proxy);
    let conditions =
        || get(&api, "/v1/agents").map(|answer| answer.json()["agents"][0]["conditions"].clone());
    let condition = eventually("the agent reports that Docker is unavailable", || {
        conditions()?.as_array()?.first()?.as_str().map(str::to_owned)
    });
    assert!(condition.contains("docker"), "{condition}");
    apply(&api, "/late", &app);
    apply(&api, "/plain", &json!({"cmd": "sleep 1000", "cpus": 0.1, "mem": 32}));
    cluster.running("/plain", 1);
    let explained = eventually("the instance is pending", || {
        let explained = get(&api, "/v2/apps//late/explain")?.json();
        (explained["pending"] == 1).then_some(explained)
    });
    let why = explained["reasons"][0]["message"].as_str().unwrap();
    assert!(why.contains("docker does not answer"), "{explained}");
    let queue = get(&api, "/v2/queue").unwrap().json();
    assert_eq!(queue["queue"][0]["app"]["id"], "/late");

    // Process tasks do not need Docker, also after a restart of the agent.
    let plain = cluster.running("/plain", 1);
    cluster.agents[0].as_mut().unwrap().kill();
    cluster.start_agent(0);
    apply(&api, "/plain", &json!({"instances": 2}));
    let both = cluster.running("/plain", 2);
    assert!(both.iter().any(|task| task["id"] == plain[0]["id"]), "the task was restarted");

    let _proxy = DockerProxy::start(socket);
    cluster.running("/late", 1);
    assert_eq!(cluster.running("/first", 1)[0]["id"], first[0]["id"], "the task was restarted");
    eventually("the agent reports no condition", || (conditions()? == json!([])).then_some(()));
    for app in ["first", "late"] {
        assert_eq!(http(&api, "DELETE", &format!("/v2/apps/{app}"), &[], "").unwrap().status, 200);
    }
    eventually("the containers are gone", || {
        let left = ["/first", "/late"].map(|app| format!("label=platformd.app={app}"));
        let left = left.map(|filter| docker(&["ps", "-aq", "--filter", &filter]).unwrap());
        left.iter().all(|ids| ids.trim().is_empty()).then_some(())
    });
}

/// An engine that stops first closes its socket, and then ends the containers.
#[test]
fn restarts_containers_without_backoff_after_restart_of_docker_engine() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 0, "docker");
    let socket = cluster.dir.path().join("docker.sock");
    let proxy = DockerProxy::start(socket.clone());
    cluster.docker_socket = Some(socket.clone());
    cluster.add_agent();
    let api = cluster.http[0].clone();
    let app = json!({"cmd": "exec /probe serve $PORT0", "cpus": 0.1, "mem": 32,
        "backoffSeconds": 3600, "maxLaunchDelaySeconds": 3600,
        "container": {"type": "DOCKER", "docker": {"image": image.name()}}});
    apply(&api, "/interrupted", &app);
    let before = cluster.running("/interrupted", 1);
    let container = format!("pd-{}", before[0]["id"].as_str().unwrap());

    // This outage is far shorter than a real one, and could fit between two inspections.
    eventually("the agent waits for the container", || (proxy.count(WAIT) > 0).then_some(()));
    drop(proxy);
    docker(&["kill", &container]).unwrap();
    docker(&["wait", &container]).unwrap();
    let _proxy = DockerProxy::start(socket);
    eventually("another task runs", || {
        let app = get(&api, "/v2/apps/interrupted")?.json();
        let task = app["app"]["tasks"].as_array()?.first()?;
        (task["id"] != before[0]["id"] && task["state"] == "TASK_RUNNING").then_some(())
    });
    let shown = get(&api, "/v2/apps//interrupted?embed=app.lastTaskFailure").unwrap().json();
    assert_eq!(shown["app"]["lastTaskFailure"], json!(null));

    assert_eq!(http(&api, "DELETE", "/v2/apps/interrupted", &[], "").unwrap().status, 200);
    eventually("the containers are gone", || {
        let left = docker(&["ps", "-aq", "--filter", "label=platformd.app=/interrupted"]).unwrap();
        left.trim().is_empty().then_some(())
    });
}

#[test]
fn runs_command_checks_in_container_and_ignores_them_while_docker_is_unavailable() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 0, "docker");
    let socket = cluster.dir.path().join("docker.sock");
    let proxy = DockerProxy::start(socket.clone());
    cluster.docker_socket = Some(socket.clone());
    cluster.add_agent();
    let api = cluster.http[0].clone();
    // The file exists only in the image.
    let check = json!({"protocol": "COMMAND", "command": {"value": "test \"$(cat /version)\" = v1"},
        "intervalSeconds": 1, "timeoutSeconds": 10, "maxConsecutiveFailures": 1, "delaySeconds": 0,
        "gracePeriodSeconds": 0});
    let app = json!({"cmd": "exec /probe serve $PORT0", "cpus": 0.1, "mem": 32, "healthChecks": [check],
        "container": {"type": "DOCKER", "docker": {"image": image.name()}}});
    apply(&api, "/checked", &app);
    let before = cluster.running("/checked", 1);
    assert_eq!(before[0]["healthCheckResults"][0]["alive"], true, "{before:?}");

    drop(proxy);
    let conditions = || Some(get(&api, "/v1/agents")?.json()["agents"][0]["conditions"].as_array()?.len());
    eventually("the agent reports that Docker is unavailable", || (conditions()? == 1).then_some(()));
    let _proxy = DockerProxy::start(socket);
    eventually("the agent reports no condition", || (conditions()? == 0).then_some(()));
    assert_eq!(cluster.running("/checked", 1), before, "the outage changed the task or its health");

    assert_eq!(http(&api, "DELETE", "/v2/apps/checked", &[], "").unwrap().status, 200);
    eventually("the containers are gone", || {
        let left = docker(&["ps", "-aq", "--filter", "label=platformd.app=/checked"]).unwrap();
        left.trim().is_empty().then_some(())
    });
}
