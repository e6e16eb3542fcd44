//! A stop reaches the program in a container, not only its shell.

use std::fs;
use std::path::PathBuf;

use platformd::testkit::image::{TestImage, docker};
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http};

/// Needs 2 s after TERM. Its argument is the file to which it reports.
const SLOW_SCRIPT: &str = "trap 'sleep 2; echo finished >>$1; exit 0' TERM
trap 'echo quit >>$1; exit 0' QUIT
echo started >>$1
while :; do sleep 0.1; done";

/// The directory of the host that containers have at `/shared`.
fn shared_dir(cluster: &Cluster) -> PathBuf {
    let dir = PathBuf::from(cluster.data_dir("shared"));
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("app.sh"), SLOW_SCRIPT).unwrap();
    dir
}

fn an_app(cluster: &Cluster, image: &TestImage) -> Value {
    let volume = json!({"containerPath": "/shared", "hostPath": cluster.data_dir("shared"), "mode": "RW"});
    json!({"cpus": 0.1, "mem": 32, "taskKillGracePeriodSeconds": 600, "portDefinitions": [],
        "container": {"type": "DOCKER", "docker": {"image": image.name()}, "volumes": [volume]}})
}

#[track_caller]
fn send(cluster: &Cluster, method: &str, path: &str, body: &str) -> Value {
    let response = http(&cluster.http[0], method, path, &[], body).unwrap();
    assert!(response.status < 300, "{method} {path}: {}", response.body);
    response.json()
}

/// The containers end long before their grace period.
fn wait_until_all_are_removed(cluster: &Cluster) {
    let tasks = cluster.data_dir("agent0/tasks");
    eventually("the containers are removed", || fs::read_dir(&tasks).unwrap().next().is_none().then_some(()));
}

#[test]
fn gives_programs_below_shell_of_cmd_term_and_time_in_apps_pods_and_jobs() {
    // The stop signal of an image is not meant for a `cmd`.
    let Some(image) = TestImage::with_instructions("stop-cmd", &["STOPSIGNAL SIGQUIT"]) else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let dir = shared_dir(&cluster);
    let cmd = |name: &str| format!("sh /shared/app.sh /shared/{name}; echo continued >>/shared/{name}");

    let mut app = an_app(&cluster, &image);
    app["cmd"] = json!(format!("sh /shared/app.sh /shared/background & {}", cmd("app")));
    apply(&cluster.http[0], "/app", &app);
    let pod = json!({"id": "/pod", "volumes": [{"name": "shared", "host": dir}], "containers": [{
        "name": "main", "resources": {"cpus": 0.1, "mem": 32}, "image": {"kind": "DOCKER", "id": image.name()},
        "exec": {"command": {"shell": cmd("pod")}}, "lifecycle": {"killGracePeriodSeconds": 600},
        "volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}]});
    send(&cluster, "POST", "/v2/pods", &pod.to_string());
    let job = json!({"id": "job", "run": {"cmd": cmd("job"), "cpus": 0.1, "mem": 32, "disk": 0,
        "taskKillGracePeriodSeconds": 600, "docker": {"image": image.name()}, "volumes": app["container"]["volumes"]}});
    send(&cluster, "POST", "/v1/jobs", &job.to_string());
    let run = send(&cluster, "POST", "/v1/jobs/job/runs", "");

    let names = ["app", "background", "pod", "job"];
    eventually("the scripts run", || names.iter().all(|name| dir.join(name).exists()).then_some(()));
    send(&cluster, "DELETE", "/v2/apps/app?force=true", "");
    send(&cluster, "DELETE", "/v2/pods/pod?force=true", "");
    send(&cluster, "POST", &format!("/v1/jobs/job/runs/{}/actions/stop", run["id"].as_str().unwrap()), "");
    wait_until_all_are_removed(&cluster);
    assert_eq!(names.map(|name| fs::read_to_string(dir.join(name)).unwrap()), ["started\nfinished\n"; 4]);
}

/// The engine applies `StopTimeout` when it shuts down, without the agent.
#[test]
fn tells_the_engine_the_grace_period_for_a_reboot() {
    let Some(image) = TestImage::with_instructions("stop-timeout", &[]) else { return };
    let cluster = Cluster::start(1, 1, "docker");
    shared_dir(&cluster);
    for (id, grace, expected) in [("/slow", 600, "600"), ("/quick", 3, "10")] {
        let mut app = an_app(&cluster, &image);
        (app["cmd"], app["taskKillGracePeriodSeconds"]) = (json!("exec sleep 1000"), json!(grace));
        apply(&cluster.http[0], id, &app);
        let container = format!("pd-{}", cluster.running(id, 1)[0]["id"].as_str().unwrap());
        let timeout = docker(&["inspect", "--format", "{{json .Config.StopTimeout}}", &container]).unwrap();
        assert_eq!(timeout.trim(), expected);
    }
}

#[test]
fn sends_stop_signal_of_image_only_to_its_main_process() {
    let instructions = ["STOPSIGNAL SIGUSR1", r#"ENTRYPOINT ["/bin/sh", "-c"]"#];
    let Some(image) = TestImage::with_instructions("stop-entrypoint", &instructions) else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let dir = shared_dir(&cluster);
    // USR1 would end the worker without a report.
    let main =
        "trap 'echo main >>/shared/log; kill $!; wait; exit' USR1; sh /shared/app.sh /shared/log & wait";
    let mut app = an_app(&cluster, &image);
    app["args"] = json!([main]);
    apply(&cluster.http[0], "/app", &app);
    eventually("the worker runs", || dir.join("log").exists().then_some(()));
    send(&cluster, "DELETE", "/v2/apps/app?force=true", "");
    wait_until_all_are_removed(&cluster);
    assert_eq!(fs::read_to_string(dir.join("log")).unwrap(), "started\nmain\nfinished\n");
    assert_eq!(get(&cluster.http[0], "/v2/apps/app").unwrap().status, 404);
}
