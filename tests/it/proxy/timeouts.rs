//! The response timeout of a port.

use std::time::Duration;

use platformd::endpoints::RoutingTable;
use platformd::protocol::TrafficMode;
use platformd::testkit::{TestCluster, an_agent, an_app};

use super::backend::Backend;
use super::harness::{Proxy, endpoint, free_port, routes};
use super::raw::exchange;

#[tokio::test(flavor = "multi_thread")]
async fn frozen_instance_holds_a_request_only_for_the_time_in_its_label() {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").with_proxy().register()]);
    let app = an_app("/web").service_ports(&[10_000]).label("PLATFORMD_0_MODE", "http");
    cluster.deploy(&app.label("PLATFORMD_0_RESPONSE_TIMEOUT", "2"));
    let limit = RoutingTable::of(&cluster.state).services().next().unwrap().exposure.response_timeout;
    assert_eq!(limit, Some(Duration::from_secs(2)));

    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    // The kernel accepts its connections.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let working = Backend::http("a").await;
    let mut service = routes(port, TrafficMode::Http, &[&working]);
    let mut stalled = service.clone();
    stalled.endpoints = vec![endpoint("frozen", frozen.local_addr().unwrap().port())];
    (stalled.exposure.response_timeout, service.exposure.response_timeout) =
        (limit, Some(Duration::from_secs(60)));
    for (routes, status) in [(stalled, "504"), (service, "200")] {
        agent.apply(vec![routes]).await;
        let response = exchange(port, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
}
