//! An agent that cannot close ports gets no newly private one, and keeps the apps that it has.

use std::time::Duration;

use platformd::domain::{AgentInfo, TaskState};
use platformd::state::Command;
use platformd::testkit::{AppBuilder, TestCluster, an_agent, an_app};

use super::{by_agent, cluster};

fn private(id: &str) -> AppBuilder {
    an_app(id).service_ports(&[0]).label("PLATFORMD_0_PRIVATE", "true")
}

fn lose_firewall(cluster: &mut TestCluster) {
    register(cluster, AgentInfo { firewall_problem: Some("no nft".into()), ..an_agent("a1").run(2).info() });
}

fn register(cluster: &mut TestCluster, info: AgentInfo) {
    cluster.record(vec![Command::RegisterAgent {
        info: Box::new(info),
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

/// The scheduler sees the instance pending before the agent registers again, as after a reboot.
fn fail_task(cluster: &mut TestCluster, app: &str) {
    let instance = cluster.counted_instances(app).remove(0);
    cluster.report_state(&instance, TaskState::Failed);
    assert_eq!(cluster.place().placements, [], "the app backs off");
}

#[test]
fn pending_instance_returns_to_its_agent_after_that_has_lost_its_firewall() {
    let mut cluster = cluster(1);
    deploy(&mut cluster, &private("/db"));
    fail_task(&mut cluster, "/db");
    lose_firewall(&mut cluster);
    cluster.run_for(Duration::from_secs(5));
    assert_eq!(by_agent(&cluster, "/db"), [1]);
}

#[test]
fn pending_instance_needs_a_firewall_again_once_its_agent_has_one() {
    let mut cluster = cluster(1);
    deploy(&mut cluster, &private("/db"));
    lose_firewall(&mut cluster);
    deploy(&mut cluster, &private("/db").cmd("second"));
    fail_task(&mut cluster, "/db");
    register(&mut cluster, an_agent("a1").run(3).info());
    register(&mut cluster, AgentInfo { firewall_problem: Some("no nft".into()), ..an_agent("a2").info() });
    cluster.mark_unreachable("a1");
    cluster.run_for(Duration::from_secs(5));
    assert_eq!(by_agent(&cluster, "/db"), [0, 0]);
}
