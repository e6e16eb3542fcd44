//! A check passes only if the task itself answers, in every network mode and with every way of naming a port.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use platformd::testkit::image::{self, TestImage, docker};
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http};
use crate::spawned::free_addresses;

/// Its first failure counts, and no number of failures replaces the task.
fn a_check(protocol: &str, (field, port): (&str, u16)) -> Value {
    json!({"protocol": protocol, field: port, "intervalSeconds": 1, "timeoutSeconds": 10, "gracePeriodSeconds": 0,
        "delaySeconds": 0, "maxConsecutiveFailures": 1000})
}

/// Listens on `port` once the file `listen` is in its sandbox.
fn late_server(port: u16) -> String {
    format!("until test -e $MESOS_SANDBOX/listen; do sleep 0.1; done; /probe serve {port}")
}

fn let_all_listen(cluster: &Cluster) {
    for task in std::fs::read_dir(cluster.data_dir("agent0/tasks")).unwrap() {
        std::fs::write(task.unwrap().path().join("sandbox/listen"), "").unwrap();
    }
}

fn a_container(image: &TestImage, cmd: &str, network: &Value, mappings: &Value, checks: &[Value]) -> Value {
    json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "networks": [network], "healthChecks": checks,
        "container": {"type": "DOCKER", "docker": {"image": image.name()}, "portMappings": mappings}})
}

/// Waits until each check of the app has a result that satisfies `is_final`, and returns the results.
fn results(cluster: &Cluster, id: &str, is_final: impl Fn(&Value) -> bool) -> Vec<Value> {
    eventually(&format!("the checks of {id} have results"), || {
        let app = get(&cluster.http[0], &format!("/v2/apps{id}"))?.json()["app"].take();
        let results = app["tasks"][0]["healthCheckResults"].as_array()?;
        (results.len() == app["healthChecks"].as_array()?.len() && results.iter().all(&is_final))
            .then(|| results.clone())
    })
}

/// Returns the causes.
#[track_caller]
fn assert_checks_fail(cluster: &Cluster, id: &str) -> String {
    let results = results(cluster, id, |_| true);
    assert!(results.iter().all(|result| result["firstSuccess"].is_null()), "{id}: {results:?}");
    results.iter().map(|result| result["lastFailureCause"].to_string()).collect()
}

fn wait_until_checks_pass(cluster: &Cluster, id: &str) {
    results(cluster, id, |result| result["alive"] == true);
}

fn free_port() -> u16 {
    free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap()
}

/// A program of the host that responds with 200 until the tests end.
fn start_other_program() -> u16 {
    let port = free_port();
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let _ = client.read(&mut [0; 1024]).and_then(|_| client.write_all(b"HTTP/1.1 200 OK\r\n\r\n"));
        }
    });
    port
}

struct Network(String);

impl Drop for Network {
    fn drop(&mut self) {
        let _best_effort = docker(&["network", "rm", &self.0]);
    }
}

#[test]
fn tcp_checks_of_containers_pass_only_once_they_listen() {
    let Some(image) = TestImage::shared("v1") else { return };
    let network = Network(format!("pd-test-{}", platformd::env::random_uuid()));
    docker(&["network", "create", &network.0]).unwrap();
    let cluster = Cluster::start(1, 1, "docker");
    let mappings = json!([{"containerPort": image::PORT, "hostPort": 0}]);
    let checks = ["TCP", "MESOS_TCP"].map(|protocol| a_check(protocol, ("portIndex", 0)));
    let apps = [
        ("/bridge", json!({"mode": "container/bridge"})),
        ("/user", json!({"mode": "container", "name": network.0})),
    ];
    for (id, network) in &apps {
        apply(
            &cluster.http[0],
            id,
            &a_container(&image, &late_server(image::PORT), network, &mappings, &checks),
        );
    }
    apps.iter().for_each(|(id, _)| drop(assert_checks_fail(&cluster, id)));
    let_all_listen(&cluster);
    apps.iter().for_each(|(id, _)| wait_until_checks_pass(&cluster, id));
}

#[test]
fn tcp_check_of_pod_passes_only_once_its_container_listens() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let container = |name: &str, cmd: &str| {
        json!({"name": name, "resources": {"cpus": 0.1, "mem": 32}, "image": {"kind": "DOCKER", "id": image.name()},
            "exec": {"command": {"shell": cmd}}})
    };
    let mut server = container("server", &late_server(image::PORT));
    server["endpoints"] = json!([{"name": "web", "containerPort": image::PORT, "hostPort": 0}]);
    server["healthCheck"] = json!({"tcp": {"endpoint": "web"}, "intervalSeconds": 1, "gracePeriodSeconds": 0,
        "delaySeconds": 0, "maxConsecutiveFailures": 1000});
    let pod = json!({"id": "/pod", "containers": [container("first", "sleep 600"), server],
        "networks": [{"mode": "container/bridge"}]});
    let created = http(&cluster.http[0], "POST", "/v2/pods", &[], &pod.to_string()).unwrap();
    assert_eq!(created.status, 201, "{}", created.body);
    let health = || {
        let status = get(&cluster.http[0], "/v2/pods/pod::status")?.json();
        let condition = &status["instances"][0]["containers"][1]["conditions"][0];
        condition["value"]
            .as_str()
            .filter(|_| condition["reason"] == "health-reported-by-mesos")
            .map(str::to_owned)
    };
    assert_eq!(eventually("the check has a result", health), "false");
    let_all_listen(&cluster);
    eventually("the check passes", || health().filter(|value| value == "true"));
}

#[test]
fn fixed_port_of_bridged_container_is_never_a_port_of_another_program() {
    let Some(image) = TestImage::shared("v1") else { return };
    let (cluster, port) = (Cluster::start(1, 1, "docker"), start_other_program());
    let checks = ["HTTP", "TCP", "MESOS_HTTP"].map(|protocol| a_check(protocol, ("port", port)));
    let apps = [("/published", json!([{"containerPort": port, "hostPort": 0}])), ("/unlisted", json!([]))];
    for (id, mappings) in &apps {
        let app =
            a_container(&image, &late_server(port), &json!({"mode": "container/bridge"}), mappings, &checks);
        apply(&cluster.http[0], id, &app);
    }
    apps.iter().for_each(|(id, _)| drop(assert_checks_fail(&cluster, id)));
    let_all_listen(&cluster);
    apps.iter().for_each(|(id, _)| wait_until_checks_pass(&cluster, id));
}

#[test]
fn checks_port_of_container_that_has_no_host_port() {
    let Some(image) = TestImage::shared("v1") else { return };
    let network = Network(format!("pd-test-{}", platformd::env::random_uuid()));
    docker(&["network", "create", &network.0]).unwrap();
    let cluster = Cluster::start(1, 1, "docker");
    let mappings =
        json!([{"containerPort": 1, "hostPort": 0}, {"containerPort": image::PORT, "name": "admin"}]);
    let checks = ["HTTP", "MESOS_TCP"].map(|protocol| a_check(protocol, ("portIndex", 1)));
    let mode = json!({"mode": "container", "name": network.0});
    let mut app = a_container(&image, &late_server(image::PORT), &mode, &mappings, &checks);
    app["readinessChecks"] = json!([{"portName": "admin", "intervalSeconds": 2, "timeoutSeconds": 1}]);
    // The cluster accepts this once it knows that all masters support it.
    eventually("the app is accepted", || {
        super::harness::put(&cluster.http[0], "/app", &app).filter(|it| it.status == 201)
    });
    assert_checks_fail(&cluster, "/app");
    let_all_listen(&cluster);
    wait_until_checks_pass(&cluster, "/app");
    cluster.running("/app", 1);
}

#[test]
fn fixed_port_of_process_counts_only_if_the_task_listens_on_it() {
    let cluster = Cluster::start(1, 1, "process");
    let app = |cmd: &str, port| {
        let checks = ["HTTP", "MESOS_TCP"].map(|protocol| a_check(protocol, ("port", port)));
        json!({"cmd": cmd, "cpus": 0.1, "mem": 64, "healthChecks": checks})
    };
    let own = free_port();
    apply(&cluster.http[0], "/silent", &app("sleep 600", start_other_program()));
    let server = format!("PORT={own} PORT0={own} {} hello; exit", env!("CARGO_BIN_EXE_platformd"));
    apply(&cluster.http[0], "/server", &app(&server, own));
    let causes = assert_checks_fail(&cluster, "/silent");
    assert!(
        causes.contains("another program") && causes.contains(&std::process::id().to_string()),
        "{causes}"
    );
    wait_until_checks_pass(&cluster, "/server");
}

#[test]
fn fixed_port_on_host_network_counts_only_for_the_container_that_listens_on_it() {
    let Some(image) = TestImage::shared("v1") else { return };
    let (cluster, port) = (Cluster::start(1, 1, "docker"), free_port());
    let app = |cmd: &str| {
        json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "healthChecks": [a_check("HTTP", ("port", port))],
            "container": {"type": "DOCKER", "docker": {"image": image.name()}}})
    };
    apply(&cluster.http[0], "/server", &app(&format!("/probe serve {port}")));
    wait_until_checks_pass(&cluster, "/server");
    apply(&cluster.http[0], "/silent", &app("sleep 600"));
    let causes = assert_checks_fail(&cluster, "/silent");
    assert!(causes.contains("another program"), "{causes}");
}
