//! Warnings about the definition of a job.

use serde_json::json;

use crate::cluster::harness::{Cluster, eventually, http};
use crate::spawned::platformd;

#[test]
fn warns_about_unused_secret() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[cluster.leader()];
    let job = json!({"id": "report", "run": {
        "cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0,
        "env": {"PASSWORD": {"secret": "variable"}},
        "volumes": [{"containerPath": "key", "secret": "file"}],
        "secrets": {"variable": {"source": "a"}, "file": {"source": "b"}, "spare": {"source": "c"}},
    }});
    for name in ["a", "b", "c"] {
        let set = || http(api, "PUT", &format!("/v1/secrets/{name}"), &[], "x");
        eventually("the secret is set", || set().filter(|response| response.status < 300));
    }
    let expected = "unused secret '/run/secrets/spare'";
    for (method, path, status) in [("POST", "/v1/jobs", 201), ("PUT", "/v1/jobs/report", 200)] {
        let response = http(api, method, path, &[], &job.to_string()).unwrap();
        let warnings = response.headers.iter().filter(|(name, _)| name == "warning");
        let warnings: Vec<String> = warnings.map(|(_, text)| text.clone()).collect();
        assert_eq!((response.status, warnings), (status, vec![format!("299 platformd \"{expected}\"")]));
    }
    let file = cluster.data_dir("job.json");
    std::fs::write(&file, job.to_string()).unwrap();
    let output = platformd(&["job", "deploy", &file]).env("PLATFORMD_URL", api).output().unwrap();
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        format!("Warning: {expected}\nreport: unchanged\n")
    );
}
