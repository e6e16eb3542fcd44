//! Ports that projects publish, although the ingress or a master has them, and ports with both TCP and UDP.

use platformd::protocol::{ServiceRoutes, SharedPort, TrafficMode};
use platformd::testkit::{has_programs, test_not_run};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::backend::Backend;
use super::dead_host::Host;
use super::front_door::{FrontDoor, app, certificate};
use super::harness::{Proxy, endpoint, routes, until};
use super::raw::{GET, read_rest};
use super::udp::ask;

fn shared(mut service: ServiceRoutes, port: SharedPort) -> ServiceRoutes {
    service.exposure.shared = Some(port);
    service
}

#[tokio::test(flavor = "multi_thread")]
async fn gives_unknown_hosts_to_the_default_route() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (web, plain, secure) =
        (Backend::http("web").await, Backend::http("plain").await, Backend::http("tls").await);
    // An app with a certificate of its own.
    let (mut inner, own) = (FrontDoor::start(&[]).await, certificate("own", &["own.test"]));
    inner.agent.apply(vec![app(&secure, &["own.test"])]).await;
    inner.serve(&own).await;

    let mut door = FrontDoor::start(&[]).await;
    let endpoints = vec![endpoint("inner", inner.https)];
    let table = vec![
        app(&web, &["shop.test"]),
        shared(routes(door.http, TrafficMode::Tcp, &[&plain]), SharedPort::Http),
        shared(ServiceRoutes { endpoints, ..routes(door.https, TrafficMode::Tcp, &[]) }, SharedPort::Https),
    ];
    assert_eq!(door.agent.apply(table.clone()).await.closed_ports, []);
    door.serve(&certificate("shop", &["shop.test"])).await;
    assert!(door.proxy.replace().await.wait().success());
    assert_eq!(door.curl("https://shop.test/", &[]).await, "web");
    assert_eq!(door.curl("http://shop.test/", &[]).await, "web");
    for url in ["http://own.test/", "http://127.0.0.1/", "http://own.test/.well-known/acme-challenge/t"] {
        assert_eq!(door.curl(url, &[]).await, "plain", "{url}");
    }
    assert_eq!(door.status("https://shop.test/", &["-H", "Host: own.test"]).await, "404");
    std::fs::write(door.proxy.socket.with_extension("pem"), &own.chain).unwrap();
    assert_eq!(door.curl("https://own.test/", &[]).await, "tls");

    door.proxy.connect_agent().await.apply(table[..1].to_vec()).await;
    assert_eq!(door.status("http://own.test/", &[]).await, "404");
    assert_eq!(door.try_curl("https://own.test/", &[]).await.status.code(), Some(35));
}

#[test]
fn leaves_loopback_to_the_api_and_forwards_both_protocols() {
    let Some(host) = Host::create() else {
        return test_not_run("cannot create network namespaces, which needs root and ip");
    };
    host.ip("address add 198.51.100.1/32 dev lo");
    host.run(|| tokio::runtime::Runtime::new().unwrap().block_on(use_api_port(&host)));
}

async fn answers(address: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect((address, 8080)).await else { return false };
    stream.write_all(GET.as_bytes()).await.is_ok() && read_rest(stream).await.ends_with("web")
}

async fn use_api_port(host: &Host) {
    let (mut proxy, web) = (Proxy::start_with(&["--listen=0.0.0.0"]), Backend::http("web").await);
    let echo = UdpSocket::bind(("127.0.0.1", web.port)).await.unwrap();
    tokio::spawn(async move {
        let (_, peer) = echo.recv_from(&mut [0; 16]).await.unwrap();
        echo.send_to(b"pong", peer).await.unwrap();
    });
    let mut service = shared(routes(8080, TrafficMode::Tcp, &[&web]), SharedPort::Api);
    service.exposure.has_udp = true;
    assert_eq!(proxy.connect_agent().await.apply(vec![service]).await.closed_ports, []);
    let _master = TcpListener::bind("127.0.0.1:8080").await.expect("loopback is free");
    assert!(answers("198.51.100.1").await);
    assert!(proxy.replace().await.wait().success());
    assert!(answers("198.51.100.1").await);

    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect("198.51.100.1:8080").await.unwrap();
    assert_eq!(ask(&client, "ping").await, "pong");

    host.ip("address add 198.51.100.2/32 dev lo");
    until("a new address answers", async || answers("198.51.100.2").await).await;
}
