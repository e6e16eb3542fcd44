//! An agent with `--runtime docker` runs nothing directly on its host.

use platformd::testkit::image::has_docker;
use serde_json::json;

use crate::cluster::harness::{Cluster, apply, eventually, get, http};

#[test]
fn leaves_app_pod_and_job_without_image_pending_and_says_why() {
    if !has_docker() {
        return;
    }
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    let mark = cluster.data_dir("ran-on-the-host");
    let cmd = format!("touch {mark}; sleep 600");
    let post = |path: &str, body: serde_json::Value| {
        let answer = http(api, "POST", path, &[], &body.to_string()).unwrap();
        assert_eq!(answer.status, 201, "{}", answer.body);
    };
    apply(api, "/app", &json!({ "cmd": cmd, "cpus": 0.1, "mem": 32 }));
    let container = json!({ "name": "c", "resources": { "cpus": 0.1, "mem": 32 }, "exec": { "command": { "shell": cmd } } });
    post("/v2/pods", json!({ "id": "/pod", "containers": [container] }));
    post("/v1/jobs", json!({ "id": "job", "run": { "cmd": cmd, "cpus": 0.1, "mem": 32, "disk": 0 } }));
    post("/v1/jobs/job/runs", json!({}));

    for path in ["/v2/apps/app/explain", "/v2/apps/pod/explain", "/v1/jobs/job/explain"] {
        eventually(&format!("{path} names the flag"), || {
            assert!(!std::path::Path::new(&mark).exists(), "a command ran on the host");
            get(api, path)?.body.contains("--runtime docker allows containers only").then_some(())
        });
    }
    let explanation = eventually("the instance is created", || {
        Some(get(api, "/v2/apps/app/explain")?.json()).filter(|it| it["pending"] == 1)
    });
    let first = explanation["suggestions"][0].to_string();
    assert!(first.contains("Give the app an image"), "{explanation}");
}
