//! What `platformd volumes` prints, and when it returns.

use serde_json::{Value, json};

use super::harness::{Process, apply, eventually, get, kill_tasks_below, task_ports};
use super::readiness::run;

/// Also stops the tasks if the test fails.
struct StateDir(tempfile::TempDir);

impl Drop for StateDir {
    fn drop(&mut self) {
        kill_tasks_below(self.0.path());
    }
}

#[test]
fn shows_retention_of_dev_and_waits_for_a_swap() {
    let dir = StateDir(tempfile::tempdir().unwrap());
    let line = format!(
        "dev --http 127.0.0.1:0 --cluster 127.0.0.1:0 --dns off --proxy off --runtime process --volume-retention 3d \
         --resources cpus:4;mem:4096;{} --data-dir {}",
        task_ports(),
        dir.0.path().join("state").display()
    );
    let mut dev = Process::start(&line.split(' ').collect::<Vec<_>>());
    let api = &dev.word_after("API      http://");
    eventually("dev is ready", || get(api, "/ready").filter(|it| it.status == 200));
    for command in ["volumes restore 12345678", "volumes purge 12345678 --yes", "volumes export 12345678 -"] {
        let printed = run(api, command, 1);
        assert!(printed.starts_with("error: Volume '12345678' does not exist"), "{printed}");
    }

    let mut app: Value = serde_json::from_str(include_str!("../../../examples/notes.json")).unwrap();
    app["upgradeStrategy"] =
        json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0, "minReadySeconds": 1});
    let volume = |status: &str, field: &str| {
        let listed = get(api, "/v1/volumes")?.json();
        let found =
            listed["volumes"].as_array()?.iter().find(|it| it["status"] == status && !it[field].is_null());
        Some(found?["id"].as_str()?.to_owned())
    };
    apply(api, "/notes", &app);
    let logs = || crate::spawned::platformd(&["logs", "--url", api, "notes"]).output().unwrap().stdout;
    let first =
        eventually("the task writes", || volume("inUse", "id").filter(|_| logs() == b"start number 1\n"));
    run(api, "wait notes", 0);
    run(api, "stop notes", 0);
    eventually("the volume is measured", || volume("stopped", "usedBytes"));
    let archive = dir.0.path().join("notes.tar");
    run(api, &format!("volumes export {first} {}", archive.display()), 0);
    run(api, &format!("volumes import {} --app notes --replace {first}", archive.display()), 0);
    assert_eq!(eventually("the retention has begun", || volume("deleted", "expiresAt")), first);
    let list = run(api, "volumes list", 0);
    assert!(list.contains("in 3d\n"), "{list}");

    run(api, "start notes", 0);
    let replaced = eventually("the copy is in use", || volume("inUse", "id"));
    let printed = run(api, &format!("volumes restore {first} --replace {replaced}"), 0);
    assert!(printed.contains("/notes: 1 of 1 instances ready"), "{printed}");
    assert_eq!(run(api, "logs notes", 0), "start number 2\n");
}
