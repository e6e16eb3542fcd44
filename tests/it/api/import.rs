//! `platformd import` from recorded responses of Marathon, and from another platformd.

use axum::Router;
use axum::routing::get;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::proxy::{Served, leader};
use crate::spawned::platformd;

const GROUP: &str = include_str!("marathon/recorded/group.json");
const INFO: &str = include_str!("marathon/recorded/info.json");

/// Runs the command to its end. Returns the exit code and the output.
async fn import(here: &Served, from: &str, flags: &'static [&'static str]) -> (i32, String) {
    let mut command =
        platformd(&[&["import", "--detach", "--from", from, "--url", &here.address], flags].concat());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    here.api.settle();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Apps and groups without their versions.
async fn content(served: &Served) -> Value {
    fn without_versions(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(without_versions),
            Value::Object(fields) => {
                fields.retain(|name, _| !["version", "versionInfo"].contains(&name.as_str()));
                fields.values_mut().for_each(without_versions);
            }
            _ => {}
        }
    }
    let mut root = served.api.get("/v2/groups").await.json();
    without_versions(&mut root);
    root
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_recorded_marathon() {
    let marathon = Router::new()
        .route("/v2/groups", get(|| async { ([("content-type", "application/json")], GROUP) }))
        .route("/v2/info", get(|| async { ([("content-type", "application/json")], INFO) }));
    let marathon = Router::new().nest("/service/marathon", marathon);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let from = format!("http://{}/service/marathon", listener.local_addr().unwrap());
    let stop = CancellationToken::new();
    platformd::env::spawn(platformd::api::serve(listener, marathon, 256, stop.clone()));
    let here = leader().await;

    let (code, output) = import(&here, &from, &["--dry-run"]).await;
    assert_eq!(code, 0, "{output}");
    for part in [
        "/tools/datadog-agent    new     5 instances",
        "/tools/datadog-agent: needs agents with --allow privileged,host-volumes=/proc/mounts,host-volumes=/sys/",
        "Dry run: nothing was changed.",
    ] {
        assert!(output.contains(part), "{part}\n{output}");
    }
    assert!(here.api.state().apps.is_empty());

    let (code, output) = import(&here, &from, &[]).await;
    assert_eq!(code, 0, "{output}");
    let registry = here.api.get("/v2/apps/tools/docker/registry").await.json()["app"].clone();
    assert_eq!((&registry["ports"], &registry["mem"]), (&json!([5000]), &json!(4096)));
    here.api.get("/v2/groups/tools/log").await.expect_status(200);

    let index = here.api.state().index;
    let (code, output) = import(&here, &from, &[]).await;
    assert_eq!((code, here.api.state().index), (0, index), "{output}");
    assert!(output.ends_with("Nothing to change.\n"), "{output}");

    here.api.put("/v2/apps/tools/docker/registry", json!({"mem": 1})).await.expect_status(200);
    here.api.app("/own", 1).await;
    let (_, output) = import(&here, &from, &["--dry-run", "tools/docker"]).await;
    assert!(
        output.contains("/tools/docker/registry  changed  mem\n") && !output.contains("datadog"),
        "{output}"
    );
    import(&here, &from, &[]).await;
    assert_eq!(here.api.get("/v2/apps/tools/docker/registry").await.json()["app"]["mem"], 4096);
    here.api.get("/v2/apps/own").await.expect_status(200);
    stop.cancel();
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_other_platformd_completely() {
    let (there, here) = (leader().await, leader().await);
    let group = json!({"id": "/shop", "enforceRole": true, "groups": [{"id": "front", "dependencies": ["/shop/db"],
        "apps": [{"id": "web", "cmd": "serve", "instances": 2, "placement": {"strategy": "binpack"},
                  "upgradeStrategy": {"minimumHealthCapacity": 1, "maximumOverCapacity": 1, "drainSeconds": 5}}]}]});
    there.api.post("/v2/groups", group).await.expect_status(201);
    there.api.settle();
    there.api.app("/shop/db", 1).await;
    let (code, output) = import(&here, &there.address, &[]).await;
    assert_eq!(code, 0, "{output}");
    assert_eq!(content(&here).await, content(&there).await);
    let (code, output) = import(&here, &there.address, &[]).await;
    assert!(code == 0 && output.contains("unchanged") && output.contains("Nothing to change."), "{output}");
    let (code, output) = import(&here, "http://127.0.0.1:1", &[]).await;
    assert!(code == 1 && output.contains("name another with --from"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_app_with_volumes_stopped_until_a_user_starts_it() {
    let (there, here) = (leader().await, leader().await);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let db = json!({"id": "/db", "cmd": "serve", "instances": 2, "container": {"type": "MESOS", "volumes": [volume]}});
    there.api.post("/v2/apps", db).await.expect_status(201);
    let instances = async || here.api.get("/v2/apps/db").await.json()["app"]["instances"].clone();
    for _ in 0..2 {
        let (code, output) = import(&here, &there.address, &[]).await;
        assert!(
            code == 0 && output.contains("stays stopped") && output.contains("'platformd scale /db 2'"),
            "{output}"
        );
        assert_eq!(instances().await, 0);
    }
    here.api.patch("/v2/apps/db", json!({"instances": 1})).await.expect_status(200);
    here.api.settle();
    import(&here, &there.address, &[]).await;
    assert_eq!(instances().await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn gives_pods_no_service_port_of_imported_apps() {
    let (there, here) = (leader().await, leader().await);
    there.api.post("/v2/apps", json!({"id": "/web", "cmd": "serve", "ports": [0]})).await.expect_status(201);
    let container = json!({"name": "web", "exec": {"command": {"shell": "serve"}},
        "resources": {"cpus": 0.1, "mem": 32}, "endpoints": [{"name": "http", "hostPort": 0}]});
    there.api.post("/v2/pods", json!({"id": "/pod", "containers": [container]})).await.expect_status(201);
    let (code, output) = import(&here, &there.address, &[]).await;
    assert_eq!(code, 0, "{output}");
    let endpoints = here.api.get("/v1/endpoints").await.json();
    assert_eq!(endpoints["conflicts"], json!([]), "{endpoints}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replaces_running_deployment_only_with_force() {
    let (there, here) = (leader().await, leader().await);
    there.api.app("/web", 1).await;
    let lock = json!({"cmd": "other", "instances": 1});
    here.api.put("/v2/apps/web", lock).await.expect_status(201);
    let (code, output) = import(&here, &there.address, &[]).await;
    assert!(code == 1 && output.contains("pass --force"), "{output}");
    here.api.put("/v2/apps/web", json!({"cmd": "another"})).await.expect_status(200);
    let (code, output) = import(&here, &there.address, &["--force"]).await;
    assert_eq!(code, 0, "{output}");
    assert_eq!(here.api.get("/v2/apps/web").await.json()["app"]["cmd"], "sleep 100");
}
