//! Single instances prefer the host of their project.

use platformd::domain::{AgentId, MachineReport, Network, Volume};
use platformd::state::Command;
use platformd::testkit::{AppBuilder, TestCluster, an_app};
use platformd::what_if::{MoveLimits, Simulation, rebalance};

use super::{by_agent, cluster};

fn service(name: &str) -> AppBuilder {
    let app = an_app(&format!("/shop/{name}")).bridged("shop:1", &[]);
    app.with(|spec| {
        spec.networks = vec![Network::Project { aliases: Vec::new(), membership: Default::default() }];
    })
}

fn database() -> AppBuilder {
    let volume = Volume { container_path: "/data".into(), project: Some("data".into()), ..Volume::default() };
    service("db").upgrade(0.0, 0.0).with(|spec| spec.container.as_mut().unwrap().volumes.push(volume))
}

fn deploy(cluster: &mut TestCluster, apps: &[AppBuilder]) {
    cluster.deploy_together(apps);
    cluster.settle();
}

#[track_caller]
fn host(cluster: &TestCluster, name: &str) -> AgentId {
    let counts = by_agent(cluster, &format!("/shop/{name}"));
    assert_eq!(counts.iter().sum::<usize>(), 1, "{name}");
    AgentId::new(format!("a{}", counts.iter().position(|count| *count == 1).unwrap() + 1))
}

#[test]
fn keeps_single_instances_together_through_upgrades_and_drains_and_spreads_replicas() {
    let mut cluster = cluster(3);
    deploy(&mut cluster, &[service("a"), service("b"), service("c"), service("web").instances(3)]);
    let first = host(&cluster, "a");
    assert_eq!(by_agent(&cluster, "/shop/web"), [1, 1, 1]);
    assert_eq!([&host(&cluster, "b"), &host(&cluster, "c")], [&first; 2]);
    deploy(&mut cluster, &[service("a").cmd("next")]);
    assert_eq!(host(&cluster, "a"), first);
    cluster.record(vec![Command::DrainAgent { agent: first.clone(), deadline: None }]);
    cluster.settle();
    let second = host(&cluster, "a");
    assert_ne!(second, first);
    assert_eq!([&host(&cluster, "b"), &host(&cluster, "c")], [&second; 2]);
}

#[test]
fn joins_a_database_that_starts_later_and_leaves_room_for_it() {
    let mut cluster = cluster(3);
    let db = database().cpus(5.0).constraint("hostname", "IS", Some("a2.local")).after("/shop/big");
    deploy(&mut cluster, &[service("cache"), service("big").cpus(4.0).after("/shop/cache"), db]);
    assert_eq!(host(&cluster, "cache"), host(&cluster, "db"));
    assert_ne!(host(&cluster, "big"), host(&cluster, "db"));
}

#[test]
fn creates_the_volume_where_the_project_runs() {
    let mut cluster = cluster(3);
    deploy(&mut cluster, &[service("cache").cpus(2.0)]);
    deploy(&mut cluster, &[database()]);
    assert_eq!(host(&cluster, "cache"), host(&cluster, "db"));
}

#[test]
fn does_not_part_a_project_to_balance_load() {
    let mut cluster = cluster(3);
    deploy(&mut cluster, &[service("a").cpus(3.0), service("b").cpus(3.0)]);
    assert_eq!(host(&cluster, "a"), host(&cluster, "b"));
    let simulation = Simulation::start(&cluster.state, Default::default(), cluster.now());
    assert_eq!(rebalance(simulation, MoveLimits { total: 5, per_app: 5 }, &mut || true).moves, []);
}

#[test]
fn yields_to_constraints_reservations_own_volumes_and_low_memory() {
    let cases = [
        (service("b").constraint("hostname", "UNLIKE", Some("a1.local")), false),
        (service("b").cpus(7.0), false),
        (service("b").volume(10.0), false),
        (service("b"), true),
    ];
    for (app, is_low_on_memory) in cases {
        let mut cluster = cluster(3);
        deploy(&mut cluster, &[service("a").cpus(2.0).constraint("hostname", "IS", Some("a1.local"))]);
        let report = MachineReport { is_low_on_memory, ..MachineReport::default() }.into();
        cluster.record(vec![Command::RecordMachine { agent: AgentId::new("a1"), report }]);
        deploy(&mut cluster, std::slice::from_ref(&app));
        assert_ne!(host(&cluster, "b"), host(&cluster, "a"), "{app:?}");
    }
}
