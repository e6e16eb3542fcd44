//! Commands whose change makes the leader deploy or start apps wait for that, and exit with 6 if it fails.

use std::fs;
use std::path::Path;

use platformd::testkit::has_programs;
use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually};
use super::readiness::run;

fn app(cmd: &str) -> Value {
    json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "portDefinitions": [], "backoffSeconds": 0,
        "upgradeStrategy": {"minReadySeconds": 1}})
}

/// An app that fails if the secret `/value` is `bad`.
fn secret_user() -> Value {
    let mut app = app("test $VALUE != bad && exec sleep 1000");
    (app["secrets"], app["env"]) = (json!({"a": {"source": "/value"}}), json!({"VALUE": {"secret": "a"}}));
    app
}

fn set_secret(cluster: &Cluster, value: &str, flags: &str, code: i32) -> String {
    let file = cluster.data_dir("value");
    fs::write(&file, value).unwrap();
    run(&cluster.http[0], &format!("secret set --from-file /value={file}{flags}"), code)
}

#[test]
fn secret_set_reports_the_outcome_of_its_upgrade() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    assert!(!set_secret(&cluster, "one", "", 0).contains("Done"));
    apply(api, "/web", &secret_user());
    run(api, "wait web", 0);
    assert!(set_secret(&cluster, "bad", "", 6).contains("/web was rolled back"));
    // The app has this value, so the failure before does not count.
    set_secret(&cluster, "one", "", 0);
    assert!(set_secret(&cluster, "two", "", 0).contains("/web: 1 of 1 instances ready"));
    assert!(!set_secret(&cluster, "bad", " --detach", 0).contains("rolled back"));
}

#[test]
fn secret_set_says_that_a_failing_first_deployment_holds_the_value_back() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    set_secret(&cluster, "bad", "", 0);
    let mut user = secret_user();
    user["healthChecks"] = json!([{"protocol": "COMMAND", "command": {"value": "test $VALUE != bad"},
        "intervalSeconds": 2, "timeoutSeconds": 1}]);
    apply(api, "/web", &user);
    let printed = set_secret(&cluster, "good", "", 6);
    assert!(printed.contains("'platformd restart /web --force' tries the new value"), "{printed}");
    run(api, "restart /web --force", 0);
}

#[test]
fn kv_put_reports_the_outcome_of_its_upgrade() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    run(api, "kv put value one", 0);
    let mut user = app("test $VALUE != bad && exec sleep 1000");
    user["env"] = json!({"VALUE": {"kv": "value"}});
    apply(api, "/web", &user);
    run(api, "wait web", 0);
    assert!(run(api, "kv put value bad", 6).contains("/web was rolled back"));
    assert!(run(api, "kv put value two", 0).contains("/web: 1 of 1 instances ready"));
    let binary = cluster.data_dir("binary");
    fs::write(&binary, "a\0b").unwrap();
    assert!(run(api, &format!("kv put value @{binary}"), 6).contains("/web keeps the earlier value"));
}

/// Deploys a database, its migration and a service. From then on, the migration fails.
fn shop_whose_migration_breaks(cluster: &Cluster) {
    let (broken, file) = (cluster.data_dir("broken"), cluster.data_dir("shop.json"));
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let apps = json!([
        {"id": "db", "cmd": "echo rows >data/kept; exec sleep 1000", "cpus": 0.1, "mem": 32, "portDefinitions": [],
            "backup": {"pauseSeconds": 0}, "container": {"type": "MESOS", "volumes": [volume]}},
        {"id": "migrate", "cmd": format!("test ! -e {broken}"), "cpus": 0.1, "mem": 32, "portDefinitions": [],
            "completion": "required", "upgradeStrategy": {"maxAttempts": 1}, "dependencies": ["db"]},
        {"id": "web", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32, "portDefinitions": [], "dependencies": ["migrate"]},
    ]);
    fs::write(&file, json!({"id": "/shop", "apps": apps}).to_string()).unwrap();
    run(&cluster.http[0], &format!("deploy {file}"), 0);
    fs::write(broken, "").unwrap();
}

#[test]
fn recover_ends_when_its_migration_has_failed() {
    if !has_programs(&["restic"]) {
        return;
    }
    let cluster = Cluster::start(1, 1, "process");
    let (api, store) = (&cluster.http[0], cluster.data_dir("store"));
    shop_whose_migration_breaks(&cluster);
    fs::create_dir(&store).unwrap();
    run(api, &format!("volumes backup-to {store}"), 0);
    run(api, "volumes backup shop/db", 0);
    let printed = run(api, "volumes recover shop/db --yes --allow-unpaused --timeout 40s", 6);
    assert!(printed.contains("the data is in volume") && printed.contains("/shop/migrate"), "{printed}");
    assert!(!printed.contains("not done after"), "{printed}");
}

#[test]
fn import_fails_with_the_migration_that_it_causes() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, archive) = (&cluster.http[0], cluster.data_dir("db.tar"));
    shop_whose_migration_breaks(&cluster);
    let volume = eventually("the volume is listed", || {
        Some(cluster.ask("/v1/volumes")?.json()["volumes"][0]["id"].as_str()?.to_owned())
    });
    let dir = Path::new(&cluster.data_dir("agent0/volumes")).join(&volume);
    let tar = std::process::Command::new("tar").args(["-cf", &archive, "-C"]).arg(dir).arg("data").status();
    assert!(tar.unwrap().success());
    let line = format!("volumes import {archive} --app shop/db --replace {volume} --yes --timeout 40s");
    let printed = run(api, &line, 6);
    assert!(printed.contains("/shop/migrate") && !printed.contains("not done after"), "{printed}");
}
