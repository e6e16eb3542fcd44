//! Machines that return after the cluster has given up their tasks.

use std::net::TcpStream;

use platformd::protocol::ToRemovedAgent;
use platformd::transport::{Dialed, Purpose, Security};
use serde_json::json;

use super::*;

const STILL_CALLS: &str = "was removed, but still calls";

/// Deploys an app with a volume on the only agent. Returns the directory of its process in `/proc`, and a file of its volume.
fn deploy_database(master: &Machine, agent: &Machine, ports: &Value) -> (PathBuf, PathBuf) {
    let mut app: Value = serde_json::from_str(include_str!("../../../examples/notes.json")).unwrap();
    (app["cmd"], app["portDefinitions"]) = (json!("echo $$ >data/pid; exec sleep 600"), ports.clone());
    fs::write(master.path("app.json"), app.to_string()).unwrap();
    master.run(&["deploy", "--detach", master.path("app.json").to_str().unwrap()]).expect_success();
    eventually("the app runs", || {
        let volume = fs::read_dir(agent.path("var/lib/platformd/agent/volumes")).ok()?.next()?.ok()?;
        let file = volume.path().join("data/pid");
        Some((Path::new("/proc").join(fs::read_to_string(&file).ok()?.strip_suffix('\n')?), file))
    })
}

fn is_running(process: &Path) -> bool {
    process.join("cwd").read_link().is_ok()
}

#[test]
fn removed_agent_stops_its_tasks_and_ports_until_it_joins_again() {
    let (first, master, token) = Machine::first();
    let machine = Machine::new();
    machine.set_up(&["join", &token]).expect_success();
    let start_agent = || machine.start(&["agent", "--runtime", "process", "--proxy", "127.0.0.1"]);
    let (agent, address) = (start_agent(), free_addresses(1).remove(0));
    let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let wait_for_port = |is_open: bool| {
        eventually(&format!("the port is open: {is_open}"), || {
            (TcpStream::connect(&address).is_ok() == is_open).then_some(())
        });
    };
    let (process, file) = deploy_database(&first, &machine, &json!([{"port": port}]));
    wait_for_port(true);
    drop(agent);
    first.run(&["agents", "remove", "--force", &machine.agent_id()]).expect_success();
    drop(master);
    let _master = first.start_master();
    first.wait_for_status(STILL_CALLS, false);
    assert!(is_running(&process));

    let agent = start_agent();
    eventually("the task ends", || (!is_running(&process)).then_some(()));
    wait_for_port(false);
    first.wait_for_status(STILL_CALLS, true);

    // A reboot.
    drop(agent);
    kill_tasks_below(machine.root.path());
    let agent = start_agent();
    agent.wait_for_text("this agent was removed");
    wait_for_port(false);

    machine.set_up(&["join", &token]).expect_success();
    first.wait_for_status(STILL_CALLS, false);
    wait_for_port(true);
    assert!(file.exists());
}

#[tokio::test]
async fn revoked_key_gets_only_its_removal_or_the_leader() {
    let (first, _master, _) = Machine::first();
    first.run(&["agents", "remove", &first.agent_id()]).expect_success();
    let (second, _standby) = first.add_master(&[]);
    eventually("the standby has the removal", || {
        let members = first.list("members");
        (members.len() == 2 && members.iter().all(|it| it["entriesBehind"] == 0)).then_some(())
    });
    let (security, key) = (Security::load_for_agent(&first.path(AGENT_KEY)).unwrap(), first.key());
    let call = async |address| {
        let dialed = security.dial_with_any_key(address, Purpose::Agent).await.unwrap();
        let Dialed::Revoked(mut connection) = dialed else { panic!("the key was accepted") };
        let message = connection.receive::<ToRemovedAgent>().await.unwrap().unwrap();
        assert!(!matches!(connection.receive::<serde::de::IgnoredAny>().await, Ok(Some(_))));
        message
    };
    assert_eq!(call(&second.cluster).await, ToRemovedAgent::Redirect { leader: Some(first.cluster.clone()) });
    assert!(matches!(call(&first.cluster).await, ToRemovedAgent::Removed { .. }));
    for purpose in
        [Purpose::AgentImages, Purpose::Exec, Purpose::Api, Purpose::Masters, Purpose::MasterImages]
    {
        assert!(security.dial_with_any_key(&first.cluster, purpose).await.is_err(), "{purpose:?}");
    }
    assert_eq!(first.key(), key);
}

#[test]
fn keeps_tasks_after_a_restore_from_between_its_removal_and_its_next_join() {
    let (first, master, token) = Machine::first();
    let (machine, backup, data_dir) = (Machine::new(), first.path("backup"), first.path(MASTER_DIR));
    machine.set_up(&["join", &token]).expect_success();
    first.run(&["agents", "remove", &machine.agent_id()]).expect_success();
    first.run(&["backup", "save", backup.to_str().unwrap()]).expect_success();
    machine.set_up(&["join", &token]).expect_success();
    let agent = machine.start_agent();
    let (process, _) = deploy_database(&first, &machine, &json!([]));
    drop(master);
    let secret = first.path("etc/platformd/cluster.secret");
    let [backup, data_dir, secret] = [&backup, &data_dir, &secret].map(|path| path.to_str().unwrap());
    let restore = ["backup", "restore", backup, "--data-dir", data_dir, "--cluster-secret-file", secret];
    first.run(&restore).expect_success();
    let _master = first.start_master();
    agent.wait_for_text("does not know this agent's key");
    assert!(is_running(&process) && !agent.text().contains("this agent was removed"));
}

#[test]
fn removed_agent_with_the_shared_secret_stops_its_tasks_when_it_registers() {
    let (first, _master, _) = Machine::first();
    first.run(&["agents", "remove", &first.agent_id()]).expect_success();
    let (id, secret) = (first.agent_id(), first.path(CLUSTER_SECRET));
    let shared = first.run(&["secret", "agent", "--cluster-secret-file", secret.to_str().unwrap()]);
    fs::write(first.path(AGENT_KEY), shared.expect_success()).unwrap();
    let agent = first.start_agent();
    let (process, file) = deploy_database(&first, &first, &json!([]));
    drop(agent);
    eventually("the agent is removed", || {
        (first.run(&["agents", "remove", "--force", &id]).code == 0).then_some(())
    });
    assert!(is_running(&process));
    let _agent = first.start_agent();
    eventually("the task ends", || (!is_running(&process)).then_some(()));
    assert!(file.exists());
}
