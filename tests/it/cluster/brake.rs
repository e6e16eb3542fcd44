//! The brake with real masters, agents, proxies and name servers.

use std::collections::BTreeSet;

use hickory_proto::rr::DNSClass;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::dns::discovery::ask;
use super::harness::{Cluster, apply, eventually, get};
use crate::spawned::{free_addresses, kill_tasks_below, platformd};

const HOSTS: [&str; 3] = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];

/// A cluster of one master without agents, and the address of its name server.
fn start_master() -> (Cluster, String) {
    let dns = free_addresses(1).remove(0);
    let flags = vec!["--agent-timeout", "3s", "--agent-restart-grace", "1s", "--dns", dns.clone().leak()];
    (Cluster::start_with(1, 0, "process", flags.leak()), dns)
}

/// An app and its service port.
fn web(instances: u64) -> (Value, u16) {
    let port: u16 = free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap();
    let app = json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 16, "instances": instances,
        "portDefinitions": [{"port": port}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    });
    (app, port)
}

fn run(cluster: &Cluster, args: &[&str]) -> String {
    let output =
        platformd(args).env("PLATFORMD_URL", format!("http://{}", cluster.http[0])).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn wait_for_brake(cluster: &Cluster, field: &str, value: &Value) {
    let what = format!("{field} of the brake is {value}");
    eventually(&what, || cluster.ask("/v1/status").filter(|it| it.json()["brake"][field] == *value));
}

fn wait_for_addresses(server: &str, app: &str, expected: &[&str]) {
    eventually(&format!("{server} resolves {app} to {expected:?}"), || {
        let (_, mut addresses) = ask(server, &format!("{app}.service.consul."), DNSClass::IN)?;
        addresses.sort();
        (addresses == expected).then_some(())
    });
}

fn task_ids(tasks: &[Value]) -> BTreeSet<String> {
    tasks.iter().map(|task| task["id"].to_string()).collect()
}

#[test]
fn keeps_instances_of_agents_that_are_cut_off_and_avoids_dead_hosts() {
    let (mut cluster, dns) = start_master();
    for host in HOSTS {
        cluster.proxy = host;
        cluster.add_agent();
    }
    let (app, port) = web(3);
    apply(&cluster.http[0], "/web", &app);
    let before = task_ids(&cluster.running("/web", 3));
    let signal = |agents: std::ops::Range<usize>, signal| {
        cluster.agents[agents].iter().flatten().for_each(|agent| agent.signal(signal));
    };
    let request = || get(&format!("{}:{port}", HOSTS[2]), "/").map(|it| it.status);
    eventually("the service port answers", || request().filter(|status| *status == 200));

    signal(0..3, Signal::STOP);
    wait_for_brake(&cluster, "agentsUnreachable", &json!(3));
    wait_for_addresses(&dns, "web", &HOSTS);
    let status = run(&cluster, &["status"]);
    assert!(
        status.contains("brake: the instances of 3 unreachable agents are not replaced before"),
        "{status}"
    );
    assert!(run(&cluster, &["explain", "/web"]).contains("The brake is on"));
    assert!(cluster.ask("/metrics").unwrap().body.contains("platformd_brake{cause=\"lost_agents\"} 1"));
    for n in (0..3).rev() {
        signal(n..n + 1, Signal::CONT);
        eventually("the agent has returned", || {
            assert_eq!(request(), Some(200));
            let unreachable = cluster.ask("/v1/status")?.json()["brake"]["agentsUnreachable"].as_u64();
            (unreachable.unwrap_or(0) == n as u64).then_some(())
        });
    }
    wait_for_brake(&cluster, "cause", &Value::Null);
    assert_eq!(task_ids(&cluster.running("/web", 3)), before);

    for agent in ["agent0", "agent1"] {
        kill_tasks_below(cluster.data_dir(agent).as_ref());
    }
    wait_for_brake(&cluster, "agentsUnreachable", &json!(2));
    wait_for_addresses(&dns, "web", &HOSTS[2..]);
    let endpoints = cluster.ask("/v1/endpoints").unwrap().body;
    assert_eq!(HOSTS.map(|host| endpoints.contains(host)), [false, false, true], "{endpoints}");
    (0..10).for_each(|_| assert_eq!(request(), Some(200)));
    assert_eq!(run(&cluster, &["brake", "release"]), "Released the brake.\n");
    eventually("the third host runs all instances", || {
        cluster.running("/web", 3).iter().all(|task| task["host"] == HOSTS[2]).then_some(())
    });
    assert_eq!(run(&cluster, &["brake", "release"]), "The brake is not on.\n");
}

#[test]
fn names_of_apps_that_the_backup_lacks_resolve_until_the_release() {
    let (mut cluster, master_dns) = start_master();
    let (first_dns, second_dns) = (free_addresses(1).remove(0), free_addresses(1).remove(0));
    cluster.proxy = HOSTS[0];
    cluster.agent_flags = vec!["--dns".to_owned(), first_dns.clone()];
    cluster.add_agent();
    let backup = cluster.data_dir("backup");
    run(&cluster, &["backup", "save", &backup]);
    let (app, port) = web(1);
    apply(&cluster.http[0], "/new", &app);
    wait_for_addresses(&first_dns, "new", &HOSTS[..1]);
    // Names and routes reach the agent separately.
    let request = || get(&format!("{}:{port}", HOSTS[0]), "/").map(|it| it.status);
    eventually("the service port answers", || request().filter(|status| *status == 200));

    cluster.wipe_master(0);
    run(&cluster, &["backup", "restore", &backup, "--data-dir", &cluster.data_dir("master0")]);
    cluster.start_master(0);
    wait_for_brake(&cluster, "agentsNotReported", &json!(0));
    cluster.proxy = "off";
    cluster.agent_flags = vec!["--dns".to_owned(), second_dns.clone()];
    cluster.add_agent();
    let servers = [&master_dns, &second_dns, &first_dns];
    servers.iter().for_each(|server| wait_for_addresses(server, "new", &HOSTS[..1]));
    let passing = cluster.ask("/v1/health/service/new?passing").unwrap().json();
    assert_eq!(passing.as_array().unwrap().len(), 1, "{passing}");
    assert_eq!(request(), Some(200));
    let difference = "  /new: is not in the restored state; the release stops 1 task\n";
    let status = run(&cluster, &["status"]);
    assert!(status.contains(difference), "{status}");

    assert_eq!(run(&cluster, &["brake", "release"]), format!("Released the brake.\n{difference}"));
    servers.iter().for_each(|server| wait_for_addresses(server, "new", &[]));
    eventually("the service port is closed", || request().is_none().then_some(()));
}
