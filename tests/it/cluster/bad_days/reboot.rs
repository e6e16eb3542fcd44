//! A machine that restarts while no master runs.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use hickory_proto::op::ResponseCode;
use platformd::testkit::has_programs;
use serde_json::json;

use crate::cluster::dns::ask;
use crate::cluster::harness::{Cluster, apply, eventually, get, kill_tasks_below};
use crate::cluster::host_names::{HELLO, free_port};
use crate::cluster::readiness::run;
use crate::spawned::free_addresses;

#[test]
fn serves_https_service_ports_and_dns_from_its_copy() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut cluster = Cluster::start(1, 0, "process");
    let (api, port) = (cluster.http[0].clone(), free_port());
    let [https, dns] = free_addresses(2).try_into().unwrap();
    cluster.proxy = "127.0.0.2";
    cluster.add_agent();
    cluster.proxy = "127.0.0.3";
    cluster.agent_flags = ["--ingress-https", &https, "--dns", &dns].map(str::to_owned).to_vec();
    cluster.add_agent();
    let app = json!({
        "cmd": HELLO, "cpus": 0.1, "mem": 16, "instances": 2, "constraints": [["hostname", "UNIQUE"]],
        "portDefinitions": [{"port": port.parse::<u16>().unwrap()}], "labels": {"PLATFORMD_0_HOST": "shop.example.com"},
    });
    apply(&api, "/shop", &app);
    let tasks = cluster.running("/shop", 2);
    let authority = cluster.data_dir("hosts.pem");
    eventually("the host has a certificate", || {
        run(&api, "cert list", 0).contains("do not trust").then_some(())
    });
    std::fs::write(&authority, run(&api, "ca --hosts", 0)).unwrap();
    let answers = || {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--noproxy", "*", "--cacert", &authority, "--connect-to", &format!("::{https}")]);
        let body = String::from_utf8(curl.arg("https://shop.example.com/").output().unwrap().stdout).unwrap();
        body.starts_with("hello from /shop").then_some(())
    };
    eventually("the site answers", answers);
    let (dir, copy) = (cluster.data_dir("agent1"), format!("{}/traffic.copy", cluster.data_dir("agent1")));
    eventually("the copy has the certificate and both tasks, in routes and catalog", || {
        let text = String::from_utf8_lossy(&std::fs::read(&copy).ok()?).into_owned();
        let has_tasks = tasks.iter().all(|task| text.matches(task["id"].as_str().unwrap()).count() == 2);
        (has_tasks && text.contains("PRIVATE KEY")).then_some(())
    });
    assert_eq!(Path::new(&copy).metadata().unwrap().permissions().mode() & 0o777, 0o600);

    cluster.masters[0] = None;
    cluster.agents[1] = None;
    kill_tasks_below(Path::new(&dir));
    eventually("the machine is down", || answers().is_none().then_some(()));
    cluster.start_agent(1);
    eventually("the site answers again", answers);
    assert_eq!(get(&format!("127.0.0.3:{port}"), "/").unwrap().status, 200);
    let other_machine = (ResponseCode::NoError, vec!["127.0.0.2".to_owned()]);
    eventually("DNS lists only the instance that runs", || {
        ask(&dns, "shop.service.consul.").filter(|answer| *answer == other_machine)
    });
    // Another program gets the port of the ended task, and no request.
    let ended = tasks.iter().find(|task| task["host"] == "127.0.0.3").unwrap();
    let squatter = std::net::TcpListener::bind(format!("127.0.0.3:{}", ended["ports"][0])).unwrap();
    squatter.set_nonblocking(true).unwrap();
    assert!((0..10).all(|_| answers().is_some()) && squatter.accept().is_err());

    drop(squatter);
    cluster.start_master(0);
    eventually("the leader's routes replace the copy", || {
        ask(&dns, "shop.service.consul.").filter(|(_, addresses)| addresses.len() == 2)
    });
}
