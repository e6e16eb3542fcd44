//! The volume of a project, unpacked secrets and apps that end, with a real engine.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use platformd::testkit::image::{TestImage, docker};
use serde_json::{Value, json};

use super::harness::{Cluster, Response, eventually, get, http};
use super::readiness::run;

fn service(image: &str, name: &str, cmd: &str) -> Value {
    json!({"id": name, "cmd": cmd, "cpus": 0.1, "mem": 32, "networks": [{"mode": "container/bridge"}],
        "backoffSeconds": 0, "upgradeStrategy": {"minReadySeconds": 1},
        "container": {"type": "DOCKER", "docker": {"image": image}, "portMappings": [],
            "volumes": [{"containerPath": "/data", "project": "data", "mode": "RW"}]}})
}

fn post(api: &str, apps: &[Value], secrets: &Value) -> Response {
    let body = json!({"definitions": [{"id": "/shop", "apps": apps}], "secrets": secrets}).to_string();
    eventually("a leader answers", || {
        let response = http(api, "POST", "/v1/definitions", &[("Content-Type", "application/json")], &body)?;
        (response.status != 503).then_some(response)
    })
}

fn deploy(api: &str, apps: &[Value], secrets: &Value) -> Value {
    let response = post(api, apps, secrets);
    assert_eq!(response.status, 200, "{}", response.body);
    wait_for_deployments(api);
    response.json()
}

fn wait_for_deployments(api: &str) {
    eventually("the deployment ends", || get(api, "/v2/deployments").filter(|it| it.json() == json!([])));
}

/// The id of the only volume with this status, and the path of its directory `data`.
fn volume(cluster: &Cluster, api: &str, status: &str) -> (String, PathBuf) {
    eventually(&format!("a volume is {status}"), || {
        let listed = get(api, "/v1/volumes")?.json();
        let id = listed["volumes"].as_array()?.iter().find(|it| it["status"] == status)?["id"]
            .as_str()?
            .to_owned();
        let dir = |n| PathBuf::from(cluster.data_dir(&format!("agent{n}/volumes/{id}/data")));
        Some((id.clone(), (0..cluster.agents.len()).map(dir).find(|dir| dir.exists())?))
    })
}

/// An image with a directory `/data` that belongs to the user `app`, and has a file and a link to the host's `/etc`.
fn image_with_files(tag: &str) -> Option<TestImage> {
    let image = TestImage::with_instructions(tag, &["USER app"])?;
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "mkdir -m 750 data; echo seed >data/log; ln -s /etc data/link; id=$(docker create {0}); \
         tar --owner=1002 --group=1003 -c data | docker cp - $id:/ && docker commit $id {0}; s=$?; docker rm $id; exit $s",
        image.name()
    );
    let output = Command::new("sh").args(["-c", &script]).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    Some(image)
}

#[test]
fn shares_a_volume_that_starts_with_the_files_of_the_image_and_outlives_the_project() {
    let Some(image) = image_with_files("project-data") else { return };
    let mut cluster = Cluster::start(3, 2, "docker");
    let leader = cluster.leader();
    let api = &cluster.http[(leader + 1) % 3].clone();
    let db = |version: &str| {
        let cmd = format!(
            "trap 'sleep 1; echo stop {version} >>/data/log; exit' TERM; echo start {version} >>/data/log; \
             while :; do sleep 0.1; done"
        );
        service(image.name(), "db", &cmd)
    };
    let mut reader = service(image.name(), "reader", "echo x >/data/wrong; cat /data/log; exec sleep 1000");
    reader["container"]["volumes"][0]["mode"] = json!("RO");
    (reader["instances"], reader["dependencies"]) = (json!(2), json!(["db"]));
    deploy(api, &[db("1"), reader.clone()], &json!({}));
    let (id, dir) = volume(&cluster, api, "inUse");
    let log = |expected: &str| {
        eventually(expected, || (fs::read_to_string(dir.join("log")).unwrap() == expected).then_some(()));
    };
    log("seed\nstart 1\n");
    let metadata = dir.metadata().unwrap();
    assert_eq!((metadata.uid(), metadata.mode() & 0o777), (1002, 0o750));
    assert!(dir.join("link").is_symlink());
    eventually("both readers see the files", || {
        (run(api, "logs /shop/reader", 0).matches("seed").count() == 2).then_some(())
    });
    assert!(!dir.join("wrong").exists());
    assert_eq!(docker(&["ps", "--all", "--quiet", "--filter", "name=pd-files-shop_db"]), Ok(String::new()));

    cluster.masters[leader] = None;
    deploy(api, &[db("2"), reader.clone()], &json!({}));
    log("seed\nstart 1\nstop 1\nstart 2\n");
    let renamed = post(api, &[service(image.name(), "postgres", "true")], &json!({}));
    assert!(renamed.status == 422 && renamed.body.contains("--prune"), "{}", renamed.body);

    assert_eq!(http(api, "DELETE", "/v2/groups/shop", &[], "").unwrap().status, 200);
    wait_for_deployments(api);
    assert_eq!(volume(&cluster, api, "deleted").0, id);
    assert_eq!(get(api, "/v1/volumes").unwrap().json()["volumes"][0]["retention"], "unlimited");
    let again = deploy(api, &[db("3")], &json!({}));
    assert!(again["warnings"][0]["message"].as_str().unwrap().contains("earlier volume"), "{again}");
    log("seed\nstart 1\nstop 1\nstart 2\nstop 2\nstart 3\n");
}

#[test]
fn imports_the_volume_of_a_stopped_project() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    deploy(api, &[service(image.name(), "db", "echo started >>/data/log; exec sleep 1000")], &json!({}));
    let (first, _) = volume(&cluster, api, "inUse");
    let archive = cluster.data_dir("volume.tar");
    assert!(run(api, &format!("volumes export {first} {archive}"), 1).contains("platformd stop /shop"));
    run(api, "stop /shop/db", 0);
    eventually("the volume is free", || {
        crate::spawned::platformd(&["volumes", "export", "--url", api, &first, &archive])
            .output()
            .ok()
            .filter(|it| it.status.success())
    });
    let import = format!("volumes import {archive} --app /shop --agent localhost");
    assert!(run(api, &import, 1).contains("already has a volume"));
    run(api, &format!("{import} --replace {first}"), 0);
    run(api, "scale /shop/db 1", 0);
    let (second, dir) = volume(&cluster, api, "inUse");
    eventually("the copy is used", || {
        (fs::read_to_string(dir.join("log")).unwrap() == "started\nstarted\n").then_some(())
    });
    assert_ne!(second, first);
    assert_eq!(volume(&cluster, api, "deleted").0, first);
}

#[test]
fn runs_a_migration_once_for_each_release_with_the_secrets_of_that_release() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    let secrets = |script: &str| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("run.sh"), script).unwrap();
        let mut tar = Command::new("tar");
        let archive =
            tar.args(["--mode=755", "--mtime=@0", "-cz", "run.sh"]).current_dir(dir.path()).output().unwrap();
        json!({"/shop/script": STANDARD.encode(archive.stdout)})
    };
    let mut migrate = service(image.name(), "migrate", "/opt/run.sh");
    migrate["completion"] = json!("required");
    migrate["secrets"] = json!({"script": {"source": "/shop/script"}});
    let script = json!({"containerPath": "/opt/run.sh", "secret": "script", "unpack": true});
    migrate["container"]["volumes"].as_array_mut().unwrap().push(script);
    let release = |version: &str| {
        let mut web =
            service(image.name(), "web", &format!("echo web {version} >>/data/log; exec sleep 1000"));
        web["dependencies"] = json!(["migrate"]);
        web["healthChecks"] =
            json!([{"protocol": "COMMAND", "command": {"argv": ["cat", "/data/log"]}, "delaySeconds": 0}]);
        [migrate.clone(), web]
    };
    let good = secrets("#!/bin/sh\nsleep 1; echo migrated >>/data/log\n");
    deploy(api, &release("1"), &good);
    let (_, dir) = volume(&cluster, api, "inUse");
    let log = |expected: &str| {
        eventually(expected, || (fs::read_to_string(dir.join("log")).unwrap() == expected).then_some(()));
    };
    assert!(run(api, "ps", 0).contains("finished"));
    deploy(api, &release("1"), &good);
    log("migrated\nweb 1\n");
    deploy(api, &release("2"), &good);
    log("migrated\nweb 1\nmigrated\nweb 2\n");

    let before = cluster.running("/shop/web", 1);
    deploy(api, &release("3"), &secrets("#!/bin/sh\nexit 3\n"));
    assert_eq!(cluster.running("/shop/web", 1)[0]["id"], before[0]["id"]);
    log("migrated\nweb 1\nmigrated\nweb 2\n");

    let revision = || get(api, "/v1/secrets").unwrap().json()["secrets"].clone();
    let (stored, mut invalid) = (revision(), release("4"));
    invalid[1]["dependencies"] = json!(["web"]);
    assert_eq!(post(api, &invalid, &good).status, 422);
    assert_eq!(revision(), stored, "a refused deployment sets no secret");
}

#[test]
fn runs_the_check_of_the_image_and_keeps_its_output() {
    let check = "HEALTHCHECK CMD echo not yet; test -e /data/up";
    let Some(image) = TestImage::with_instructions("image-check", &[check]) else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    let mut web = service(image.name(), "web", "exec sleep 1000");
    web["healthChecks"] = json!([{"protocol": "COMMAND", "delaySeconds": 0, "intervalSeconds": 1,
        "gracePeriodSeconds": 0, "maxConsecutiveFailures": 2}]);
    let id = post(api, &[web], &json!({})).json()["started"]["deploymentId"].as_str().unwrap().to_owned();
    eventually("the failure has the check's output", || {
        get(api, &format!("/v1/deployments/{id}")).filter(|it| it.body.contains("not yet"))
    });
    fs::write(volume(&cluster, api, "inUse").1.join("up"), "").unwrap();
    wait_for_deployments(api);
}

#[test]
fn refuses_a_published_port_that_another_app_has() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    let web = |name: &str, port: u16| {
        json!({"id": name, "instances": 0, "networks": [{"mode": "project"}], "container": {"type": "DOCKER",
            "docker": {"image": "unused"}, "portMappings": [{"containerPort": 80, "servicePort": port}]}})
    };
    let refused = |apps: &[Value]| {
        let response = post(api, apps, &json!({}));
        assert!(
            response.status == 422 && response.body.contains("already published by"),
            "{}",
            response.body
        );
    };
    refused(&[web("a", 80), web("b", 80)]);
    deploy(api, &[web("a", 80), web("b", 81)], &json!({}));
    refused(&[web("c", 80)]);
    refused(&[json!({"id": "plain", "cmd": "true", "instances": 0, "portDefinitions": [{"port": 81}]})]);
    deploy(api, &[web("a", 81), web("b", 80)], &json!({}));
}
