//! Compares the index with an exhaustive search in random histories of random clusters.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proptest::prelude::*;

use super::naive::naive_cycle;
use super::*;
use crate::domain::{
    AgentConditions, AppId, Goal, PortRanges, Preferences, Resources, Strategy, TaskState, role,
};
use crate::scheduler::scorer::Scorer;
use crate::scheduler::{RejectionReason, SchedulingView, funnel, run_cycle};
use crate::state::{Command, Placement};
use crate::testkit::{AgentBuilder, AppBuilder, TestCluster, an_agent, an_app};

/// Random numbers for one step.
type RandomBytes = (u8, u8, u8, u8);

fn pick<T: Clone>(from: &[T], at: u8) -> Option<T> {
    from.get(usize::from(at).checked_rem(from.len())?).cloned()
}

/// An agent with random size, rack, Docker support, reservations and ports.
fn random_agent((_, id, a, b): RandomBytes) -> AgentBuilder {
    let agent = an_agent(&format!("a{}", id % 14))
        .cpus(f64::from(a % 7) / 2.0 + 0.5)
        .mem(f64::from(b % 5) * 300.0 + 64.0)
        .ports(31_000, 31_000 + u16::from(a % 6))
        .run(u64::from(b));
    let agent = if a % 5 == 0 { agent } else { agent.attribute("rack", &format!("r{}", b % 4)) };
    let agent = match a.wrapping_add(b) % 7 {
        // Reservations are at most what the agent has; otherwise its registration is refused.
        0 => agent.reserve("db", 0.5, 64.0, (a % 6 > 0).then_some((31_001, 31_001))),
        1 => agent.reserve("db", f64::from(a % 7) / 2.0 + 0.5, 32.0, None).reserve("ml", 0.0, 32.0, None),
        2 => agent.reserve("ml", 0.25, 64.0, Some((31_000, 31_000))),
        3 => agent.reserve("db", 0.5, 32.0, None).reserve("ml", 0.0, 32.0, None),
        _ => agent,
    };
    let agent = if b % 3 == 0 { agent.attribute("level", &format!("{}.50", a % 3)) } else { agent };
    // Two agents can have the same hostname: a lost one, and its successor with a new data directory.
    let agent = if a % 6 == 5 { agent.hostname("a3.local") } else { agent };
    if (a ^ b) % 4 == 0 { agent.without_docker() } else { agent }
}

/// Apps with up to two constraints, with ports and preferences. All operators occur, on attributes that divide
/// agents into classes and on hostnames.
fn random_app((_, id, a, b): RandomBytes) -> AppBuilder {
    let app = match id % 9 {
        5 | 7 => an_app("/db/one").role("db"),
        6 | 8 => an_app("/ml/one").role("ml"),
        other => an_app(&format!("/app-{other}")),
    };
    let app = match (id % 9, b % 4) {
        (5 | 7, 1) => app.accepts(&["db"]),
        (6 | 8, 1) => app.accepts(&["*"]),
        (5, 2) => app.accepts(&["db", "*"]),
        _ => app,
    };
    let app = app
        .instances(u32::from(b % 9))
        .cpus(f64::from(a % 9) / 8.0)
        .mem(f64::from(b % 7) * 20.0)
        .priority([0, 0, 5, -5][usize::from(a / 16 % 4)])
        .cmd(&format!("{}", a % 2));
    let app = match b % 6 {
        0 => app.any_ports(usize::from(a % 3)),
        1 => app.exact_ports(&[31_000 + u16::from(a % 4)]),
        2 => app.bridged("x:1", &[0, 31_002]),
        _ => app,
    };
    // An affinity to the app itself is refused.
    let other = if id % 9 == 1 { "/app-2" } else { "/app-1" };
    let with_role = if matches!(id % 9, 5 | 7) { "/ml/one" } else { "/db/one" };
    let app = match a.wrapping_mul(7).wrapping_add(b) % 16 {
        0 => app.preferences(Preferences { strategy: Some(Strategy::Binpack), ..Preferences::default() }),
        1 => app.prefer("rack", "r[12]", i32::from(b % 50) + 1).prefer("level", "1.*", -30),
        2 => app.spread("rack", 60, &[("r1", 50), ("r2", 30)]).spread("hostname", 20, &[]),
        3 => app.near(other, "rack", 40).near(with_role, "hostname", -80),
        4 => app.near(with_role, "hostname", 10).spread("rack", 100, &[]).prefer("hostname", "a[0-4].*", 5),
        5 => app.near(with_role, "hostname", 10).near(other, "hostname", 3).spread("rack", 20, &[]),
        6 => app
            .preferences(Preferences { strategy: Some(Strategy::Binpack), ..Preferences::default() })
            .prefer("rack", "r1", 2)
            .spread("level", 5, &[]),
        _ => app,
    };
    let constraints = [
        None,
        Some(("hostname", "UNIQUE", None)),
        Some(("rack", "UNIQUE", None)),
        Some(("rack", "CLUSTER", None)),
        Some(("hostname", "CLUSTER", None)),
        Some(("@hostname", "CLUSTER", Some("a3.local"))),
        Some(("rack", "GROUP_BY", None)),
        Some(("rack", "GROUP_BY", Some("2"))),
        Some(("hostname", "GROUP_BY", None)),
        Some(("hostname", "GROUP_BY", Some("3"))),
        Some(("rack", "MAX_PER", Some("2"))),
        Some(("hostname", "MAX_PER", Some("2"))),
        Some(("rack", "LIKE", Some("r[12]"))),
        Some(("hostname", "LIKE", Some("a[0-5]\\..*"))),
        Some(("rack", "UNLIKE", Some("r1"))),
        Some(("level", "IS", Some("1.500"))),
        Some(("level", "UNLIKE", Some(""))),
    ];
    let chosen = [pick(&constraints, a / 3), if b % 2 == 0 { pick(&constraints, b / 2) } else { None }];
    chosen
        .into_iter()
        .flatten()
        .flatten()
        .fold(app, |app, (field, operator, operand)| app.constraint(field, operator, operand))
}

/// Applies one random change to the cluster.
fn change(test_cluster: &mut TestCluster, bytes: RandomBytes) {
    let (kind, a, b, c) = bytes;
    let rows: Vec<InstanceId> = test_cluster.state.instances.values().map(|row| row.id.clone()).collect();
    let live: Vec<InstanceId> =
        test_cluster.state.instances.values().filter(|row| row.is_live()).map(|row| row.id.clone()).collect();
    let agents: Vec<AgentId> = test_cluster.state.agents.iter().map(|(id, _)| id.clone()).collect();
    match kind % 17 {
        0 | 1 => drop(test_cluster.record(vec![random_agent(bytes).register()])),
        2 => {
            let known = pick(&agents, a);
            known.into_iter().for_each(|agent| test_cluster.mark_unreachable(agent.as_str()));
        }
        3 | 4 => test_cluster.put(&random_app(bytes)),
        5..=8 => {
            let apps: Vec<AppId> = test_cluster.state.apps.iter().map(|(id, _)| id.clone()).collect();
            if let Some(app) = pick(&apps, a) {
                test_cluster.create(app.as_str(), usize::from(b % 7));
            }
        }
        9..=11 => {
            let states = [TaskState::Running, TaskState::Failed, TaskState::Finished, TaskState::Killed];
            for at in 0..=(c % 4) {
                let Some(id) = pick(&live, a.wrapping_add(at * 7)) else { return };
                if test_cluster.state.instances.get(&id).is_some_and(|row| row.is_live()) {
                    test_cluster.report_state(&id, pick(&states, b.wrapping_add(at)).unwrap());
                }
            }
        }
        12 => {
            let instances: Vec<InstanceId> = [a, b].into_iter().filter_map(|at| pick(&rows, at)).collect();
            test_cluster.record(vec![Command::SetGoal {
                instances,
                goal: Goal::Decommissioned,
                reason: String::new(),
            }]);
        }
        13 => {
            let instances: Vec<InstanceId> = [a, b].into_iter().filter_map(|at| pick(&rows, at)).collect();
            let commands = [
                Command::MarkInactive { instances: instances.clone() },
                Command::Expunge { instances: instances.clone() },
                Command::RestoreInstances { instances },
            ];
            test_cluster.record(pick(&commands, c).into_iter().collect());
        }
        14 if c % 2 == 0 => {
            let why = || Some("test".to_owned());
            let all = [
                AgentConditions::default(),
                AgentConditions { runtime_unavailable: why(), ..AgentConditions::default() },
                AgentConditions { disk_pressure: why(), ..AgentConditions::default() },
            ];
            let conditions = pick(&all, b).unwrap_or_default();
            let command = pick(&agents, a).map(|agent| Command::SetAgentConditions { agent, conditions });
            test_cluster.record(command.into_iter().collect());
        }
        14 => {
            let ports = PortRanges::of([31_000 + u16::from(b % 5)]);
            let command = pick(&agents, a).map(|agent| Command::SetHeldPorts { agent, ports });
            test_cluster.record(command.into_iter().collect());
        }
        15 => {
            let some: Vec<InstanceId> = [a, b].into_iter().filter_map(|at| pick(&live, at)).collect();
            let moved = some.iter().map(|id| (id.clone(), "test".to_owned())).collect();
            let commands = [
                Command::RelocateInstances { instances: moved },
                Command::CancelRelocation { instances: some },
            ];
            test_cluster.record(pick(&commands, u8::from(c % 3 == 0)).into_iter().collect());
        }
        _ if c % 3 == 0 => drop(test_cluster.remove(&random_app(bytes))),
        _ => test_cluster.advance_time(Duration::from_secs(u64::from(c))),
    }
}

/// Records placements. `apply` checks the resources of each one, so no agent is overcommitted if it refuses
/// none.
fn launch(test_cluster: &mut TestCluster, mut report: CycleReport, recorded: u8) {
    // Sometimes none or only a part of the placements are recorded.
    match recorded % 8 {
        0 => return,
        1 => report.placements.truncate(report.placements.len() / 2),
        _ => {}
    }
    if report.placements.is_empty() {
        return;
    }
    let before = test_cluster.state.clone();
    let placements = report.placements;
    let reserved_part = placements.iter().filter(|placement| !placement.reserved_part.is_empty()).count();
    RESERVED.fetch_add(reserved_part, Ordering::Relaxed);
    let applied = test_cluster.record(vec![Command::LaunchTasks { placements, seen_at: 0 }]);
    assert_eq!(applied.refusals, []);
    for (id, after) in test_cluster.state.agents.iter() {
        assert_not_overcommitted(before.agents.get(id).unwrap(), after);
    }
}

/// Asserts that, for each role, tasks use at most the agent's resources, or what they used before if the agent shrank.
fn assert_not_overcommitted(before: &AgentRow, after: &AgentRow) {
    let info = &after.info;
    let used_by_role = |row: &AgentRow, role: &str| row.reserved_part.get(role).cloned().unwrap_or_default();
    let max = |total: &Resources, used_before: &Resources| Resources {
        cpus: total.cpus.max(used_before.cpus),
        mem: total.mem.max(used_before.mem),
        disk: total.disk.max(used_before.disk),
        gpus: total.gpus.max(used_before.gpus),
        ports: total.ports.plus(&used_before.ports),
    };
    assert!(max(&info.totals, &before.used).contains(&after.used), "{before:?} {after:?}");
    for role in info.reserved.keys().chain(after.reserved_part.keys()) {
        let reserved = info.reserved.get(role).cloned().unwrap_or_default();
        assert!(
            max(&reserved, &used_by_role(before, role)).contains(&used_by_role(after, role)),
            "{role}: {before:?} {after:?}"
        );
    }
    let unreserved = info.totals.minus(&role::sum(&info.reserved));
    let used_unreserved = |row: &AgentRow| row.used.minus(&role::sum(&row.reserved_part));
    assert!(
        max(&unreserved, &used_unreserved(before)).contains(&used_unreserved(after)),
        "{before:?} {after:?}"
    );
}

static DECISIONS: AtomicUsize = AtomicUsize::new(0);
static REFUSALS: AtomicUsize = AtomicUsize::new(0);
static RESERVED: AtomicUsize = AtomicUsize::new(0);
static PREFERRED: AtomicUsize = AtomicUsize::new(0);
static HISTORIES: AtomicUsize = AtomicUsize::new(0);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Updates one index through a whole history. In each cycle it makes the same decisions as a new index and
    /// as the exhaustive search, no agent is overcommitted, and the offer counts per rejection reason add up.
    #[test]
    fn index_matches_exhaustive_placement_search(
        agents in proptest::collection::vec(any::<RandomBytes>(), 1..12),
        steps in proptest::collection::vec((any::<RandomBytes>(), 0u8..8, any::<u8>()), 1..60),
    ) {
        let mut test_cluster = TestCluster::default();
        let agents_count = agents.len();
        test_cluster.record(agents.into_iter().map(|bytes| random_agent(bytes).register()).collect());
        let strategy = if agents_count % 6 == 5 { Strategy::Binpack } else { Strategy::Spread };
        let mut placement_index = PlacementIndex::new(strategy);
        for (bytes, recorded, excludes) in steps {
            change(&mut test_cluster, bytes);
            if bytes.2 % 3 == 0 {
                continue; // Several changes between two cycles.
            }
            let is_excluded = |at: usize| excludes % 4 == 0 && at % 5 == usize::from(excludes / 4) % 5;
            let ids = test_cluster.state.agents.iter().enumerate();
            let excluded: BTreeSet<AgentId> =
                ids.filter(|(at, _)| is_excluded(*at)).map(|(_, (id, _))| id.clone()).collect();
            let view = SchedulingView { strategy, ..SchedulingView::of(&test_cluster.state, excluded.clone()) };
            if recorded == 7 {
                placement_index.search_entries = SEARCH_ENTRIES_MAX; // Searches are dropped after the cycle.
            }
            let report = placement_index.cycle(&test_cluster.state, &excluded, test_cluster.now());
            let naive = naive_cycle(&view, test_cluster.now());
            prop_assert_eq!(&report, &naive, "updated index");
            prop_assert_eq!(&PlacementIndex::new(strategy).cycle(&test_cluster.state, &excluded, test_cluster.now()), &naive, "new index");
            let counted = run_cycle(&view, test_cluster.now());
            let offers = crate::scheduler::make_offers(&test_cluster.state, &Default::default());
            let reachable_agents = u32::try_from(offers.offers.len() + offers.withheld.len()).unwrap();
            for (app, _) in &report.blocked {
                // Placements of one version can make room for another version in its constraints.
                let queue = crate::scheduler::pending(&test_cluster.state, test_cluster.now());
                if queue.iter().filter(|queued| queued.app == app).count() == 1 {
                    let counts = &counted.pending.get(app).unwrap().rejections;
                    prop_assert_eq!(counts.values().sum::<u32>(), reachable_agents, "one reason per agent");
                }
                let funnel = funnel(&test_cluster.state, app, &Default::default(), 0).unwrap();
                let declined: u32 = funnel.summary.iter().map(|line| line.declined).sum();
                prop_assert_eq!(declined + funnel.suitable, funnel.processed);
                REFUSALS.fetch_add(1, Ordering::Relaxed);
            }
            DECISIONS.fetch_add(report.placements.len(), Ordering::Relaxed);
            let has_preferences = |placement: &&Placement| {
                let app_version = test_cluster.state.app_version_of(test_cluster.row(&placement.instance)).unwrap();
                Scorer::of(&app_version.spec, strategy).is_some()
            };
            PREFERRED.fetch_add(report.placements.iter().filter(has_preferences).count(), Ordering::Relaxed);
            launch(&mut test_cluster, report, recorded);
        }
        HISTORIES.fetch_add(1, Ordering::Relaxed);
        let [histories, decisions, refusals, reserved, preferred] =
            [&HISTORIES, &DECISIONS, &REFUSALS, &RESERVED, &PREFERRED].map(|count| count.load(Ordering::Relaxed));
        if histories % 96 == 0 {
            println!("{histories} histories: {decisions} placements and {refusals} refusals equal the exhaustive search");
            println!("{preferred} of them by preferences or bin-packing");
            println!("{reserved} placements used reserved resources");
        }
    }
}

#[test]
fn reverts_placements_that_were_not_recorded() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&an_app("/web").cpus(8.0).constraint("hostname", "UNIQUE", None));
    test_cluster.create("/web", 1);
    let mut placement_index = PlacementIndex::default();
    let none = BTreeSet::new();
    let first = placement_index.cycle(&test_cluster.state, &none, test_cluster.now());
    assert_eq!(first.placements.len(), 1);
    assert_eq!(
        placement_index.cycle(&test_cluster.state, &none, test_cluster.now()),
        first,
        "nothing was recorded"
    );
}

#[test]
fn rebuilds_index_for_unrelated_state() {
    let mut test_cluster = TestCluster::with_agents(3);
    test_cluster.put(&an_app("/web"));
    test_cluster.create("/web", 2);
    let mut placement_index = PlacementIndex::default();
    placement_index.update(&test_cluster.state);
    let mut other = TestCluster::with_agents(1);
    other.put(&an_app("/db"));
    other.create("/db", 1);
    let none = BTreeSet::new();
    let report = placement_index.cycle(&other.state, &none, other.now());
    assert_eq!(report, PlacementIndex::default().cycle(&other.state, &none, other.now()));
    assert_eq!(report.placements.len(), 1);
}

#[test]
fn does_not_order_equal_agents_by_name() {
    let mut test_cluster = TestCluster::with_agents(40);
    test_cluster.put(&an_app("/web"));
    test_cluster.create("/web", 10);
    let report = PlacementIndex::default().cycle(&test_cluster.state, &BTreeSet::new(), test_cluster.now());
    let tail = report
        .placements
        .iter()
        .filter(|placement| placement.agent.as_str().trim_start_matches('a').parse::<u32>().unwrap() > 20);
    assert!((2..=8).contains(&tail.count()));
}

#[test]
fn retries_blocked_instances_when_agent_frees_capacity() {
    let mut test_cluster = TestCluster::with_agents(2);
    test_cluster.put(&an_app("/small").cpus(8.0));
    let id = test_cluster.run_one("/small");
    test_cluster.run_one("/small");
    test_cluster.put(&an_app("/huge").cpus(6.0));
    test_cluster.create("/huge", 1);
    let (mut placement_index, none) = (PlacementIndex::default(), BTreeSet::new());
    let report = placement_index.cycle(&test_cluster.state, &none, test_cluster.now());
    assert_eq!((report.placements.len(), report.blocked.len(), report.left), (0, 1, 1));
    let reasons = run_cycle(&SchedulingView::of(&test_cluster.state, none.clone()), test_cluster.now());
    let pending = reasons.pending.values().next().unwrap();
    assert_eq!(pending.rejections.get(&RejectionReason::InsufficientCpus), Some(&2));
    let agent = test_cluster.row(&id).task.as_ref().unwrap().agent.clone();
    test_cluster.record(vec![Command::SetGoal {
        instances: vec![id.clone()],
        goal: Goal::Decommissioned,
        reason: String::new(),
    }]);
    test_cluster.report_state(&id, TaskState::Killed);
    let report = placement_index.cycle(&test_cluster.state, &none, test_cluster.now());
    assert_eq!(report.placements.iter().map(|placement| &placement.agent).collect::<Vec<_>>(), [&agent]);
}

/// Simulations reuse instance ids.
#[test]
fn counts_reused_instance_id_for_new_version() {
    let mut test_cluster = TestCluster::default();
    for rack in ["r1", "r2"] {
        test_cluster.record(vec![an_agent(rack).attribute("rack", rack).register()]);
    }
    let web = an_app("/web").constraint("rack", "MAX_PER", Some("1"));
    test_cluster.put(&web);
    let old = [test_cluster.run_one("/web"), test_cluster.run_one("/web")];
    test_cluster.put(&web.cmd("sleep 2"));
    let new = [test_cluster.run_one("/web"), test_cluster.run_one("/web")];
    test_cluster.create("/web", 1);
    let (mut placement_index, none) = (PlacementIndex::default(), BTreeSet::new());
    assert_eq!(placement_index.cycle(&test_cluster.state, &none, test_cluster.now()).placements, []);
    let goal = Goal::Decommissioned;
    let instances = old.to_vec();
    test_cluster.record(vec![Command::SetGoal { instances, goal, reason: String::new() }]);
    old.iter().for_each(|id| drop(test_cluster.report_state(id, TaskState::Killed)));
    let app = AppId::parse("/web").unwrap();
    let version = test_cluster.row(&new[0]).version;
    test_cluster.record(vec![Command::CreateInstances { app, version, ids: old.to_vec() }]);
    assert_eq!(placement_index.cycle(&test_cluster.state, &none, test_cluster.now()).placements, []);
}
