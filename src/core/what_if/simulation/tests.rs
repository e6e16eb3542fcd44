//! Compares simulations with the actual outcome.

use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;

use super::*;
use crate::domain::{AgentId, AppId, DeploymentId, Strategy};
use crate::scheduler::IneligibleAgents;
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};
use crate::what_if::Outcome;

type RandomBytes = (u8, u8, u8);

/// Agent, attempt and number of ports of each task, without random ids.
fn placements(state: &ClusterState) -> Vec<(AppId, AgentId, u32, u32)> {
    let live = state.instances.values().filter(|row| row.is_live());
    let mut placements: Vec<_> = live
        .filter_map(|row| {
            let task = row.task.as_ref()?;
            let ports = u32::try_from(task.ports.len()).unwrap();
            Some((row.app.clone(), task.agent.clone(), task.attempt, ports))
        })
        .collect();
    placements.sort();
    placements
}

fn some_app((id, a, b): RandomBytes) -> AppBuilder {
    let app = an_app(&format!("/app-{}", id % 4))
        .instances(u32::from(a % 9))
        .cpus(f64::from(b % 5) * 0.7)
        .mem(f64::from(a % 5) * 500.0)
        .cmd(&format!("{}", b % 2));
    let app = if a % 3 == 0 { app.health_check() } else { app };
    let app = if b % 3 == 0 { app.upgrade(f64::from(a % 3) / 2.0, f64::from(b % 2)) } else { app };
    match b % 7 {
        0 => app.constraint("hostname", "UNIQUE", None),
        1 => app.constraint("rack", "GROUP_BY", None),
        2 => app.constraint("rack", "MAX_PER", Some("2")),
        3 => app.constraint("rack", "LIKE", Some("r[12]")),
        4 => app.any_ports(2),
        _ => app,
    }
}

/// Also advances the time, so that upgrades without capacity for a second set of instances continue.
fn settle(test_cluster: &mut TestCluster) {
    for _ in 0..20 {
        test_cluster.settle();
        test_cluster.advance_time(Duration::from_secs(3));
    }
}

/// A small cluster after all deployments have finished.
fn some_cluster(agents: &[RandomBytes], apps: &[RandomBytes]) -> TestCluster {
    let mut test_cluster = TestCluster::default();
    for (at, (_, a, b)) in agents.iter().enumerate() {
        let agent = an_agent(&format!("a{at}")).cpus(f64::from(a % 5) + 0.5).mem(f64::from(b % 4) * 900.0);
        let agent = if a % 4 == 0 { agent } else { agent.attribute("rack", &format!("r{}", b % 3)) };
        test_cluster.record(vec![agent.register()]);
    }
    for app in apps {
        test_cluster.deploy(&some_app(*app));
        settle(&mut test_cluster);
    }
    test_cluster
}

static STARTED: AtomicUsize = AtomicUsize::new(0);
static PENDING: AtomicUsize = AtomicUsize::new(0);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Changes of apps, lost agents and new agents.
    // The next test runs it, and then checks which cases were drawn.
    fn simulation_matches_actual_outcome(
        agents in proptest::collection::vec(any::<RandomBytes>(), 1..6),
        apps in proptest::collection::vec(any::<RandomBytes>(), 0..5),
        edits in proptest::collection::vec(any::<RandomBytes>(), 1..4),
    ) {
        let mut test_cluster = some_cluster(&agents, &apps);
        let before = test_cluster.state.clone();
        let mut simulation = Simulation::start(&before, IneligibleAgents::new(), test_cluster.now());
        let lost = AgentId::new("a0");
        let mut commands = Vec::new();
        for (kind, a, b) in edits {
            match kind % 4 {
                0 => {
                    let run = simulation.state().agents.get(&lost).unwrap().info.incarnation.run;
                    let since = simulation.now();
                    commands.push(Command::MarkAgentUnreachable { agent: lost.clone(), run, since });
                }
                1 => commands.push(an_agent(&format!("new-{a}")).cpus(f64::from(b % 3)).register()),
                _ => {
                    let name = DeploymentId::new(format!("simulated-{kind}-{a}-{b}"));
                    let mut copy = simulation.clone();
                    copy.record(commands.clone());
                    commands.push(some_app((kind, a, b)).put(copy.state(), name));
                }
            }
        }
        simulation.record(commands.clone());
        let is_complete = simulation.run(&mut || true);
        prop_assert!(is_complete);
        let outcome = Outcome::of(&before, &IneligibleAgents::new(), &simulation, is_complete);

        // The original state is unchanged.
        prop_assert_eq!(&before, &test_cluster.state);
        test_cluster.record(commands);
        settle(&mut test_cluster);
        let pending = |state: &ClusterState| state.instances.values().filter(|row| row.is_pending()).count();
        let is_delayed = test_cluster.state.apps.values().any(|row| row.delay.is_some());
        prop_assert!(!is_delayed, "no task fails in this test");
        prop_assert_eq!(placements(simulation.state()), placements(&test_cluster.state));
        prop_assert_eq!(pending(simulation.state()), pending(&test_cluster.state));

        // The changes of each app add up to its instances.
        for app in &outcome.apps {
            let changes = || outcome.changes.iter().filter(|change| change.app == app.app);
            let started: usize = changes().filter(|it| it.to.is_some()).map(|it| it.instances).sum();
            let stopped: usize = changes().filter(|it| it.from.is_some()).map(|it| it.instances).sum();
            prop_assert_eq!(app.running_before + started, app.running_after + stopped);
            STARTED.fetch_add(started, Ordering::Relaxed);
            PENDING.fetch_add(app.pending_after, Ordering::Relaxed);
        }
    }
}

#[test]
fn property_covers_placements_and_pending_instances() {
    simulation_matches_actual_outcome();
    assert!(STARTED.load(Ordering::Relaxed) > 100 && PENDING.load(Ordering::Relaxed) > 20);
}

#[test]
fn simulates_order_dependent_constraints_exactly() {
    let mut test_cluster = TestCluster::default();
    for (id, cpus, rack) in [("a0", 3.5, "r2"), ("a1", 2.5, "r0"), ("a2", 3.5, "r0")] {
        test_cluster.record(vec![an_agent(id).cpus(cpus).attribute("rack", rack).register()]);
    }
    let old = an_app("/web").instances(6).cpus(0.7).mem(1.0).constraint("rack", "MAX_PER", Some("2"));
    test_cluster.deploy(&old.health_check());
    test_cluster.settle();
    let new = an_app("/web").instances(4).cpus(1.4).mem(1.0).upgrade(0.5, 0.0);
    let new = new.constraint("rack", "GROUP_BY", None);
    let (simulation, _) =
        simulated(&test_cluster, vec![new.put(&test_cluster.state, DeploymentId::new("simulated"))], &[]);
    test_cluster.deploy(&new);
    test_cluster.settle();
    assert_eq!(placements(simulation.state()), placements(&test_cluster.state));
}

fn simulated(test_cluster: &TestCluster, commands: Vec<Command>, excluded: &[&str]) -> (Simulation, Outcome) {
    let excluded: BTreeSet<AgentId> = excluded.iter().map(|id| AgentId::new(*id)).collect();
    let mut simulation = Simulation::start(&test_cluster.state, IneligibleAgents::new(), test_cluster.now());
    simulation.exclude_agents(excluded);
    simulation.record(commands);
    let is_complete = simulation.run(&mut || true);
    let outcome = Outcome::of(&test_cluster.state, &IneligibleAgents::new(), &simulation, is_complete);
    (simulation, outcome)
}

#[test]
fn explains_pending_instances_after_agent_loss() {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.deploy(&an_app("/web").instances(4).cpus(3.0));
    test_cluster.settle();
    let lose = Command::MarkAgentUnreachable { agent: AgentId::new("a1"), run: 1, since: test_cluster.now() };
    let (_, outcome) = simulated(&test_cluster, vec![lose], &[]);
    let [stopped] = outcome.changes.as_slice() else { panic!("{outcome:?}") };
    assert_eq!((stopped.to.is_none(), stopped.instances), (true, 2));
    assert_eq!((outcome.apps[0].pending_after, outcome.apps[0].running_after), (2, 2));
    assert!(outcome.apps[0].reason.as_ref().unwrap().starts_with("no agent fits: "), "{outcome:?}");
    assert_eq!((outcome.free_before.agents, outcome.free_after.agents), (2, 1));
    assert!(!outcome.all_placed());
}

#[test]
fn distinguishes_newly_pending_instances_from_earlier_ones() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.deploy(&an_app("/oom").cpus(9.0));
    test_cluster.deploy(&an_app("/web").cpus(5.0));
    test_cluster.settle();
    let newly_unplaced = |app: AppBuilder| {
        let put = app.put(&test_cluster.state, DeploymentId::new("simulated"));
        let (_, outcome) = simulated(&test_cluster, vec![put], &[]);
        assert!(!outcome.all_placed(), "/oom is pending");
        let (own, others): (Vec<_>, Vec<_>) = outcome.apps.iter().partition(|it| it.app == app.id());
        assert!(!others.is_empty() && others.iter().all(|it| it.newly_unplaced == 0), "{others:?}");
        (own[0].newly_unplaced, own[0].not_updated, own[0].reason.is_some())
    };
    assert_eq!(newly_unplaced(an_app("/small").cpus(1.0)), (0, 0, false));
    assert_eq!(newly_unplaced(an_app("/web").cpus(5.0).instances(2)), (1, 0, true));
    // No agent has room for the replacement, so the old instance stays.
    assert_eq!(newly_unplaced(an_app("/web").cpus(5.0).cmd("new")), (1, 1, true));
}

#[test]
fn simulates_until_unreachable_timeouts_expire() {
    let mut test_cluster = TestCluster::with_agents(2);
    let hour = Duration::from_secs(3600);
    test_cluster.deploy(&an_app("/web").instances(2).unreachable_after(hour, 2 * hour));
    test_cluster.deploy(&an_app("/held").instances(2).never_replace());
    test_cluster.settle();
    let lose = Command::MarkAgentUnreachable { agent: AgentId::new("a1"), run: 1, since: test_cluster.now() };
    let (simulation, outcome) = simulated(&test_cluster, vec![lose], &[]);
    let changes: Vec<(&str, bool)> =
        outcome.changes.iter().map(|it| (it.app.as_str(), it.to.is_some())).collect();
    assert_eq!(changes, [("/held", false), ("/web", true)]);
    assert!(simulation.now().since(test_cluster.now()) >= hour);
}

#[test]
fn reports_instances_that_cannot_leave_drained_agent() {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.deploy(&an_app("/web").instances(4).cpus(2.0).upgrade(1.0, 0.0));
    test_cluster.deploy(&an_app("/big").instances(1).cpus(3.5));
    test_cluster.settle();
    let big = test_cluster.counted_instances("/big").remove(0);
    let on = test_cluster.row(&big).task.as_ref().unwrap().agent.clone();
    let instances: Vec<_> =
        test_cluster.state.live_instances_on(&on).map(|row| (row.id.clone(), "drained".to_owned())).collect();
    let (simulation, outcome) =
        simulated(&test_cluster, vec![Command::RelocateInstances { instances }], &[on.as_str()]);
    let left: Vec<_> = simulation.state().live_instances_on(&on).map(|row| row.app.clone()).collect();
    let stuck: usize = outcome.apps.iter().map(|app| app.not_relocated).sum();
    assert!(stuck > 0 && stuck == left.len() && !outcome.all_placed());
    assert!(!outcome.changes.is_empty());
    for change in &outcome.changes {
        assert!(change.from.as_ref().is_some_and(|from| from.id == on) && change.to.is_some(), "{change:?}");
    }
    assert!(outcome.apps.iter().all(|app| app.reason.is_some() == (app.not_relocated > 0)));
}

#[test]
fn stops_simulation_on_request() {
    let test_cluster = TestCluster::with_agents(1);
    let mut simulation = Simulation::start(&test_cluster.state, IneligibleAgents::new(), test_cluster.now());
    assert!(!simulation.run(&mut || false));
    assert!(simulation.run(&mut || true));
}

#[test]
fn simulates_with_cluster_placement_strategy() {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.put(&an_app("/web").instances(4).cpus(1.0));
    let agents_used = |strategy: Strategy| {
        let mut simulation =
            Simulation::start(&test_cluster.state, IneligibleAgents::new(), test_cluster.now())
                .with_strategy(strategy);
        assert!(simulation.run(&mut || true));
        let tasks = simulation.state().instances.values().filter_map(|row| row.task.as_ref());
        tasks.map(|task| task.agent.clone()).collect::<BTreeSet<AgentId>>().len()
    };
    assert_eq!((agents_used(Strategy::Spread), agents_used(Strategy::Binpack)), (2, 1));
}

#[test]
fn simulates_who_would_be_stopped() {
    let (batch, urgent) =
        (an_app("/batch").instances(2).cpus(1.0), an_app("/urgent").instances(1).cpus(1.0).priority(10));
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").cpus(2.0).with_proxy().register()]);
    cluster.put(&batch);
    cluster.settle();
    let mut simulation = Simulation::start(&cluster.state, IneligibleAgents::new(), cluster.now());
    simulation.record(vec![urgent.put(&cluster.state, DeploymentId::new("d"))]);
    assert!(simulation.run(&mut || true));
    let outcome = Outcome::of(&cluster.state, &IneligibleAgents::new(), &simulation, true);
    assert_eq!(outcome.stopped_for, [((batch.id(), urgent.id()), 1)].into());
}
