//! Scheduling cycles on small clusters and on random ones.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::domain::{AgentId, InstanceId, TaskState};
use crate::state::Command;
use crate::testkit::{AgentBuilder, AppBuilder, TestCluster, an_agent, an_app};

fn cluster(agents: Vec<AgentBuilder>) -> TestCluster {
    let mut test_cluster = TestCluster::default();
    test_cluster.record(agents.into_iter().map(AgentBuilder::register).collect());
    test_cluster
}

/// Agents of an app's instances, sorted.
fn spread(test_cluster: &TestCluster, app: &str) -> Vec<String> {
    let app = AppId::parse(app).unwrap();
    let mut agents: Vec<String> = test_cluster
        .state
        .app_instances(&app)
        .filter_map(|row| Some(row.task.as_ref()?.agent.to_string()))
        .collect();
    agents.sort();
    agents
}

fn create_pending(test_cluster: &mut TestCluster, app: &AppBuilder, count: usize) {
    test_cluster.put(app);
    test_cluster.create(app.id().as_str(), count);
}

fn pending_of<'a>(report: &'a CycleReport, app: &str) -> Option<&'a PendingApp> {
    report.pending.get(&AppId::parse(app).unwrap())
}

#[test]
fn instances_of_an_app_spread_over_agents() {
    let mut test_cluster = TestCluster::with_agents(3);
    create_pending(&mut test_cluster, &an_app("/web"), 3);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a2", "a3"]);
}

#[test]
fn prefers_least_loaded_agent() {
    let mut test_cluster = TestCluster::with_agents(2);
    create_pending(&mut test_cluster, &an_app("/big").cpus(4.0), 1);
    test_cluster.place();
    let big = spread(&test_cluster, "/big").remove(0);
    create_pending(&mut test_cluster, &an_app("/small"), 1);
    test_cluster.place();
    assert_ne!(spread(&test_cluster, "/small"), [big]);
}

#[test]
fn reports_unplaceable_instances_without_blocking_others() {
    let mut test_cluster = cluster(vec![an_agent("a1"), an_agent("a2").mem(64.0)]);
    create_pending(&mut test_cluster, &an_app("/huge").cpus(9.0), 2);
    create_pending(&mut test_cluster, &an_app("/ports").exact_ports(&[80]), 1);
    create_pending(&mut test_cluster, &an_app("/web"), 1);
    let report = test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web").len(), 1);
    let huge = pending_of(&report, "/huge").unwrap();
    assert_eq!((huge.count, huge.rejections.get(&RejectionReason::InsufficientCpus)), (2, Some(&2)));
    let ports = pending_of(&report, "/ports").unwrap();
    assert_eq!(ports.rejections.get(&RejectionReason::InsufficientPorts), Some(&2));
    assert_eq!(report.next_check_at, None);
}

#[test]
fn places_images_only_on_docker_agents() {
    let mut test_cluster = cluster(vec![an_agent("a1").without_docker(), an_agent("a2").without_docker()]);
    create_pending(&mut test_cluster, &an_app("/web").bridged("x:1", &[0]), 1);
    let report = test_cluster.place();
    let rejections = &pending_of(&report, "/web").unwrap().rejections;
    assert_eq!(rejections.get(&RejectionReason::UnfulfilledConstraint), Some(&2));
    test_cluster.register("a3");
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a3"]);
}

#[test]
fn delays_placement_until_backoff_ends() {
    let mut test_cluster = TestCluster::with_agents(1);
    let app = an_app("/web").backoff(Duration::from_secs(10));
    test_cluster.put(&app);
    let id = test_cluster.run_one("/web");
    test_cluster.report_state(&id, TaskState::Failed);
    let until = test_cluster.state.apps.get(&app.id()).unwrap().delay.unwrap().until();
    let report = test_cluster.place();
    assert_eq!(report.placements, []);
    assert_eq!(report.next_check_at, Some(until));
    assert_eq!(pending_of(&report, "/web").unwrap().backing_off_until, Some(until));
    test_cluster.advance_time(Duration::from_secs(11));
    let report = test_cluster.place();
    assert_eq!(report.placements.iter().map(|placement| placement.attempt).collect::<Vec<_>>(), [2]);
}

#[test]
fn places_nothing_on_excluded_agents() {
    let mut test_cluster = TestCluster::with_agents(2);
    create_pending(&mut test_cluster, &an_app("/web"), 4);
    let excluded = BTreeSet::from([AgentId::new("a1")]);
    let report = run_cycle(&SchedulingView::of(&test_cluster.state, excluded), test_cluster.now());
    assert_eq!(report.placements.len(), 4);
    assert!(report.placements.iter().all(|placement| placement.agent == AgentId::new("a2")));
}

#[test]
fn a_fixed_port_allows_one_instance_per_agent() {
    let mut test_cluster = TestCluster::with_agents(2);
    create_pending(&mut test_cluster, &an_app("/web").exact_ports(&[31_005]), 3);
    let report = test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a2"]);
    assert_eq!(pending_of(&report, "/web").unwrap().count, 1);
}

/// Agents in racks: `r1 r1 r2` makes a1 and a2 in rack r1 and a3 in r2.
fn racks(names: &str) -> TestCluster {
    let agent = |(at, rack)| an_agent(&format!("a{}", at + 1)).attribute("rack", rack);
    cluster(names.split_whitespace().enumerate().map(agent).collect())
}

/// Places eight instances with a constraint. Returns how many each agent has and how many stay pending.
#[track_caller]
fn check_constraint(
    names: &str,
    constraint: (&str, &str, Option<&str>),
    expected: &[usize],
    still_pending: usize,
) {
    let mut test_cluster = racks(names);
    let app = an_app("/web").instances(8).constraint(constraint.0, constraint.1, constraint.2);
    create_pending(&mut test_cluster, &app, 8);
    let report = test_cluster.place();
    let placed = spread(&test_cluster, "/web");
    let agents = (1..=expected.len()).map(|at| format!("a{at}"));
    let counts: Vec<usize> =
        agents.map(|agent| placed.iter().filter(|place| **place == agent).count()).collect();
    let pending = pending_of(&report, "/web");
    assert_eq!(
        (counts.as_slice(), pending.map_or(0, |pending| pending.count)),
        (expected, still_pending),
        "{constraint:?}"
    );
    let refusals = pending.map_or(0, |pending| pending.rejections.values().sum::<u32>());
    assert_eq!(
        refusals,
        if still_pending > 0 { u32::try_from(expected.len()).unwrap() } else { 0 },
        "one reason per agent"
    );
}

#[test]
fn enforces_constraints_within_one_cycle() {
    check_constraint("r1 r1 r2", ("hostname", "UNIQUE", None), &[1, 1, 1], 5);
    check_constraint("r1 r1 r2", ("hostname", "MAX_PER", Some("2")), &[2, 2, 2], 2);
    check_constraint("r1 r2 r2", ("rack", "LIKE", Some("r[2-9]")), &[0, 4, 4], 0);
    check_constraint("r1 r2 r2", ("rack", "UNLIKE", Some("r2")), &[8, 0, 0], 0);
    check_constraint("r1 r2 r2", ("rack", "CLUSTER", Some("r2")), &[0, 4, 4], 0);
    // The tie breakers of equal agents decide which rack is the first.
    check_constraint("r1 r2 r3", ("rack", "CLUSTER", None), &[0, 8, 0], 0);
    check_constraint("r1 r2 r3", ("rack", "IS", Some("r9")), &[0, 0, 0], 8);
    check_constraint("r1 r1 r2", ("rack", "GROUP_BY", Some("2")), &[2, 2, 4], 0);
    check_constraint("r1 r1 r2 r3", ("rack", "GROUP_BY", None), &[1, 2, 2, 3], 0);
}

#[test]
fn reevaluates_group_by_constraint_after_each_placement() {
    // The small agent is alone in its rack and full after one instance; the constraint then rejects the others.
    let mut test_cluster = cluster(vec![
        an_agent("a1").attribute("rack", "r1").cpus(0.1),
        an_agent("a2").attribute("rack", "r2"),
    ]);
    create_pending(&mut test_cluster, &an_app("/web").instances(4).constraint("rack", "GROUP_BY", None), 4);
    let report = test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a2", "a2"], "r1 has the fewest and no room");
    let pending = pending_of(&report, "/web").unwrap();
    assert_eq!(pending.rejections.get(&RejectionReason::UnfulfilledConstraint), Some(&1));
    assert_eq!(pending.rejections.get(&RejectionReason::InsufficientCpus), Some(&1));
    test_cluster.record(vec![an_agent("a3").attribute("rack", "r1").register()]);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a2", "a2", "a3"]);
}

#[test]
fn upgrades_unique_app_without_spare_agent() {
    let mut test_cluster = TestCluster::with_agents(1);
    let app = an_app("/web").constraint("hostname", "UNIQUE", None);
    test_cluster.put(&app);
    test_cluster.run_one("/web");
    create_pending(&mut test_cluster, &app.clone().cmd("newer"), 1);
    assert_eq!(test_cluster.place().placements.len(), 1, "the outdated instance is not counted");
}

#[test]
fn places_longest_pending_app_first() {
    let mut test_cluster = cluster(vec![an_agent("a1").cpus(1.0)]);
    create_pending(&mut test_cluster, &an_app("/z").cpus(1.0), 1);
    create_pending(&mut test_cluster, &an_app("/a").cpus(1.0), 1);
    test_cluster.place();
    assert_eq!((spread(&test_cluster, "/z").len(), spread(&test_cluster, "/a").len()), (1, 0));
}

#[test]
fn limits_placements_per_cycle_and_continues_immediately() {
    let mut test_cluster = cluster(vec![an_agent("a1").cpus(10_000.0).mem(10_000_000.0)]);
    create_pending(&mut test_cluster, &an_app("/web"), PLACEMENTS_MAX + 5);
    let now = test_cluster.now();
    let report = test_cluster.place();
    assert_eq!((report.placements.len(), report.next_check_at), (PLACEMENTS_MAX, Some(now)));
    assert_eq!(pending_of(&report, "/web").unwrap().count, 5);
    assert_eq!(test_cluster.place().placements.len(), 5);
}

#[test]
fn draws_from_own_role_before_unreserved_resources() {
    let mut test_cluster = cluster(vec![an_agent("a1").reserve("db", 2.0, 4_096.0, Some((31_000, 31_001)))]);
    create_pending(&mut test_cluster, &an_app("/db/one").role("db").cpus(3.0), 1);
    let report = test_cluster.place();
    let reserved_part = &report.placements[0].reserved_part["db"];
    assert_eq!(
        (reserved_part.cpus.to_f64(), reserved_part.mem.to_f64()),
        (2.0, 32.0),
        "the third cpu is unreserved"
    );
    create_pending(&mut test_cluster, &an_app("/web").cpus(1.0), 9);
    let report = test_cluster.place();
    assert_eq!(report.placements.len(), 5, "8 CPUs: 2 are reserved, and /db/one uses a third");
    assert!(report.placements.iter().all(|placement| placement.reserved_part.is_empty()));
    create_pending(&mut test_cluster, &an_app("/db/two").role("db").accepts(&["db"]), 1);
    assert_eq!(test_cluster.place().placements, [], "both reserved CPUs are in use");
}

#[test]
fn places_zero_resource_apps_without_reservation() {
    let mut test_cluster = cluster(vec![an_agent("a1")]);
    create_pending(&mut test_cluster, &an_app("/db/one").role("db").accepts(&["db"]).cpus(0.0).mem(0.0), 2);
    assert_eq!(test_cluster.place().placements.len(), 2, "any agent is eligible");
    create_pending(&mut test_cluster, &an_app("/db/two").role("db").accepts(&["db"]).cpus(0.1).mem(0.0), 1);
    assert_eq!(test_cluster.place().placements, []);
}

#[test]
fn takes_ports_from_the_role_reserving_them() {
    let mut test_cluster =
        cluster(vec![an_agent("a1").ports(31_000, 31_003).reserve("db", 1.0, 64.0, Some((31_002, 31_003)))]);
    create_pending(&mut test_cluster, &an_app("/web").exact_ports(&[31_002]), 1);
    let report = test_cluster.place();
    assert_eq!(
        pending_of(&report, "/web").unwrap().rejections.get(&RejectionReason::UnfulfilledRole),
        Some(&1)
    );
    create_pending(&mut test_cluster, &an_app("/db/one").role("db").any_ports(4), 1);
    let report = test_cluster.place();
    assert_eq!(report.placements[0].reserved_part["db"].ports.to_string(), "[31002-31003]");
    assert_eq!(report.placements[0].ports.len(), 4, "of both roles");
}

#[test]
fn places_nothing_on_overcommitted_agent() {
    let mut test_cluster = cluster(vec![an_agent("a1").cpus(4.0)]);
    let app = an_app("/web").cpus(2.0);
    test_cluster.put(&app);
    let (first, second) = (test_cluster.run_one("/web"), test_cluster.run_one("/web"));
    let smaller = an_agent("a1").cpus(3.0).reserve("db", 1.0, 0.0, None).ports(40_000, 40_001).run(2);
    test_cluster.record(vec![smaller.register()]);
    assert!(test_cluster.row(&first).is_live() && test_cluster.row(&second).is_live(), "nothing is killed");
    let offer = crate::scheduler::make_offers(&test_cluster.state, &Default::default()).offers.remove(0);
    assert_eq!((offer.available.cpus.thousandths(), offer.reserved["db"].cpus.thousandths()), (0, 0));
    create_pending(&mut test_cluster, &app, 1);
    create_pending(&mut test_cluster, &an_app("/db/one").role("db").cpus(1.0), 1);
    assert_eq!(test_cluster.place().placements, []);
    for id in [first, second] {
        test_cluster.record(vec![Command::SetGoal {
            instances: vec![id.clone()],
            goal: crate::domain::Goal::Decommissioned,
            reason: String::new(),
        }]);
        test_cluster.report_state(&id, TaskState::Killed);
    }
    assert_eq!(test_cluster.place().placements.len(), 2);
}

#[test]
fn evaluates_constraints_with_current_agent_attributes() {
    let mut test_cluster = racks("r1 r2");
    let app = an_app("/web").instances(3).constraint("rack", "MAX_PER", Some("1"));
    create_pending(&mut test_cluster, &app, 3);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a2"]);
    test_cluster.record(vec![an_agent("a2").attribute("rack", "r1").run(2).register()]);
    assert_eq!(test_cluster.place().placements, [], "both are in r1 now");
    test_cluster.record(vec![an_agent("a3").attribute("rack", "r2").register()]);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a2", "a3"]);
}

#[test]
fn fills_growing_agent_up_to_its_capacity() {
    let mut test_cluster = cluster(vec![an_agent("a1").cpus(1.0)]);
    create_pending(&mut test_cluster, &an_app("/web").cpus(1.0), 40);
    for run in 2..10u32 {
        test_cluster.place();
        let agent = test_cluster.state.agents.get(&AgentId::new("a1")).unwrap();
        assert_eq!(agent.used.cpus, agent.info.totals.cpus);
        let more = an_agent("a1").cpus(f64::from(run)).run(u64::from(run));
        test_cluster.record(vec![more.register()]);
    }
    let most = crate::domain::resources::RESOURCE_AMOUNT_MAX;
    let mut info = an_agent("a1").run(99).info();
    (info.totals.cpus, info.totals.mem) = (most, most);
    test_cluster.record(vec![Command::RegisterAgent {
        info: Box::new(info),
        held_ports: crate::domain::PortRanges::default(),
        identity_token: None,
    }]);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web").len(), 40);
}

prop_compose! {
    fn any_app()(id in 0u8..5, cpus in 0u32..30, mem in 1u32..4000, any in 0usize..4, exact in proptest::option::of(31_000u16..31_010), image in any::<bool>()) -> AppBuilder {
        let app = an_app(&format!("/app-{id}")).cpus(f64::from(cpus) / 10.0).mem(f64::from(mem));
        match (image, exact) {
            (true, exact) => app.bridged("x:1", &[0, exact.unwrap_or(0)]),
            (false, Some(port)) => app.exact_ports(&[port]),
            (false, None) => app.any_ports(any),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// `TestCluster::place` asserts that `apply` refuses no placement and that no agent is overcommitted.
    #[test]
    fn placements_never_exceed_agent_capacity(
        agents in proptest::collection::vec((1u32..80, 100u32..9000, any::<bool>()), 1..5),
        steps in proptest::collection::vec((any_app(), 0usize..12, any::<u8>()), 1..12),
    ) {
        let agents = agents.into_iter().enumerate().map(|(at, (cpus, mem, docker))| {
            let agent = an_agent(&format!("a{at}")).cpus(f64::from(cpus) / 10.0).mem(f64::from(mem)).ports(31_000, 31_020);
            if docker { agent } else { agent.without_docker() }
        });
        let mut test_cluster = cluster(agents.collect());
        for (app, count, pick) in steps {
            create_pending(&mut test_cluster, &app, count);
            let view = SchedulingView::of(&test_cluster.state, BTreeSet::new());
            prop_assert_eq!(run_cycle(&view, test_cluster.now()), run_cycle(&view, test_cluster.now()));
            test_cluster.place();
            for agent in test_cluster.state.agents.values() {
                prop_assert!(agent.info.totals.contains(&agent.used));
            }
            let live: Vec<InstanceId> =
                test_cluster.state.instances.values().filter(|row| row.is_live()).map(|row| row.id.clone()).collect();
            if let Some(id) = live.get(usize::from(pick) % live.len().max(1)) {
                let id = id.clone();
                test_cluster.record(vec![Command::SetGoal { instances: vec![id.clone()], goal: crate::domain::Goal::Decommissioned, reason: String::new() }]);
                test_cluster.report_state(&id, TaskState::Killed);
            }
        }
    }
}

#[test]
fn replaces_old_instance_of_scaled_app_with_group_by() {
    let agents = (0..9).map(|at| an_agent(&format!("a{at}")).attribute("rack", &format!("r{}", at % 3)));
    let mut test_cluster = cluster(agents.collect());
    let app = |instances| an_app("/web").instances(instances).constraint("rack", "GROUP_BY", Some("3"));
    test_cluster.deploy(&app(1));
    test_cluster.settle();
    let first = test_cluster.state.app_instances(&app(1).id()).next().unwrap().id.clone();
    test_cluster.deploy(&app(9));
    test_cluster.settle();
    let task = test_cluster.state.instances.get(&first).unwrap().task.as_ref().unwrap().id.clone();
    test_cluster.record(vec![Command::StopTasks { tasks: vec![task], reason: String::new() }]);
    test_cluster.settle();
    assert_eq!(spread(&test_cluster, "/web").len(), 9);
    assert!(
        test_cluster
            .state
            .instances
            .get(&first)
            .unwrap()
            .task
            .as_ref()
            .is_some_and(crate::state::TaskRow::is_live)
    );
}

#[test]
fn considers_each_group_by_constraint_alone() {
    let agent = |id: &str, zone: &str, rack: &str, cpus: f64| {
        an_agent(id).cpus(cpus).attribute("zone", zone).attribute("rack", rack)
    };
    let mut test_cluster = cluster(vec![agent("a1", "z1", "r1", 2.0), agent("a2", "z2", "r2", 3.0)]);
    let app = |instances| {
        let app = an_app("/web").cpus(1.0).instances(instances);
        app.constraint("zone", "GROUP_BY", None).constraint("rack", "GROUP_BY", None)
    };
    create_pending(&mut test_cluster, &app(5), 5);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web"), ["a1", "a1", "a2", "a2", "a2"]);
    // The larger agent is tried first and rejected, until the smaller one has an instance.
    let agents = [agent("a3", "z1", "r3", 1.0), agent("a4", "z2", "r4", 8.0)];
    test_cluster.record(agents.into_iter().map(AgentBuilder::register).collect());
    test_cluster.create("/web", 2);
    test_cluster.place();
    assert_eq!(spread(&test_cluster, "/web")[5..], ["a3", "a4"]);
}
