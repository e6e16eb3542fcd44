//! DNS of masters and agents.

pub mod discovery;

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use serde_json::json;

use super::harness::{Cluster, apply, eventually, http};
use crate::spawned::free_addresses;

/// The code and the answers; `None` without a response.
pub(super) fn ask(server: &str, name: &str) -> Option<(ResponseCode, Vec<String>)> {
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    socket.send_to(&request.to_vec().unwrap(), server.parse::<SocketAddr>().unwrap()).unwrap();
    let mut buffer = [0; 2048];
    let length = socket.recv(&mut buffer).ok()?;
    let response = Message::from_vec(&buffer[..length]).unwrap();
    Some((response.response_code, response.answers.iter().map(|record| record.data.to_string()).collect()))
}

#[test]
fn agent_answers_while_all_masters_are_away() {
    let dns = free_addresses(1).remove(0);
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--dns".to_owned(), dns.clone()];
    cluster.add_agent();
    let app = json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 32, "portDefinitions": [{"port": 0}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    });
    apply(&cluster.http[0], "/shop/web", &app);
    let resolved = (ResponseCode::NoError, vec!["127.0.0.1".to_owned()]);
    let name = "shop-web.service.consul.";
    eventually("the app is found", || (ask(&dns, name)? == resolved).then_some(()));

    cluster.masters[0] = None;
    assert_eq!(eventually("the agent answers", || ask(&dns, name)), resolved, "without masters");
    cluster.start_master(0);
    eventually("the app is removed", || {
        http(&cluster.http[0], "DELETE", "/v2/apps/shop/web", &[], "").filter(|answer| answer.status == 200)
    });
    eventually("the name is gone", || (ask(&dns, name)?.0 == ResponseCode::NXDomain).then_some(()));

    let copy = cluster.data_dir("agent0/traffic.copy");
    eventually("the agent has stored a copy", || std::fs::metadata(&copy).ok());
    cluster.masters[0] = None;
    cluster.agents[0].as_mut().unwrap().kill();
    std::fs::remove_file(copy).unwrap();
    cluster.start_agent(0);
    let unknown = eventually("the agent answers", || ask(&dns, name));
    assert_eq!(
        unknown.0,
        ResponseCode::ServFail,
        "an agent without a copy must not say that a name does not exist"
    );
}
