//! `platformd leave`.

use serde_json::json;

use super::*;

/// With the login that `init` has stored on `first`.
fn leave(machine: &Machine, first: &Machine, flags: &[&str]) -> Ended {
    let logins = machine.path("config/platformd/contexts.json");
    if !logins.exists() {
        fs::create_dir_all(logins.parent().unwrap()).unwrap();
        fs::copy(first.path("config/platformd/contexts.json"), logins).unwrap();
    }
    machine.run(&[&["leave", "--root", machine.root.path().to_str().unwrap()], flags].concat())
}

fn files_of_platformd(machine: &Machine) -> Vec<String> {
    let relative = |path: PathBuf| path.strip_prefix(machine.root.path()).unwrap().display().to_string();
    machine
        .files()
        .into_keys()
        .map(relative)
        .filter(|path| path.starts_with("etc") || path.starts_with("var"))
        .collect()
}

#[test]
fn moves_instances_and_keeps_volumes() {
    let (first, _master, token) = Machine::first();
    let machine = Machine::new();
    machine.set_up(&["join", &token]).expect_success();
    let mut agent = machine.start_agent();
    first.deploy(&json!({"id": "/nap", "cmd": "exec sleep 600", "cpus": 0.1, "mem": 16}));
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    first.deploy(&json!({"id": "/db", "cmd": "echo $$ >data/pid; exec sleep 600", "cpus": 0.1, "mem": 16,
        "container": {"type": "MESOS", "volumes": [volume]}}));
    let _first_agent = first.start_agent();

    machine
        .run(&[
            "leave",
            "--root",
            machine.root.path().to_str().unwrap(),
            "--url",
            &format!("http://{}", first.http),
        ])
        .expect_error(1, "platformd login");
    leave(&machine, &first, &[]).expect_error(1, "of /db on");
    assert!(first.list("agents").iter().all(|agent| agent["drain"].is_null()));

    let output = leave(&machine, &first, &["--force"]).expect_success();
    assert!(output.contains("Persistent volumes"), "{output}");
    assert!(agent.wait().success());
    let [file] = files_of_platformd(&machine).try_into().unwrap();
    assert!(file.contains("/volumes/"), "{file}");
    let task = machine.read(&file).trim().parse().unwrap();
    assert!(platformd::env::process_identity::ProcessIdentity::find(task).is_none_or(|it| !it.exists()));
    assert_eq!(
        first.list("agents").iter().map(|it| it["id"].clone()).collect::<Vec<_>>(),
        [first.agent_id()]
    );
    first.run(&["wait", "nap"]).expect_success();

    machine.set_up(&["join", &token]).expect_success();
    let _agent = machine.start_agent();
    eventually("the volume is listed", || first.run(&["volumes"]).stdout.contains("unclaimed").then_some(()));
}

#[test]
fn keeps_the_quorum_and_the_state_of_the_last_master() {
    let (first, mut first_master, _) = Machine::first();
    leave(&first, &first, &[]).expect_error(1, "the only master");
    let ((second, mut second_master), (third, third_master)) = (first.add_master(&[]), first.add_master(&[]));
    first.wait_for_voters(3);
    drop(third_master);
    leave(&first, &first, &[]).expect_error(1, "no majority");
    let _third_master = third.start_master();

    // The leader leaves.
    assert!(leave(&first, &first, &[]).stderr.contains("two masters are left"));
    assert!(first_master.wait().success());
    assert!(
        files_of_platformd(&first).iter().all(|file| file.contains("/backups/")),
        "{:?}",
        files_of_platformd(&first)
    );
    leave(&second, &first, &[]).expect_success();
    assert!(second_master.wait().success());
    third.as_admin(&["kv", "put", "written", "alone"]).expect_success();
    // A master lists those that have reported in the last 15 s.
    eventually("the cluster has forgotten both", || {
        (!third.as_admin(&["status"]).expect_success().contains("attention")).then_some(())
    });

    let output = leave(&third, &first, &["--local"]).expect_success();
    assert!(output.contains("The master's state") && third.path(CLUSTER_SECRET).exists(), "{output}");
    assert!(third.path(MASTER_DIR).join("identity.json").exists() && !third.path(SETTINGS).exists());
}
