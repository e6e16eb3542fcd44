//! What resolvers and Consul's clients see of a cluster.

use std::net::UdpSocket;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use serde_json::{Value, json};

use crate::cluster::harness::{Cluster, apply, eventually, get};
use crate::spawned::free_addresses;

/// The code and the answers. As a resolver does, accepts only a response from the address of `server`.
pub fn ask(server: &str, name: &str, class: DNSClass) -> Option<(ResponseCode, Vec<String>)> {
    let mut query = Query::query(Name::from_ascii(name).unwrap(), RecordType::A);
    query.set_query_class(class);
    let mut request = Message::query();
    request.add_query(query);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    socket.connect(server).unwrap();
    socket.send(&request.to_vec().unwrap()).unwrap();
    let mut buffer = [0; 2048];
    let length = socket.recv(&mut buffer).ok()?;
    let response = Message::from_vec(&buffer[..length]).unwrap();
    Some((response.response_code, response.answers.iter().map(|record| record.data.to_string()).collect()))
}

/// A cluster whose agent answers DNS queries on `host`, and its port.
fn with_dns(host: &str) -> (Cluster, String) {
    let port = free_addresses(1)[0].replace("127.0.0.1:", "");
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--dns".to_owned(), format!("{host}:{port}")];
    cluster.add_agent();
    eventually("the agent has the catalog", || {
        ask(&format!("127.0.0.1:{port}"), "leader.mesos.", DNSClass::IN)
            .filter(|(_, found)| !found.is_empty())
    });
    (cluster, port)
}

#[test]
fn parents_of_names_exist() {
    let (_cluster, port) = with_dns("127.0.0.1");
    let code = |name: &str| eventually(name, || ask(&format!("127.0.0.1:{port}"), name, DNSClass::IN)).0;
    for parent in [
        "service.consul.",
        "node.dc1.consul.",
        "addr.dc1.consul.",
        "_tcp.service.consul.",
        "_tcp.consul.",
        "_tcp.marathon.mesos.",
        "_udp.marathon.mesos.",
        "marathon.slave.mesos.",
        "addr.mesos.",
    ] {
        assert_eq!(code(parent), ResponseCode::NoError, "{parent}");
    }
    assert_eq!(code("missing.service.consul."), ResponseCode::NXDomain);
}

#[test]
fn refuses_other_classes_than_internet() {
    let (_cluster, port) = with_dns("127.0.0.1");
    let answer =
        eventually("a response", || ask(&format!("127.0.0.1:{port}"), "leader.mesos.", DNSClass::CH));
    assert_eq!(answer, (ResponseCode::Refused, Vec::new()));
}

#[test]
fn answers_from_the_address_that_was_asked() {
    let mut wildcards = vec!["0.0.0.0"];
    wildcards.extend(UdpSocket::bind("[::1]:0").is_ok().then_some("[::]"));
    for wildcard in wildcards {
        let (_cluster, port) = with_dns(wildcard);
        let second = format!("127.0.0.2:{port}");
        let (_, found) =
            eventually("a response from 127.0.0.2", || ask(&second, "leader.mesos.", DNSClass::IN));
        assert_eq!(found, ["127.0.0.1"], "{wildcard}");
    }
}

#[test]
fn app_without_ports_has_a_name_in_mesos_only() {
    let (cluster, port) = with_dns("127.0.0.1");
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "portDefinitions": [],
        "upgradeStrategy": {"minReadySeconds": 0}});
    apply(&cluster.http[0], "/shop/worker", &app);
    let ask = |name: &str| ask(&format!("127.0.0.1:{port}"), name, DNSClass::IN);
    for name in ["worker-shop.marathon.mesos.", "worker-shop.marathon.slave.mesos."] {
        eventually(name, || ask(name).filter(|(_, found)| *found == ["127.0.0.1"]));
    }
    assert_eq!(eventually("a response", || ask("shop-worker.service.consul.")).0, ResponseCode::NXDomain);
    assert_eq!(get(&cluster.http[0], "/v1/catalog/services").unwrap().json(), json!({"consul": []}));
}

#[test]
fn agent_self_names_the_leader() {
    let cluster = Cluster::start(3, 0, "process");
    eventually("all masters name the leader", || {
        let leader = cluster.leader();
        let is_right = |n: usize| {
            let own = get(&cluster.http[n], "/v1/agent/self").unwrap().json();
            let stats = &own["Stats"]["consul"];
            stats["leader"] == (n == leader).to_string().as_str()
                && stats["leader_addr"] == cluster.cluster_address(leader)
                && stats["server"] == "true"
        };
        (0..3).all(is_right).then_some(())
    });
}

#[test]
fn instances_without_requests_are_critical() {
    let cluster = Cluster::start(1, 1, "process");
    let app = |greeting: &str| {
        json!({"cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 32, "portDefinitions": [{"port": 0}],
            "env": {"GREETING": greeting}, "upgradeStrategy": {"minReadySeconds": 0, "bakeSeconds": 600}})
    };
    apply(&cluster.http[0], "/web", &app("old"));
    let old = cluster.running("/web", 1).remove(0);
    apply(&cluster.http[0], "/web", &app("new"));
    let state = eventually("the old instance gets no requests", || {
        let checks = get(&cluster.http[0], "/v1/health/checks/web")?.json();
        let is_old = |check: &&Value| check["ServiceID"] == format!("{}_0", old["id"].as_str().unwrap());
        let check = checks.as_array()?.iter().find(is_old)?;
        check["Output"].as_str()?.contains("receives no requests").then(|| check["Status"].clone())
    });
    assert_eq!(state, "critical");
    assert_eq!(get(&cluster.http[0], "/v1/health/state/warning").unwrap().body, "[]");
}
