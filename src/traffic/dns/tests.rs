use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};

use super::respond::{Transport, respond};
use platformd_core::domain::ClusterId;
use platformd_core::endpoints::Catalog;
use platformd_core::protocol::MasterAddress;
use platformd_core::state::Command;
use platformd_core::testkit::{AppBuilder, TestCluster, an_agent, an_app};

/// Agents `n1.local` at 10.0.0.1 and `n2.local` at 10.0.0.2, and the given apps.
fn catalog(apps: &[AppBuilder]) -> Catalog {
    let mut cluster = TestCluster::default();
    cluster.record(vec![Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 }]);
    for n in 1..=2 {
        let agent =
            an_agent(&format!("a{n}")).hostname(&format!("n{n}.local")).address(&format!("10.0.0.{n}"));
        cluster.record(vec![agent.register()]);
    }
    if !apps.is_empty() {
        cluster.deploy_together(apps);
        cluster.settle();
    }
    let mut catalog = Catalog::of(&cluster.state);
    let master = |node, host: &str| MasterAddress {
        node,
        host: host.to_owned(),
        port: 5050,
        http_port: 8080,
        is_reachable: true,
    };
    catalog.set_masters(vec![master(2, "10.0.0.9"), master(1, "10.0.0.1")]);
    catalog
}

fn shop() -> AppBuilder {
    an_app("/shop/web")
        .instances(2)
        .service_ports(&[10_000, 10_001])
        .label("blue", "tag")
        .label("v1.2", "tag")
        .port_name(1, "admin")
}

struct Response {
    message: Message,
    size: usize,
}

fn ask_with(
    catalog: &Catalog,
    name: &str,
    kind: RecordType,
    transport: Transport,
    edns: Option<u16>,
) -> Response {
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    request.edns = edns.map(|size| {
        let mut edns = Edns::new();
        edns.set_max_payload(size);
        edns
    });
    let response = respond(catalog, &request.to_vec().unwrap(), transport, 0).unwrap();
    let message = Message::from_vec(&response).unwrap();
    assert_eq!((message.id, &message.queries), (request.id, &request.queries), "the question is echoed");
    Response { message, size: response.len() }
}

fn ask(catalog: &Catalog, name: &str, kind: RecordType) -> Message {
    ask_with(catalog, name, kind, Transport::Udp, None).message
}

/// Expects the answers in any order, as `dig +short` prints them.
#[track_caller]
fn check(catalog: &Catalog, name: &str, kind: RecordType, expected: &[&str]) {
    let message = ask(catalog, name, kind);
    let mut found: Vec<String> = message.answers.iter().map(|record| record.data.to_string()).collect();
    found.sort();
    assert_eq!(found, expected, "{name}");
    assert!(message.answers.iter().all(|record| record.ttl == 0), "{name}");
    assert!(message.authoritative, "{name}");
}

#[track_caller]
fn check_code(catalog: &Catalog, name: &str, kind: RecordType, code: ResponseCode) {
    let message = ask(catalog, name, kind);
    assert_eq!((message.response_code, message.answers.len()), (code, 0), "{name}");
    let has_soa = message.authorities.iter().any(|record| matches!(record.data, RData::SOA(_)));
    assert_eq!(has_soa, code != ResponseCode::Refused, "{name}");
}

#[test]
fn resolves_names_of_consul() {
    let catalog = catalog(&[shop()]);
    let both = ["10.0.0.1", "10.0.0.2"];
    for name in [
        "shop-web.service.consul.",
        "Shop-Web.Service.dc1.CONSUL.",
        "blue.shop-web.service.consul.",
        "v1.2.shop-web.service.consul.",
        "shop_web.service.consul.",
        "shop-web-admin.service.consul.",
        "_shop-web._tcp.service.consul.",
    ] {
        check(&catalog, name, RecordType::A, &both);
    }
    check(&catalog, "n2.local.node.consul.", RecordType::A, &["10.0.0.2"]);
    check(&catalog, "0a000007.addr.dc1.consul.", RecordType::A, &["10.0.0.7"]);
    check(&catalog, "consul.service.consul.", RecordType::A, &["10.0.0.1", "10.0.0.9"]);
    check(&catalog, "2.0.0.10.in-addr.arpa.", RecordType::PTR, &["n2.local.node.dc1.consul."]);
    check(&catalog, "consul.", RecordType::NS, &["ns.consul."]);
    for name in ["green.shop-web.service.consul.", "_shop-web._udp.consul.", "nope.node.consul.", "x.consul."]
    {
        check_code(&catalog, name, RecordType::A, ResponseCode::NXDomain);
    }
    check_code(&catalog, "shop-web.service.consul.", RecordType::AAAA, ResponseCode::NoError);
    check_code(&catalog, "example.com.", RecordType::A, ResponseCode::Refused);
    check_code(&catalog, "7.0.0.10.in-addr.arpa.", RecordType::PTR, ResponseCode::Refused);
}

#[test]
fn parents_of_tags_and_nodes_with_dots_exist() {
    let catalog = catalog(&[shop()]);
    for name in ["local.node.consul.", "LOCAL.node.dc1.consul.", "2.shop-web.service.consul."] {
        check_code(&catalog, name, RecordType::A, ResponseCode::NoError);
    }
    for name in ["cal.node.consul.", "3.shop-web.service.consul.", "_sctp.marathon.mesos."] {
        check_code(&catalog, name, RecordType::A, ResponseCode::NXDomain);
    }
}

#[test]
fn returns_ports_with_resolvable_targets() {
    let catalog = catalog(&[shop()]);
    for name in ["_shop-web._tcp.service.consul.", "_web-shop._tcp.marathon.mesos."] {
        let message = ask(&catalog, name, RecordType::SRV);
        assert!(!message.answers.is_empty(), "{name}");
        for record in &message.answers {
            let RData::SRV(service) = &record.data else { panic!("{record}") };
            assert!((31_000..32_000).contains(&service.port), "{record}");
            let additional = message.additionals.iter().find(|record| record.name == service.target);
            let resolved = ask(&catalog, &service.target.to_ascii(), RecordType::A);
            assert_eq!(resolved.answers[0].data, additional.unwrap().data);
        }
    }
    assert_eq!(ask(&catalog, "_web-shop._tcp.marathon.mesos.", RecordType::SRV).answers.len(), 4);
    assert_eq!(ask(&catalog, "_admin._web-shop._tcp.marathon.mesos.", RecordType::SRV).answers.len(), 2);
    check_code(&catalog, "_web-shop._udp.marathon.mesos.", RecordType::SRV, ResponseCode::NXDomain);
}

#[test]
fn resolves_names_of_mesos_dns() {
    let catalog = catalog(&[shop()]);
    check(&catalog, "web-shop.marathon.mesos.", RecordType::A, &["10.0.0.1", "10.0.0.2"]);
    check(&catalog, "web-shop.marathon.slave.mesos.", RecordType::A, &["10.0.0.1", "10.0.0.2"]);
    check(&catalog, "leader.mesos.", RecordType::A, &["10.0.0.9"]);
    check(&catalog, "master.mesos.", RecordType::A, &["10.0.0.1", "10.0.0.9"]);
    check(&catalog, "slave.mesos.", RecordType::A, &["10.0.0.1", "10.0.0.2"]);
    check_code(&catalog, "shop-web.marathon.mesos.", RecordType::A, ResponseCode::NXDomain);
}

#[test]
fn marks_truncated_answers_and_returns_all_over_tcp() {
    let large = an_app("/web").instances(100).cpus(0.01).mem(1.0).service_ports(&[10_000]);
    let catalog = catalog(&[large]);
    let name = "web.service.consul.";
    let ask = |transport, edns| ask_with(&catalog, name, RecordType::SRV, transport, edns);
    for (edns, size_max) in [(None, 512), (Some(100), 512), (Some(800), 800), (Some(4096), 1232)] {
        let Response { message, size } = ask(Transport::Udp, edns);
        assert!(message.truncation && message.additionals.is_empty(), "{edns:?}");
        assert!(size <= size_max && !message.answers.is_empty(), "{size} bytes, {edns:?}");
        assert_eq!(message.edns.is_some(), edns.is_some());
    }
    let all = ask(Transport::Tcp, None).message;
    assert_eq!((all.truncation, all.answers.len()), (false, 100));
}

#[test]
fn uses_same_ttl_for_negative_and_positive_answers() {
    let catalog = catalog(&[shop()]);
    for ttl in [0, 5] {
        let ask = |name: &str| {
            let mut request = Message::query();
            request.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
            let response = respond(&catalog, &request.to_vec().unwrap(), Transport::Udp, ttl);
            Message::from_vec(&response.unwrap()).unwrap()
        };
        let found = ask("shop-web.service.consul.");
        assert!(found.answers.len() == 2 && found.answers.iter().all(|record| record.ttl == ttl));
        let missing = ask("none.service.consul.");
        let [authority] = &missing.authorities[..] else { panic!("{missing:?}") };
        let RData::SOA(soa) = &authority.data else { panic!("{authority:?}") };
        assert_eq!((authority.ttl, soa.minimum), (ttl, ttl));
    }
}

#[test]
fn spreads_clients_over_instances() {
    let catalog = catalog(&[shop()]);
    let first = |_| ask(&catalog, "shop-web.service.consul.", RecordType::A).answers[0].data.to_string();
    let found: std::collections::BTreeSet<String> = (0..100).map(first).collect();
    assert_eq!(found.len(), 2);
}

#[test]
fn fails_until_the_state_is_known() {
    let message = ask(&Catalog::default(), "web.service.consul.", RecordType::A);
    assert_eq!(message.response_code, ResponseCode::ServFail, "clients ask the next server");
}

#[test]
fn answers_or_ignores_invalid_messages() {
    let catalog = catalog(&[]);
    let respond = |message: &[u8]| respond(&catalog, message, Transport::Udp, 0);
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii("a.consul.").unwrap(), RecordType::A));
    let query = query.to_vec().unwrap();
    for length in 0..query.len() {
        let response = respond(&query[..length]).map(|response| Message::from_vec(&response).unwrap());
        let code = response.as_ref().map(|response| response.response_code);
        assert_eq!(code, (length >= 12).then_some(ResponseCode::FormErr), "{length} bytes");
    }
    let answer = respond(&query).unwrap();
    assert_eq!(respond(&answer), None, "a response");
}

#[tokio::test]
async fn queues_a_burst_of_connections() {
    // The port that is free for TCP may be taken for UDP.
    for _ in 0..10 {
        let bound = super::DnsServer::bind(([127, 0, 0, 1], 0).into(), std::time::Duration::ZERO).await;
        if let Ok(server) = bound {
            return platformd_base::testkit::assert_queues_a_burst(server.address().unwrap());
        }
    }
    panic!("no free port");
}
