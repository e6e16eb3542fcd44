//! The brake for many lost agents.

use std::collections::BTreeSet;
use std::time::Duration;

use platformd::controllers::LivenessLimits;
use platformd::domain::{AgentId, ClusterId, KillSelection, Strategy};
use platformd::endpoints::Catalog;
use platformd::protocol::Fence;
use platformd::scheduler::explain;
use platformd::state::{ClusterState, Command};
use platformd::testkit::{AppBuilder, TestCluster, an_app};

use super::{Leader, release};

fn web(instances: u32) -> AppBuilder {
    an_app("/web").cpus(0.1).mem(16.0).any_ports(1).instances(instances)
}

/// Returns how many of ten healthy instances were stopped. The agents time out one by one.
async fn cut_all_agents_for_30_seconds(brake_time: Duration) -> usize {
    let limits = LivenessLimits { brake_time, ..LivenessLimits::default() };
    let leader = Leader::start_with(5, ClusterState::default(), limits).await;
    leader.deploy(&web(10)).await;
    let before = leader.tasks();
    for n in 1..=5 {
        leader.cut(n);
        leader.wait(1).await;
    }
    leader.wait(25).await;
    for n in 1..=5 {
        leader.connect(n);
        leader.wait(3).await;
    }
    assert_eq!((leader.is_braked(), leader.ready()), (false, 10));
    before.difference(&leader.tasks()).count()
}

#[tokio::test(start_paused = true)]
async fn cut_of_all_agents_stops_no_instance() {
    let brake_time = LivenessLimits::default().brake_time;
    assert_eq!(cut_all_agents_for_30_seconds(brake_time).await, 0);
    assert_eq!(cut_all_agents_for_30_seconds(Duration::ZERO).await, 8, "the brake is turned off");
}

#[tokio::test(start_paused = true)]
async fn engages_only_if_more_than_one_agent_and_30_percent_are_lost() {
    for (agents, lost, expected) in
        [(1, 1, false), (2, 1, false), (3, 2, true), (10, 3, false), (10, 4, true)]
    {
        let leader = Leader::start(agents).await;
        (1..=lost).for_each(|n| leader.cut(n));
        leader.wait(12).await;
        assert_eq!(leader.is_braked(), expected, "{lost} of {agents}");
    }
}

#[tokio::test(start_paused = true)]
async fn counts_agents_lost_within_a_minute_that_are_not_drained() {
    for (seconds_apart, is_drained, expected) in [(50, false, true), (70, false, false), (1, true, false)] {
        let leader = Leader::start(3).await;
        if is_drained {
            leader.store.record(vec![Command::DrainAgent { agent: AgentId::new("a1"), deadline: None }]);
        }
        leader.cut(1);
        leader.wait(seconds_apart).await;
        leader.cut(2);
        leader.wait(12).await;
        assert_eq!(leader.is_braked(), expected, "{seconds_apart} s apart");
    }
}

#[tokio::test(start_paused = true)]
async fn replaces_a_single_lost_agent_as_soon_as_others_have_contact_again() {
    let leader = Leader::start(3).await;
    leader.deploy(&web(3)).await;
    leader.cut(1);
    leader.wait(6).await;
    leader.cut(2);
    leader.wait(6).await;
    assert_eq!((leader.is_braked(), leader.ready()), (true, 2));
    leader.connect(2);
    leader.wait(2).await;
    assert_eq!((leader.is_braked(), leader.ready()), (false, 3));
}

/// Two of three agents are lost, and the brake has been on for a few seconds.
async fn braked() -> Leader {
    let leader = Leader::start(3).await;
    leader.deploy(&web(3)).await;
    (1..=2).for_each(|n| leader.cut(n));
    leader.wait(15).await;
    assert_eq!((leader.is_braked(), leader.ready()), (true, 1));
    leader
}

#[tokio::test(start_paused = true)]
async fn replaces_instances_after_brake_time_despite_a_change_of_leader() {
    let leader = braked().await;
    leader.wait(60).await;
    leader.store.set_leader(2, true);
    leader.wait(50).await;
    assert_eq!((leader.is_braked(), leader.ready()), (true, 1));
    leader.wait(10).await;
    assert_eq!((leader.is_braked(), leader.ready()), (false, 3));
}

#[tokio::test(start_paused = true)]
async fn stays_off_after_a_release_by_a_user() {
    let leader = braked().await;
    let state = leader.state();
    let explanation =
        explain(&state, &web(3).id(), &Default::default(), state.now, Strategy::default()).unwrap();
    assert!(
        explanation.notes[0].starts_with("The brake is on, because many agents"),
        "{:?}",
        explanation.notes
    );
    leader.store.record(release(&state));
    leader.wait(5).await;
    assert_eq!((leader.is_braked(), leader.ready()), (false, 3));
}

#[tokio::test(start_paused = true)]
async fn holds_upgrades_of_affected_apps_but_starts_other_apps() {
    let leader = braked().await;
    let before = leader.tasks();
    leader.deploy(&web(3).cmd("new")).await;
    assert_eq!(leader.tasks(), before);
    leader.deploy(&an_app("/other").cpus(0.1).mem(16.0)).await;
    assert_eq!(leader.ready(), 2);
    (1..=2).for_each(|n| leader.connect(n));
    leader.wait(10).await;
    assert!(leader.state().deployments.is_empty() && leader.tasks().is_disjoint(&before));
    assert_eq!(leader.ready(), 4);
}

#[tokio::test(start_paused = true)]
async fn keeps_instances_of_an_app_on_every_agent() {
    let leader = Leader::start(3).await;
    leader.deploy(&web(3).every_agent()).await;
    let before = leader.tasks();
    (1..=3).for_each(|n| leader.cut(n));
    leader.wait(30).await;
    for n in 1..=3 {
        leader.connect(n);
        leader.wait(3).await;
    }
    assert_eq!((leader.tasks(), leader.ready()), (before, 3));
}

#[test]
fn prefers_returned_original_to_replacement_that_runs_but_is_not_ready() {
    for selection in [KillSelection::YoungestFirst, KillSelection::OldestFirst] {
        let mut cluster = TestCluster::with_agents(1);
        cluster.deploy(&web(1).kill(selection));
        cluster.settle();
        let original = cluster.counted_instances("/web");
        cluster.mark_unreachable("a1");
        cluster.register("a2");
        cluster.plan();
        cluster.plan();
        cluster.place();
        let replacement = cluster.counted_instances("/web").remove(0);
        cluster.start_unready(&replacement);
        cluster.register("a1");
        cluster.settle();
        assert_eq!(cluster.counted_instances("/web"), original, "{selection:?}");
    }
}

#[test]
fn dns_lists_instances_of_lost_agents_only_if_the_app_has_no_other() {
    let mut cluster = TestCluster::with_agents(3);
    cluster.deploy(&web(3));
    cluster.settle();
    let (mut catalog, mut copy) = (Catalog::default(), Catalog::default());
    let mut previous = ClusterState::default();
    let mut check = |cluster: &TestCluster, expected: &[&str]| {
        let sent = catalog.clone();
        catalog.update(&previous, &cluster.state);
        previous = cluster.state.clone();
        let fence = Fence { cluster: ClusterId::new("c"), epoch: 1, term: 1, index: cluster.state.index };
        let changes = catalog.changes_since(copy.is_known().then_some(&sent), fence);
        copy.merge(rmp_serde::from_slice(&rmp_serde::to_vec_named(&changes).unwrap()).unwrap());
        for catalog in [&catalog, &copy] {
            let agents: BTreeSet<&str> =
                catalog.resolve("web").map(|it| it.instance.agent.as_str()).collect();
            assert_eq!(Vec::from_iter(agents), expected);
        }
    };
    check(&cluster, &["a1", "a2", "a3"]);
    ["a1", "a2"].into_iter().for_each(|agent| cluster.mark_unreachable(agent));
    check(&cluster, &["a3"]);
    cluster.mark_unreachable("a3");
    check(&cluster, &["a1", "a2", "a3"]);
    cluster.register("a2");
    check(&cluster, &["a2"]);
}
