//! Tests that plans improve the cluster, terminate and respect their limits.

use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;

use super::*;
use crate::domain::{DeploymentId, Preferences, Strategy};
use crate::scheduler::IneligibleAgents;
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

type RandomBytes = (u8, u8, u8);

const LIMITS: MoveLimits = MoveLimits { total: 10, per_app: 3 };

/// Maximum number of plans until a cluster is balanced. More would mean that instances move back and forth.
const PLANS_MAX: usize = 60;

fn simulation(test_cluster: &TestCluster) -> Simulation {
    Simulation::start(&test_cluster.state, IneligibleAgents::new(), test_cluster.now())
}

fn planned(test_cluster: &TestCluster, limits: MoveLimits) -> RebalancePlan {
    rebalance(simulation(test_cluster), limits, &mut || true)
}

fn carry_out(test_cluster: &mut TestCluster, plan: &RebalancePlan) {
    let instances = plan.moves.iter().map(|it| (it.instance.clone(), it.reason.clone())).collect();
    test_cluster.record(vec![Command::RelocateInstances { instances }]);
}

fn to(relocation: &Relocation) -> &str {
    relocation.to.as_ref().unwrap().id.as_str()
}

fn on(test_cluster: &TestCluster, agent: &str) -> usize {
    test_cluster.state.live_instances_on(&AgentId::new(agent)).count()
}

/// All instances on `a1`, and an empty `a2`.
fn unbalanced(app: &AppBuilder) -> TestCluster {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.deploy(app);
    test_cluster.settle();
    test_cluster.register("a2");
    test_cluster
}

static MOVES: AtomicUsize = AtomicUsize::new(0);

fn some_app(at: usize, (kind, a, b): RandomBytes) -> AppBuilder {
    let app = an_app(&format!("/app-{at}")).instances(u32::from(a % 7)).cpus(f64::from(b % 6) * 0.5 + 0.2);
    let app = if a % 4 == 0 { app.upgrade(f64::from(b % 3) / 2.0, f64::from(a % 2)) } else { app };
    match kind % 7 {
        0 => app.constraint("rack", "GROUP_BY", None),
        1 => app.constraint("rack", "MAX_PER", Some("2")),
        2 => app.constraint("hostname", "UNIQUE", None),
        3 => app.constraint("rack", "LIKE", Some("r[01]")),
        4 => app.constraint("rack", "GROUP_BY", Some("2")),
        _ => app,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Agents join and change their racks. Then every plan improves the score, no app ever has fewer serving instances
    /// than before, and rebalancing terminates.
    // The next test runs it, and then checks which cases were drawn.
    fn rebalances_to_convergence_without_reducing_capacity(
        agents in proptest::collection::vec(any::<RandomBytes>(), 1..4),
        apps in proptest::collection::vec(any::<RandomBytes>(), 1..6),
        later in proptest::collection::vec(any::<RandomBytes>(), 1..5),
    ) {
        let mut test_cluster = TestCluster::default();
        let agent = |at: usize, (_, a, b): RandomBytes| {
            an_agent(&format!("a{at}")).cpus(f64::from(a % 7) + 2.0).attribute("rack", &format!("r{}", b % 3))
        };
        for (at, bytes) in agents.iter().enumerate() {
            test_cluster.record(vec![agent(at, *bytes).register()]);
        }
        for (at, bytes) in apps.iter().enumerate() {
            test_cluster.deploy(&some_app(at, *bytes));
            test_cluster.settle();
        }
        for bytes in later {
            let at = usize::from(bytes.0 % 7);
            let known = test_cluster.state.agents.get(&AgentId::new(format!("a{at}"))).cloned();
            let info = match known {
                // Only its attributes change.
                Some(row) => {
                    let mut info = (*row.info).clone();
                    info.attributes = agent(at, bytes).info().attributes;
                    info.incarnation.run += 1;
                    info
                }
                None => agent(at, bytes).info(),
            };
            let held_ports = crate::domain::PortRanges::default();
            test_cluster.record(vec![Command::RegisterAgent { info: Box::new(info), held_ports, identity_token: None }]);
        }
        test_cluster.settle();
        let mut last: Option<ImbalanceScore> = None;
        for carried_out in 0.. {
            prop_assert!(carried_out < PLANS_MAX, "does not end");
            let score = ImbalanceScore::of(&simulation(&test_cluster));
            if let Some(last) = &last {
                prop_assert!(score < *last, "{:?} is no better than {:?}", score, last);
            }
            last = Some(score);
            let plan = planned(&test_cluster, LIMITS);
            prop_assert!(plan.moves.len() <= LIMITS.total);
            prop_assert!(plan.ongoing.is_empty());
            if plan.moves.is_empty() {
                break;
            }
            MOVES.fetch_add(plan.moves.len(), Ordering::Relaxed);
            let serving = |state: &ClusterState| {
                let mut serving: BTreeMap<AppId, usize> = BTreeMap::new();
                for row in state.instances.values().filter(|row| row.is_serving(0) && row.goal == Goal::Running) {
                    *serving.entry(row.app.clone()).or_default() += 1;
                }
                serving
            };
            let serving_before = serving(&test_cluster.state);
            carry_out(&mut test_cluster, &plan);
            let mut short = None;
            test_cluster.settle_with(|state| {
                let now = serving(state);
                let is_short = |(app, min): &(&AppId, &usize)| now.get(*app).copied().unwrap_or(0) < **min;
                short = short.take().or(serving_before.iter().find(is_short).map(|(app, _)| app.clone()));
            });
            prop_assert_eq!(short, None);
            for it in &plan.moves {
                prop_assert!(!test_cluster.state.instances.contains(&it.instance), "{:?} is still there", it);
            }
        }
    }
}

#[test]
fn property_covers_moves() {
    rebalances_to_convergence_without_reducing_capacity();
    // About one per case, so a run without any is a bug and not chance.
    assert!(MOVES.load(Ordering::Relaxed) > 0);
}

#[test]
fn moves_instances_from_full_to_empty_agent() {
    let mut test_cluster = unbalanced(&an_app("/web").instances(5).cpus(1.0));
    let plan = planned(&test_cluster, LIMITS);
    assert_eq!(plan.moves.len(), 2);
    assert!(plan.moves.iter().all(|it| it.from.id.as_str() == "a1" && to(it) == "a2"));
    assert_eq!(plan.moves[0].reason, "its agent is 62% full");
    carry_out(&mut test_cluster, &plan);
    test_cluster.settle();
    assert_eq!((on(&test_cluster, "a1"), on(&test_cluster, "a2")), (3, 2));
    assert_eq!(planned(&test_cluster, LIMITS).moves, []);
}

#[test]
fn counts_ongoing_moves_against_limits() {
    let mut test_cluster = unbalanced(&an_app("/web").instances(6).cpus(1.0));
    let one = MoveLimits { total: 1, per_app: 1 };
    let plan = planned(&test_cluster, one);
    assert_eq!(plan.moves.len(), 1);
    carry_out(&mut test_cluster, &plan);
    let again = planned(&test_cluster, one);
    assert_eq!((again.moves.len(), again.ongoing.len()), (0, 1));
    assert_eq!(again.ongoing[0].reason, plan.moves[0].reason);
    // Recording the same plan again changes nothing.
    let before = test_cluster.state.instances.clone();
    carry_out(&mut test_cluster, &plan);
    assert_eq!(test_cluster.state.instances, before);
}

#[test]
fn moves_constraint_violations_or_explains_why_not() {
    let mut test_cluster = TestCluster::default();
    test_cluster.record(vec![an_agent("a1").attribute("rack", "r1").register()]);
    test_cluster.deploy(&an_app("/web").constraint("rack", "LIKE", Some("r1")));
    test_cluster.settle();
    test_cluster.record(vec![an_agent("a1").attribute("rack", "r2").run(2).register()]);
    let plan = planned(&test_cluster, LIMITS);
    assert_eq!(plan.moves, []);
    assert!(plan.blocked[0].reason.contains("LIKE") && plan.blocked[0].blocked_by.is_some(), "{plan:?}");
    test_cluster.record(vec![an_agent("a2").attribute("rack", "r1").register()]);
    let plan = planned(&test_cluster, LIMITS);
    assert_eq!((to(&plan.moves[0]), plan.blocked.len()), ("a2", 0));
}

#[test]
fn skips_apps_in_deployment_or_forbidding_overlap() {
    let mut test_cluster = unbalanced(&an_app("/web").instances(5).cpus(1.0).upgrade(0.0, 0.0));
    assert_eq!(planned(&test_cluster, LIMITS).moves, []);
    test_cluster = unbalanced(&an_app("/web").instances(5).cpus(1.0));
    let id: DeploymentId = test_cluster.deploy(&an_app("/web").instances(5).cpus(1.0).cmd("new"));
    assert_eq!(planned(&test_cluster, LIMITS).moves, []);
    test_cluster.record(vec![Command::CancelDeployment { deployment: id }]);
    assert!(!planned(&test_cluster, LIMITS).moves.is_empty());
}

#[test]
fn marks_interrupted_plan_as_incomplete() {
    let test_cluster = unbalanced(&an_app("/web").instances(5).cpus(1.0));
    let plan = rebalance(simulation(&test_cluster), LIMITS, &mut || false);
    assert_eq!((plan.moves.len(), plan.is_complete), (0, false));
}

#[test]
fn keeps_binpacked_apps_on_full_agents() {
    let moves = |app: &AppBuilder, strategy: Strategy| {
        let test_cluster = unbalanced(app);
        rebalance(simulation(&test_cluster).with_strategy(strategy), LIMITS, &mut || true).moves.len()
    };
    let preferring = |strategy| {
        let preferences = Preferences { strategy: Some(strategy), ..Preferences::default() };
        an_app("/web").instances(4).cpus(2.0).preferences(preferences)
    };
    let plain = an_app("/web").instances(4).cpus(2.0);
    assert_eq!((moves(&plain, Strategy::Spread), moves(&plain, Strategy::Binpack)), (2, 0));
    assert_eq!(moves(&preferring(Strategy::Binpack), Strategy::Spread), 0);
    assert_eq!(moves(&preferring(Strategy::Spread), Strategy::Binpack), 2);
}

/// Agents of 2 cpus: `a1` with an ssd in zone z1, `a2` and `a3` in z2.
fn two_zones() -> TestCluster {
    let mut test_cluster = TestCluster::default();
    let a1 = an_agent("a1").cpus(2.0).attribute("ssd", "yes").attribute("zone", "z1");
    let in_z2 = |id: &str| an_agent(id).cpus(2.0).attribute("zone", "z2");
    test_cluster.record(vec![a1.register(), in_z2("a2").register(), in_z2("a3").register()]);
    test_cluster
}

/// Deploys apps in order, some on a given agent, and returns the planned moves.
fn moves_after(apps: &[(AppBuilder, Option<&str>)]) -> Vec<Relocation> {
    let mut test_cluster = two_zones();
    for (app, agent) in apps {
        match agent {
            Some(agent) => {
                test_cluster.put(app);
                let ids = test_cluster.create(app.id().as_str(), app.clone().spec().instances as usize);
                test_cluster.place_on(agent, &ids);
            }
            None => {
                test_cluster.deploy(app);
                test_cluster.settle();
            }
        }
    }
    test_cluster.settle();
    planned(&test_cluster, LIMITS).moves
}

#[test]
fn keeps_preferred_placement_despite_uneven_load() {
    let web = |instances, cpus| an_app("/web").instances(instances).cpus(cpus);
    assert_eq!(moves_after(&[(web(6, 0.3).prefer("ssd", "yes", 100), None)]), []);
    let other = |cpus| (an_app("/other").cpus(cpus), Some("a1"));
    assert_eq!(moves_after(&[(web(4, 0.3).spread("zone", 100, &[]), None), other(0.8)]), []);
    // One instance per agent is already spread.
    assert_eq!(moves_after(&[(web(3, 0.2), None), other(1.7)]), []);
    let near = web(5, 0.3).near("/other", "hostname", 100);
    assert_eq!(moves_after(&[other(0.4), (near, None)]), []);
    // An app with one instance and no preferences does move.
    let moves = moves_after(&[(web(1, 0.9), Some("a1")), other(0.9)]);
    assert_eq!(moves.len(), 1, "{moves:?}");
}

#[test]
fn moves_instances_off_overcommitted_agent() {
    for cpus in [0.5, 2.0, 3.0] {
        let mut test_cluster = TestCluster::default();
        test_cluster.record(vec![an_agent("a1").cpus(4.0).register()]);
        test_cluster.deploy(&an_app("/web").instances(6).cpus(0.5).mem(1.0));
        test_cluster.settle();
        test_cluster.record(vec![an_agent("a2").cpus(4.0).register()]);
        test_cluster.record(vec![an_agent("a1").cpus(cpus).run(2).register()]);
        let plan = planned(&test_cluster, MoveLimits { total: 10, per_app: 10 });
        assert!(!plan.moves.is_empty(), "{cpus} cpus");
        carry_out(&mut test_cluster, &plan);
        test_cluster.settle();
        assert!(on(&test_cluster, "a1") < 6 && test_cluster.counted_instances("/web").len() == 6);
    }
}
