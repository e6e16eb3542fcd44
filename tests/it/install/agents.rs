//! Agents with keys of their own.

use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use super::*;

#[test]
fn key_speaks_for_one_agent_until_it_is_removed() {
    let (first, _master, token) = Machine::first();
    let (one, other) = (Machine::new(), Machine::new());
    one.set_up(&["join", &token]).expect_success();
    other.set_up(&["join", &token]).expect_success();
    // Only a machine without a master is expected to run an agent.
    let idle = Machine::new();
    idle.set_up(&["join", &token, "--address", "127.0.0.2"]).expect_success();
    assert!(first.run(&["status"]).expect_success().contains(&format!("agents remove {}", idle.agent_id())));
    first.run(&["agents", "remove", &idle.agent_id()]).expect_success();

    let shared = first.path("agent.secret");
    let derive = ["secret", "agent", "--cluster-secret-file"];
    let secret = first.run(&[&derive[..], &[first.path(CLUSTER_SECRET).to_str().unwrap()]].concat());
    fs::write(&shared, secret.expect_success()).unwrap();
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o600)).unwrap();
    let with_file = |file: &Path| other.spawn_agent(&["--cluster-secret-file", file.to_str().unwrap()]);
    with_file(&one.path(AGENT_KEY)).wait_for_text("is not the agent that this key belongs to");
    with_file(&shared).wait_for_text("has joined with a key of its own");
    assert_eq!(first.list("agents").len(), 0);

    // An agent that has never registered loses its key, too. Its id is then free for the shared secret.
    first.run(&["agents", "remove", &other.agent_id()]).expect_success();
    other.spawn_agent(&[]).wait_for_text("this agent was removed");
    let _with_shared_secret = with_file(&shared);
    wait_for_ready(&other.agent, 200);
    first.run(&["agents", "remove", "--force", &other.agent_id()]).expect_error(1, "still in service");

    let agent = one.spawn_agent(&["--attributes", "name:one"]);
    wait_for_ready(&one.agent, 200);
    let mut app: Value = serde_json::from_str(include_str!("../../../examples/notes.json")).unwrap();
    app["constraints"] = serde_json::json!([["name", "IS", "one"]]);
    let file = first.path("notes.json");
    fs::write(&file, app.to_string()).unwrap();
    first.run(&["deploy", "--detach", file.to_str().unwrap()]).expect_success();
    crate::spawned::eventually("the volume is in use", || {
        first.run(&["volumes", "list"]).stdout.contains("in use").then_some(())
    });
    first.run(&["agents", "remove", &one.agent_id()]).expect_error(1, "its key is revoked, and its volumes");
    first.run(&["agents", "remove", "--force", &one.agent_id()]).expect_error(0, "no longer lists volume");
    agent.wait_for_text("this agent was removed");
    wait_for_ready(&one.agent, 503);
    assert_eq!(first.list("agents").len(), 1);
}

#[test]
fn agent_follows_a_rotation_of_the_cluster_secret() {
    let (first, master, _) = Machine::first();
    let agent = first.start_agent();
    first.run(&["run", "--name", "nap", "--", "sleep 600"]).expect_success();
    let (old, new) = (first.read(CLUSTER_SECRET), first.run(&["secret", "create"]).expect_success());
    let old_key = first.key()["masters"]["keys"][0].clone();
    for (text, old_position) in
        [(format!("{old}{new}"), Some(0)), (format!("{new}{old}"), Some(1)), (new, None)]
    {
        fs::write(first.path(CLUSTER_SECRET), &text).unwrap();
        master.signal(Signal::HUP);
        eventually("the agent has stored the keys", || {
            let keys = first.key()["masters"]["keys"].as_array().unwrap().clone();
            let position = keys.iter().position(|key| *key == old_key);
            (keys.len() == text.lines().count() && position == old_position).then_some(())
        });
    }
    drop(agent);
    let _agent = first.start_agent();
    let output = eventually("the agent runs a command", || {
        Some(first.run(&["exec", "nap", "echo", "hello"])).filter(|ended| ended.code == 0)
    });
    assert_eq!(output.stdout, "hello\n");
}

#[test]
fn agent_joins_again_after_a_restore_of_an_older_backup() {
    let (first, master, earlier_token) = Machine::first();
    let (backup, data_dir) = (first.path("backup"), first.path(MASTER_DIR));
    first.run(&["backup", "save", backup.to_str().unwrap()]).expect_success();
    let machine = Machine::new();
    machine.set_up(&["join", &first.create_token(&[])]).expect_success();
    let (agent, id) = (machine.start_agent(), machine.agent_id());

    drop(master);
    let secret = first.path("etc/platformd/cluster.secret");
    let [backup, data_dir, secret] = [&backup, &data_dir, &secret].map(|path| path.to_str().unwrap());
    let restore = ["backup", "restore", backup, "--data-dir", data_dir, "--cluster-secret-file", secret];
    assert!(first.run(&restore).expect_success().contains("platformd join"));
    let _master = first.start_master();
    agent.wait_for_text("restored from a backup older than its join");
    machine.set_up(&["join", &earlier_token]).expect_error(1, "revoked");
    machine.set_up(&["join", &first.create_token(&[])]).expect_success();
    wait_for_ready(&machine.agent, 200);
    assert_eq!(first.list("agents")[0]["id"], id);
}
