//! Private service ports, with a client on another host. The hosts are network namespaces of the test.

use platformd::protocol::{IngressChanges, TrafficMode};
use platformd::testkit::test_not_run;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket};

use super::backend::Backend;
use super::dead_host::Host;
use super::front_door::exposed;
use super::harness::{Proxy, routes};
use super::raw::{GET, read_rest};
use super::udp::{ask, instance, udp_routes};

const LOCAL: &str = "198.51.100.1";
/// The kernel would not choose this one as the source of a reply.
const SECOND_LOCAL: &str = "198.51.100.3";
const REMOTE: &str = "198.51.100.2";

#[test]
fn admits_only_hosts_of_the_cluster_to_private_ports() {
    let (Some(local), Some(remote)) = (Host::create(), Host::create()) else {
        return test_not_run("cannot create network namespaces, which needs root and ip");
    };
    local.ip(&format!("link add near type veth peer name far netns {}", remote.0.id()));
    local.ip(&format!("address add {LOCAL}/24 dev near"));
    local.ip(&format!("address add {SECOND_LOCAL}/24 dev near"));
    local.ip("link set near up");
    remote.ip(&format!("address add {REMOTE}/24 dev far"));
    remote.ip("link set far up");
    local.run(|| tokio::runtime::Runtime::new().unwrap().block_on(use_ports(&local, &remote)));
}

async fn is_served(client: &Host, port: u16) -> bool {
    let stream = client.run(|| std::net::TcpStream::connect((LOCAL, port)).unwrap());
    stream.set_nonblocking(true).unwrap();
    let mut stream = TcpStream::from_std(stream).unwrap();
    stream.write_all(GET.as_bytes()).await.is_ok() && read_rest(stream).await.ends_with("web")
}

async fn use_ports(local: &Host, remote: &Host) {
    let mut proxy = Proxy::start_with(&["--listen=0.0.0.0", "--ingress-http=0.0.0.0:1080"]);
    let (mut agent, web) = (proxy.connect_agent().await, Backend::http("web").await);
    let mut table = vec![
        exposed(routes(1001, TrafficMode::Http, &[&web]), &["a"]),
        udp_routes(1002, &[&instance("u").await]),
    ];
    table.iter_mut().for_each(|service| service.exposure.is_private = true);
    agent.apply(table).await;
    assert!(is_served(local, 1001).await && is_served(remote, 1080).await);
    assert!(!is_served(remote, 1001).await);

    let hosts =
        |host: &str| IngressChanges { cluster_hosts: Some(vec![host.to_owned()]), ..Default::default() };
    agent.change(Vec::new(), hosts(REMOTE)).await;
    assert!(is_served(remote, 1001).await);
    assert!(proxy.replace().await.wait().success());
    assert!(is_served(remote, 1001).await);

    let socket = remote.run(|| std::net::UdpSocket::bind((REMOTE, 0)).unwrap());
    socket.set_nonblocking(true).unwrap();
    let socket = UdpSocket::from_std(socket).unwrap();
    socket.connect((SECOND_LOCAL, 1002)).await.unwrap();
    let several_packets = "x".repeat(4_000);
    assert_eq!(ask(&socket, &several_packets).await, format!("u{several_packets}"));

    proxy.connect_agent().await.change(Vec::new(), hosts("198.51.100.9")).await;
    assert!(!is_served(remote, 1001).await);
}
