//! Limits and shares of roles.

use std::time::Duration;

use platformd::domain::{AgentId, Quota, Resources, Scalar, TaskState, Timestamp};
use platformd::scheduler::IneligibleAgents;
use platformd::state::{LogEntry, Placement, Refusal, codec, packed};
use platformd::testkit::an_app;
use platformd::what_if::Simulation;
use proptest::prelude::*;

use super::*;

fn cpus(amount: f64) -> Resources {
    Resources { cpus: Scalar::from_f64(amount).unwrap(), ..Resources::default() }
}

fn set(role: &str, limit: Option<f64>, weight: f64) -> Command {
    let (cpus, weight) = (limit.and_then(Scalar::from_f64), Scalar::from_f64(weight).unwrap());
    Command::SetQuota { role: role.into(), quota: Some(Box::new(Quota { cpus, weight, ..Quota::default() })) }
}

fn running(cluster: &TestCluster, app: &str) -> usize {
    by_agent(cluster, app).into_iter().sum()
}

#[test]
fn limits_role_with_its_nested_roles_and_stops_nothing() {
    let mut cluster = cluster(2);
    cluster.record(vec![set("shop", Some(5.0), 1.0), set("shop/eu", Some(2.0), 1.0)]);
    for app in ["/shop/eu/web", "/shop/web", "/shopping/web"] {
        cluster.deploy(&an_app(app).cpus(1.0).instances(4));
        cluster.settle();
    }
    let counts = |cluster: &TestCluster| {
        ["/shop/eu/web", "/shop/web", "/shopping/web"].map(|app| running(cluster, app))
    };
    assert_eq!(counts(&cluster), [2, 3, 4]);
    assert_eq!(cluster.state.cut_to_quota("shop/us", &cpus(3.0)), cpus(0.0));
    let simulation = Simulation::start(&cluster.state, IneligibleAgents::new(), cluster.now());
    assert_eq!(
        simulation.pending_reason(&an_app("/shop/web").id()).unwrap(),
        "no agent fits: 2 agents cannot be used, because role shop uses 5 of its quota of 5 CPUs, and 1 are requested"
    );
    cluster.record(vec![set("shop", Some(1.0), 1.0)]);
    cluster.settle();
    assert_eq!(counts(&cluster), [2, 3, 4]);
    cluster.record(vec![Command::SetQuota { role: "shop".into(), quota: None }]);
    cluster.settle();
    assert_eq!(counts(&cluster), [2, 4, 4]);
}

#[test]
fn gives_free_resources_to_smallest_weighted_share() {
    for (weight, expected) in [(None, [16, 0]), (Some(1.0), [8, 8]), (Some(3.0), [4, 12])] {
        let mut cluster = cluster(2);
        cluster.record(weight.map(|weight| set("b", None, weight)).into_iter().collect());
        for app in ["/a/web", "/b/web"] {
            cluster.put(&an_app(app).cpus(1.0));
            cluster.create(app, 20);
        }
        let report = cluster.place();
        assert_eq!([running(&cluster, "/a/web"), running(&cluster, "/b/web")], expected);
        assert_eq!(report.pending.values().map(|it| it.count).sum::<usize>(), 24);
    }
}

#[test]
fn replaces_instances_of_lost_agent_at_the_limit() {
    let mut cluster = cluster(2);
    cluster.record(vec![set("*", Some(2.0), 1.0)]);
    let minute = Duration::from_secs(60);
    cluster.deploy(&an_app("/web").cpus(1.0).instances(2).unreachable_after(minute, minute * 10));
    cluster.settle();
    cluster.mark_unreachable("a1");
    cluster.advance_time(minute * 2);
    cluster.settle();
    assert_eq!(
        (by_agent(&cluster, "/web"), cluster.state.role_usage("*").cpus),
        (vec![1, 2], cpus(2.0).cpus)
    );
}

#[test]
fn restarts_instance_with_volumes_at_the_limit() {
    let mut cluster = cluster(1);
    cluster.record(vec![set("*", Some(1.0), 1.0)]);
    cluster.deploy(&an_app("/db").cpus(1.0).volume(10.0).backoff(Duration::ZERO));
    cluster.settle();
    let id = cluster.counted_instances("/db").remove(0);
    cluster.report_state(&id, TaskState::Failed);
    assert_eq!(cluster.state.role_usage("*").cpus, cpus(1.0).cpus, "its resources stay allocated");
    cluster.settle();
    assert_eq!(running(&cluster, "/db"), 1);
}

#[test]
fn reads_stored_command_and_counts_again_after_snapshot() {
    let entry = LogEntry { at: Timestamp::from_millis(1), commands: vec![set("shop", Some(2.0), 3.0)] };
    let stored = include_bytes!("../golden/log/entry-quota.bin");
    assert_eq!(codec::decode::<LogEntry>("log entry", stored).unwrap(), entry);
    let mut cluster = cluster(1);
    cluster.record(entry.commands);
    cluster.deploy(&an_app("/shop/web").cpus(1.0));
    cluster.settle();
    let mut parts = packed::pack(&cluster.state);
    let mut unpacker = packed::Unpacker::begin(&parts.next().unwrap()).unwrap();
    parts.for_each(|part| unpacker.add(&part).unwrap());
    assert_eq!(unpacker.end().role_usage("shop").cpus, cpus(1.0).cpus);
}

const APPS: [&str; 4] = ["/web", "/a/web", "/a/b/web", "/c/web"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Launches come from the scheduler, and from a client that checks nothing, as a framework may.
    #[test]
    fn no_order_of_launches_exceeds_agent_or_role(
        limits in [0u8..12, 0u8..12, 0u8..12],
        steps in proptest::collection::vec((0u8..4, 0usize..4, 1u8..5), 1..40),
    ) {
        let mut cluster = cluster(2);
        let roles = ["*", "a", "a/b"].into_iter().zip(limits);
        cluster.record(roles.map(|(role, limit)| set(role, Some(limit.into()), 1.0)).collect());
        APPS.iter().for_each(|app| cluster.put(&an_app(app).cpus(1.5).backoff(Duration::ZERO)));
        for (kind, app, size) in steps {
            match kind {
                0 => {
                    cluster.create(APPS[app], size.into());
                    cluster.place();
                }
                1 => {
                    let live = cluster.counted_instances(APPS[app]).into_iter().find(|id| cluster.row(id).is_live());
                    if let Some(id) = live {
                        cluster.report_state(&id, TaskState::Failed);
                    }
                }
                _ => {
                    let placement = |instance| Placement {
                        instance,
                        attempt: 1,
                        agent: AgentId::new(format!("a{}", kind - 1)),
                        ports: Vec::new(),
                        resources: cpus(size.into()),
                        reserved_part: Default::default(),
                    };
                    let placements = cluster.create(APPS[app], 2).into_iter().map(placement).collect();
                    for (_, refusal) in cluster.record(vec![Command::LaunchTasks { placements, seen_at: 0 }]).refusals {
                        let is_expected = matches!(refusal, Refusal::QuotaExceeded(_) | Refusal::OfferStale { .. });
                        prop_assert!(is_expected, "{}", refusal);
                    }
                }
            }
            let state = &cluster.state;
            prop_assert!(state.agents.values().all(|agent| agent.info.totals.contains(&agent.used)));
            for (prefix, limit) in ["/web", "/a/", "/a/b/"].into_iter().zip(limits) {
                let rows = state.instances.values().filter(|row| row.app.as_str().starts_with(prefix));
                let used: f64 = rows.filter_map(|row| Some(row.occupying_task()?.resources.cpus.to_f64())).sum();
                prop_assert!(used <= f64::from(limit), "{} uses {}", prefix, used);
            }
        }
    }
}
