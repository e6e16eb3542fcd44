//! Apps on every agent while agents join, leave and drain, and during upgrades.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::domain::{AppId, Goal};
use crate::state::Command;
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

/// A fixed port, so that no agent can run two instances.
fn logs() -> AppBuilder {
    an_app("/logs").exact_ports(&[31_000]).every_agent()
}

/// Live instances of `/logs`, including expunged ones, by agent.
fn live(state: &ClusterState) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    let app = AppId::parse("/logs").unwrap();
    for agent in state.app_instances(&app).filter_map(|row| agent_of(&row)) {
        *counts.entry(agent.to_string()).or_default() += 1;
    }
    counts
}

fn agents(cluster: &TestCluster) -> Vec<String> {
    live(&cluster.state).into_keys().collect()
}

fn desired(cluster: &TestCluster) -> u32 {
    cluster.state.current(&logs().id()).unwrap().spec.instances
}

fn drain(agent: &str) -> Command {
    Command::DrainAgent { agent: AgentId::new(agent), deadline: None }
}

fn settle(cluster: &mut TestCluster) {
    cluster.settle_with(|state| assert!(live(state).values().all(|count| *count == 1), "{:?}", live(state)));
}

#[test]
fn follows_agents_that_join_and_match_constraints() {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&logs().constraint("disk", "UNLIKE", Some("tape")));
    settle(&mut cluster);
    assert_eq!(agents(&cluster), ["a1", "a2"]);
    cluster.record(vec![an_agent("a3").register(), an_agent("a4").attribute("disk", "tape").register()]);
    settle(&mut cluster);
    assert_eq!((agents(&cluster).join(" "), desired(&cluster)), ("a1 a2 a3".to_owned(), 3));
    cluster.record(vec![an_agent("a1").attribute("disk", "tape").register(), an_agent("a4").register()]);
    settle(&mut cluster);
    assert_eq!((agents(&cluster).join(" "), desired(&cluster)), ("a2 a3 a4".to_owned(), 3));
}

#[test]
fn agent_that_is_too_old_keeps_its_tasks_and_gets_no_others() {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&logs());
    settle(&mut cluster);
    let before = cluster.counted_instances("/logs");
    cluster.record(vec![an_agent("a1").level(crate::domain::Level::V0_3).register()]);
    cluster.deploy(&an_app("/web").cpus(0.1).instances(4));
    settle(&mut cluster);
    assert_eq!(cluster.counted_instances("/logs"), before);
    let tasks_on = |agent| cluster.state.live_instances_on(&AgentId::new(agent)).count();
    assert_eq!((tasks_on("a1"), tasks_on("a2")), (1, 5));
}

#[test]
fn keeps_instance_of_returned_agent_and_replaces_outdated_one() {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&logs());
    settle(&mut cluster);
    let before = cluster.counted_instances("/logs");
    cluster.mark_unreachable("a1");
    settle(&mut cluster);
    assert_eq!(
        (cluster.counted_instances("/logs").len(), desired(&cluster)),
        (1, 1),
        "no replacement elsewhere"
    );
    cluster.register("a1");
    settle(&mut cluster);
    assert_eq!(cluster.counted_instances("/logs"), before);
    cluster.mark_unreachable("a1");
    cluster.deploy(&logs().cmd("new"));
    settle(&mut cluster);
    cluster.register("a1");
    settle(&mut cluster);
    assert_eq!(agents(&cluster), ["a1", "a2"]);
    assert!(cluster.state.instances.values().all(|row| !cluster.state.is_outdated(row)));
}

#[test]
fn replaces_outdated_instance_whose_agent_returns_during_deployment() {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&logs());
    cluster.mark_unreachable("a2");
    cluster.deploy(&logs().cmd("new"));
    for _ in 0..2 {
        cluster.plan();
        cluster.place();
        cluster.apply_agent_updates();
    }
    cluster.register("a2");
    for _ in 0..5 {
        cluster.advance_time(crate::domain::MIN_READY);
        settle(&mut cluster);
    }
    assert_eq!(agents(&cluster), ["a1", "a2"]);
    assert!(cluster.state.instances.values().all(|row| !cluster.state.is_outdated(row)));
}

#[test]
fn leaves_draining_agent_after_other_apps() {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&an_app("/web").instances(4));
    cluster.deploy(&logs());
    settle(&mut cluster);
    let a1 = AgentId::new("a1");
    cluster.record(vec![drain("a1")]);
    cluster.settle_with(|state| {
        let mut others = state.live_instances_on(&a1).filter(|row| row.app != logs().id());
        assert!(live(state).contains_key("a1") || others.next().is_none(), "left first");
    });
    assert!(cluster.state.is_drained(&a1));
    assert_eq!((agents(&cluster), desired(&cluster)), (vec!["a2".to_owned()], 1));
    cluster.record(vec![Command::ActivateAgent { agent: a1 }]);
    settle(&mut cluster);
    assert_eq!(agents(&cluster), ["a1", "a2"]);
}

#[test]
fn upgrades_one_agent_after_another_while_one_joins() {
    let mut cluster = TestCluster::with_agents(3);
    cluster.deploy(&logs());
    settle(&mut cluster);
    cluster.deploy(&logs().cmd("new"));
    cluster.plan();
    cluster.register("a4");
    let mut min = 3;
    cluster.settle_with(|state| {
        assert!(live(state).values().all(|count| *count == 1), "{:?}", live(state));
        min = min.min(state.instances.values().filter(|row| state.serves(row)).count());
    });
    // Instances without checks count as ready after `MIN_READY`.
    while !cluster.state.deployments.is_empty() {
        cluster.advance_time(crate::domain::MIN_READY);
        cluster.settle_with(|state| {
            min = min.min(state.instances.values().filter(|row| state.serves(row)).count());
        });
    }
    assert_eq!((min, agents(&cluster).len(), desired(&cluster)), (2, 4, 4));
    assert!(cluster.state.instances.values().all(|row| !cluster.state.is_outdated(row)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn runs_exactly_one_instance_on_each_agent(steps in proptest::collection::vec((0u8..8, 1u8..5), 1..40)) {
        let mut cluster = TestCluster::with_agents(2);
        cluster.deploy(&logs());
        for (action, number) in steps {
            let name = format!("a{number}");
            let agent = AgentId::new(name.as_str());
            let is_known = cluster.state.agents.contains(&agent);
            match action {
                0 => cluster.register(&name),
                1 if is_known => cluster.mark_unreachable(&name),
                2 if is_known => drop(cluster.record(vec![drain(&name)])),
                3 => drop(cluster.record(vec![Command::ActivateAgent { agent }])),
                4 => drop(cluster.deploy(&logs().cmd(&format!("{}", number % 2)))),
                5 => cluster.advance_time(crate::domain::MIN_READY),
                _ => {
                    cluster.plan();
                    cluster.place();
                    cluster.apply_agent_updates();
                }
            }
            prop_assert!(live(&cluster.state).values().all(|count| *count == 1), "{:?}", live(&cluster.state));
        }
        for _ in 0..20 {
            cluster.advance_time(crate::domain::MIN_READY);
            cluster.settle();
        }
        let state = &cluster.state;
        prop_assert_eq!(state.deployments.len(), 0);
        let wanted = every_agent_targets(state, &state.current(&logs().id()).unwrap().spec);
        let rows = state.instances.values().map(|row| &**row);
        let rows: Vec<&InstanceRow> = rows.filter(|row| row.goal == Goal::Running && !row.expunged).collect();
        let running: BTreeSet<&AgentId> = rows.iter().filter_map(|row| agent_of(row)).collect();
        prop_assert_eq!(rows.len(), wanted.len());
        prop_assert_eq!(running, wanted);
    }
}
