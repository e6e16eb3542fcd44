//! Compares the resilience report with a full simulation of the loss of each agent.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::domain::Strategy;
use crate::scheduler::IneligibleAgents;
use crate::testkit::{TestCluster, an_agent, an_app};
use crate::what_if::Simulation;

type RandomBytes = (u8, u8, u8);

static REDUNDANT: AtomicUsize = AtomicUsize::new(0);
static CRITICAL: AtomicUsize = AtomicUsize::new(0);

fn report(test_cluster: &TestCluster) -> ResilienceReport {
    resilience_report(&test_cluster.state, &BTreeSet::new(), Strategy::default(), &mut || true)
}

/// Instances that become pending in a full simulation.
fn simulated(test_cluster: &TestCluster, agent: &AgentId) -> BTreeMap<AppId, usize> {
    let mut simulation = Simulation::start(&test_cluster.state, IneligibleAgents::new(), test_cluster.now());
    let run = test_cluster.state.agents.get(agent).unwrap().info.incarnation.run;
    simulation.record(vec![Command::MarkAgentUnreachable {
        agent: agent.clone(),
        run,
        since: test_cluster.now(),
    }]);
    assert!(simulation.run(&mut || true));
    let pending = |state: &ClusterState| {
        let mut pending: BTreeMap<AppId, usize> = BTreeMap::new();
        for row in state.instances.values().filter(|row| row.is_pending()) {
            *pending.entry(row.app.clone()).or_default() += 1;
        }
        pending
    };
    let before = pending(&test_cluster.state);
    let more = |(app, count): (AppId, usize)| {
        let more = count.saturating_sub(before.get(&app).copied().unwrap_or(0));
        (more > 0).then_some((app, more))
    };
    pending(simulation.state()).into_iter().filter_map(more).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// For clusters without pending instances.
    // The next test runs it, and then checks which cases were drawn.
    fn report_matches_full_simulation(
        agents in proptest::collection::vec(any::<RandomBytes>(), 1..6),
        apps in proptest::collection::vec(any::<RandomBytes>(), 1..6),
    ) {
        let mut test_cluster = TestCluster::default();
        for (at, (_, a, b)) in agents.iter().enumerate() {
            let rack = format!("r{}", b % 3);
            test_cluster.record(vec![
                an_agent(&format!("a{at}")).cpus(f64::from(a % 5) + 1.0).attribute("rack", &rack).register(),
            ]);
        }
        for (at, (kind, a, b)) in apps.iter().enumerate() {
            let app = an_app(&format!("/app-{at}")).instances(u32::from(a % 4)).cpus(f64::from(b % 8) * 0.25);
            let app = match kind % 5 {
                0 => app.constraint("hostname", "UNIQUE", None),
                1 => app.constraint("rack", "GROUP_BY", None),
                2 => app.never_replace(),
                _ => app,
            };
            test_cluster.deploy(&app);
            test_cluster.settle();
        }
        prop_assume!(!test_cluster.state.instances.values().any(|row| row.is_pending()));
        let found = report(&test_cluster);
        prop_assert_eq!(found.agents, agents.len());
        for agent in test_cluster.state.agents.values().map(|row| row.info.id.clone()) {
            let reported = found.critical.iter().find(|it| it.agent.id == agent);
            let reported = reported.map(|it| it.pending.clone()).unwrap_or_default();
            let counter = if reported.is_empty() { &REDUNDANT } else { &CRITICAL };
            counter.fetch_add(1, Ordering::Relaxed);
            prop_assert_eq!(reported, simulated(&test_cluster, &agent), "{}", agent);
        }
    }
}

#[test]
fn property_covers_redundant_and_critical_agents() {
    report_matches_full_simulation();
    assert!(REDUNDANT.load(Ordering::Relaxed) > 50 && CRITICAL.load(Ordering::Relaxed) > 20);
}

#[test]
fn reports_instances_left_pending_per_agent_loss() {
    let mut test_cluster = TestCluster::with_agents(3);
    test_cluster.deploy(&an_app("/web").instances(5).cpus(4.0));
    test_cluster.settle();
    let found = report(&test_cluster);
    assert_eq!((found.agents, found.critical.len()), (3, 3));
    assert!(found.critical.iter().all(|it| it.pending.values().copied().eq([1])), "{found:?}");
    test_cluster.register("a4");
    assert_eq!(report(&test_cluster).critical, []);
}

#[test]
fn ignores_instances_already_pending_or_backing_off() {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.deploy(&an_app("/huge").cpus(64.0));
    test_cluster.deploy(&an_app("/web").backoff(Duration::from_secs(3600)));
    test_cluster.settle();
    let id = test_cluster.counted_instances("/web").remove(0);
    test_cluster.report_state(&id, crate::domain::TaskState::Failed);
    test_cluster.advance_time(Duration::from_secs(2 * 3600));
    test_cluster.settle();
    assert_eq!(report(&test_cluster).critical, []);
}

#[test]
fn excludes_given_agents_and_reports_partial_results() {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.deploy(&an_app("/web").instances(2));
    test_cluster.settle();
    let excluded = BTreeSet::from([AgentId::new("a2")]);
    let checked = |agents: usize| {
        let mut calls = 0;
        let mut should_continue = || {
            calls += 1;
            calls <= agents
        };
        let found =
            resilience_report(&test_cluster.state, &excluded, Strategy::default(), &mut should_continue);
        (found.agents, found.checked, found.critical.len())
    };
    assert_eq!(checked(2), (2, 2, 1));
    assert_eq!(checked(1), (2, 1, 1));
    assert_eq!(checked(0), (2, 0, 0));
}

#[test]
fn checks_agents_with_more_instances_than_one_cycle_places() {
    let mut test_cluster = TestCluster::default();
    let per_cycle = u32::try_from(crate::scheduler::PLACEMENTS_MAX).unwrap();
    test_cluster.record(vec![an_agent("a1").cpus(1e6).mem(1e9).register()]);
    test_cluster.deploy(&an_app("/many").instances(per_cycle + 200));
    test_cluster.settle();
    test_cluster.record(vec![an_agent("a2").cpus(f64::from(per_cycle + 100) / 10.0).mem(1e9).register()]);
    let found = report(&test_cluster);
    assert_eq!(found.critical[0].pending.values().sum::<usize>(), 100);
}
