//! An agent that cannot close ports gets no newly private one, and keeps the apps that it has.

use platformd::domain::AgentInfo;
use platformd::state::Command;
use platformd::testkit::{AppBuilder, TestCluster, an_agent, an_app};

use super::{by_agent, cluster};

fn private(id: &str) -> AppBuilder {
    an_app(id).service_ports(&[0]).label("PLATFORMD_0_PRIVATE", "true")
}

fn lose_firewall(cluster: &mut TestCluster) {
    let info =
        Box::new(AgentInfo { firewall_problem: Some("no nft".into()), ..an_agent("a1").run(2).info() });
    cluster.record(vec![Command::RegisterAgent {
        info,
        held_ports: Default::default(),
        identity_token: None,
    }]);
}

fn deploy(cluster: &mut TestCluster, app: &AppBuilder) {
    cluster.deploy(app);
    cluster.settle();
}

#[test]
fn app_leaves_an_agent_without_a_firewall_when_it_becomes_private() {
    let mut cluster = cluster(2);
    lose_firewall(&mut cluster);
    deploy(&mut cluster, &an_app("/web").service_ports(&[0]).instances(2));
    assert_eq!(by_agent(&cluster, "/web"), [1, 1]);
    for command in ["first", "second"] {
        deploy(&mut cluster, &private("/web").instances(2).cmd(command));
        assert_eq!(by_agent(&cluster, "/web"), [0, 2]);
    }
}

#[test]
fn private_app_upgrades_and_starts_again_where_it_has_run() {
    let mut cluster = cluster(1);
    deploy(&mut cluster, &private("/db"));
    lose_firewall(&mut cluster);
    let stops_first = || private("/db").upgrade(0.0, 0.0).cmd("third");
    for app in [private("/db").cmd("second"), stops_first(), stops_first().instances(0), stops_first()] {
        deploy(&mut cluster, &app);
        assert!(cluster.state.deployments.is_empty());
    }
    assert_eq!(by_agent(&cluster, "/db"), [1]);
    deploy(&mut cluster, &private("/late"));
    assert_eq!(by_agent(&cluster, "/late"), [0]);
}
