//! Host names in routing tables, and private ports.

use std::process::Command as Process;

use platformd::agent::{FirewallRules, PortsAndAddresses};
use platformd::endpoints::{AppHosts, RoutingTable, ServiceRoutes};
use platformd::state::ClusterState;
use platformd::testkit::{TestCluster, an_agent, an_app, has_programs, test_not_run};

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").with_proxy().register()]);
    cluster
}

fn hosts(service: &ServiceRoutes) -> Vec<String> {
    service.exposure.hosts.iter().map(ToString::to_string).collect()
}

#[test]
fn host_has_instances_throughout_a_change_of_its_service_port() {
    let mut cluster = cluster();
    let app = |port| an_app("/web").service_ports(&[port]).label("PLATFORMD_0_HOST", "a.example");
    cluster.deploy(&app(10_000));
    cluster.settle();
    cluster.deploy(&app(10_001));
    let mut ports = Vec::new();
    let mut check = |state: &ClusterState| {
        let table = RoutingTable::of(state);
        let named: Vec<_> = table.services().filter(|service| hosts(service) == ["a.example"]).collect();
        assert!(named.len() == 1 && !named[0].endpoints.is_empty(), "{table:?}");
        ports.push(named[0].service_port);
    };
    check(&cluster.state);
    cluster.settle_with(&mut check);
    check(&cluster.state);
    ports.dedup();
    assert_eq!(ports, [10_000, 10_001]);
}

#[test]
fn routes_follow_an_agent_to_its_new_address() {
    let mut cluster = cluster();
    cluster.deploy(&an_app("/web").service_ports(&[10_000]));
    cluster.settle();
    let before = cluster.state.clone();
    let mut table = RoutingTable::of(&before);
    cluster.record(vec![an_agent("a1").with_proxy().hostname("192.0.2.9").register()]);
    assert!(table.update(&before, &cluster.state));
    assert_eq!(table.services().next().unwrap().endpoints[0].host, "192.0.2.9");
}

#[test]
fn label_takes_localhost_name_from_the_app_that_has_it_by_default() {
    let (mut cluster, mut table) = (cluster(), RoutingTable::new(AppHosts::WithLocalhost));
    cluster.put(&an_app("/shop/api").service_ports(&[10_000]));
    let before = cluster.state.clone();
    table.update(&ClusterState::default(), &before);
    assert_eq!(table.services().map(hosts).collect::<Vec<_>>(), [["shop-api.localhost"]]);
    cluster.put(&an_app("/web").service_ports(&[10_001]).label("PLATFORMD_0_HOST", "shop-api.localhost"));
    table.update(&before, &cluster.state);
    let expected = [vec![], vec!["shop-api.localhost", "web.localhost"]];
    assert_eq!(table.services().map(hosts).collect::<Vec<_>>(), expected);
}

/// Runs in namespaces of its own. Port 31000 is forwarded as the engine does it; `$1` to `$3` are rules.
const FIREWALL_SCRIPT: &str = r#"
set -eu
mount -t tmpfs none /run
ip netns add outside
ip link add host0 type veth peer name out0 netns outside
ip address add 192.0.2.1/24 dev host0
ip link set host0 up
ip link set lo up
for address in 192.0.2.2 192.0.2.3; do ip -n outside address add "$address/24" dev out0; done
ip -n outside link set out0 up
nft 'add table ip engine; add chain ip engine nat { type nat hook prerouting priority -100; }
     add rule ip engine nat tcp dport 31000 dnat to 192.0.2.1:8000'
"$0" hello --port 8000 >/dev/null &
answers() { ip netns exec outside curl -sf -o /dev/null --noproxy '*' --interface "$@" http://192.0.2.1:31000; }
member() { answers 192.0.2.2 --retry 30 --retry-all-errors --retry-delay 1; }
stranger() { if answers 192.0.2.3 --connect-timeout 1; then echo open; else echo closed; fi; }
member
echo "$1" | nft -f -
stranger
member
echo "$2" | nft -f -
stranger
member
echo "$3" | nft -f -
answers 192.0.2.3
nft list tables
"#;

#[test]
fn firewall_admits_only_hosts_of_the_cluster_to_private_ports() {
    if !has_programs(&["curl"]) {
        return;
    }
    let in_namespaces = || {
        let mut command = Process::new("unshare");
        command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c"]);
        command
    };
    if !in_namespaces().arg("nft list tables && ip link").output().is_ok_and(|it| it.status.success()) {
        return test_not_run("needs root, nft and ip");
    }
    let trusted = Some(
        ["192.0.2.2/32", "192.0.2.0/31", "192.0.2.1/32", "2001:db8::2/128"]
            .map(|it| it.parse().unwrap())
            .into(),
    );
    let private = |ports: &[u16]| PortsAndAddresses {
        host_ports: ports.iter().copied().collect(),
        ..Default::default()
    };
    let first = FirewallRules {
        private: private(&[31_000]),
        trusted,
        networks: ["172.18.0.1/16".parse().unwrap()].into(),
        ..FirewallRules::default()
    };
    let after_restart = FirewallRules { private: private(&[31_000, 31_001]), ..FirewallRules::default() };
    let scripts = [first, after_restart, FirewallRules::default()].map(|rules| rules.script("test"));
    let output =
        in_namespaces().arg(FIREWALL_SCRIPT).arg(crate::spawned::binary()).args(scripts).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "closed\nclosed\ntable ip engine\n", "{output:?}");
}
