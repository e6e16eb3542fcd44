//! Placement of apps with preferences.

use crate::domain::{Preferences, Strategy};
use crate::testkit::{AgentBuilder, AppBuilder, TestCluster, an_agent, an_app};

/// Places an app on agents that already run `others`, and compares the agents of its instances.
#[track_caller]
fn check(agents: Vec<AgentBuilder>, others: &[(&str, &str)], app: &AppBuilder, expected: &[&str]) {
    let mut test_cluster = TestCluster::default();
    test_cluster.record(agents.into_iter().map(AgentBuilder::register).collect());
    for (other, agent) in others {
        test_cluster.put(&an_app(other));
        let ids = test_cluster.create(other, 1);
        test_cluster.place_on(agent, &ids);
    }
    test_cluster.put(app);
    test_cluster.create(app.id().as_str(), app.clone().spec().instances as usize);
    test_cluster.place();
    let id = app.id();
    let rows = test_cluster.state.app_instances(&id);
    let mut found: Vec<String> = rows.filter_map(|row| Some(row.task.as_ref()?.agent.to_string())).collect();
    found.sort();
    assert_eq!(found, expected);
}

fn zones(names: &str) -> Vec<AgentBuilder> {
    let agent = |(at, zone)| an_agent(&format!("a{}", at + 1)).attribute("zone", zone);
    names.split_whitespace().enumerate().map(agent).collect()
}

#[test]
fn applies_preferences_without_blocking_placement() {
    let app = |instances| an_app("/web").instances(instances);
    let web = || app(1).prefer("zone", "b", 50);
    check(zones("a b a"), &[], &web(), &["a2"]);
    check(zones("a a"), &[], &web().prefer("hostname", "a1.*", -50), &["a2"]);
    check(zones("a"), &[], &app(1).prefer("zone", "a", -100), &["a1"]);
    // Each instance on an agent costs 50 / 4 points, so two outweigh the preference.
    check(zones("a b a"), &[], &app(4).prefer("zone", "b", 20), &["a1", "a2", "a2", "a3"]);
    check(zones("a b a"), &[], &app(3).prefer("zone", "b", 100), &["a2", "a2", "a2"]);
}

#[test]
fn spreads_instances_by_percentage_or_evenly() {
    let app = |instances| an_app("/web").instances(instances);
    let by_share = app(10).spread("zone", 100, &[("a", 70), ("b", 20)]);
    check(zones("a b c"), &[], &by_share, &["a1", "a1", "a1", "a1", "a1", "a1", "a2", "a2", "a3", "a3"]);
    check(zones("a a a a b"), &[], &app(4).spread("zone", 100, &[]), &["a2", "a4", "a5", "a5"]);
    // An agent without a zone comes last.
    let mut agents = zones("a b");
    agents.push(an_agent("a3"));
    check(agents, &[], &app(2).spread("zone", 100, &[]), &["a1", "a2"]);
}

#[test]
fn applies_affinity_and_anti_affinity() {
    let app = an_app("/web");
    let cache = [("/cache", "a2")];
    check(zones("a b b"), &cache, &app.clone().near("/cache", "hostname", 50), &["a2"]);
    check(zones("b b a"), &cache, &app.clone().near("/cache", "zone", -50), &["a3"]);
    check(zones("a a"), &cache, &app.clone().near("/cache", "hostname", -50), &["a1"]);
    check(zones("a"), &[("/cache", "a1")], &app.near("/cache", "zone", -100), &["a1"]);
}

#[test]
fn binpacks_instances_onto_fewest_agents() {
    let app = an_app("/web").cpus(1.0).instances(10);
    let packed = app.preferences(Preferences { strategy: Some(Strategy::Binpack), ..Preferences::default() });
    let mut test_cluster = TestCluster::with_agents(4);
    test_cluster.put(&packed);
    test_cluster.create("/web", 10);
    test_cluster.place();
    let mut used: Vec<u64> =
        test_cluster.state.agents.values().map(|row| row.used.cpus.thousandths()).collect();
    used.sort_unstable();
    assert_eq!(used, [0, 0, 2_000, 8_000]);
}
