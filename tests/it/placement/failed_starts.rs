//! Agents on which tasks do not start.

use std::time::Duration;

use platformd::domain::{InstanceId, Preferences, Strategy, TaskState};
use platformd::scheduler::{IneligibleAgents, explain};
use platformd::state::DeploymentOutcome;
use platformd::testkit::{AppBuilder, an_app};

use super::*;

/// Runs the cluster for a minute, in which every start on the agents `broken` fails. Returns the number of failures.
fn run(cluster: &mut TestCluster, broken: &[&str]) -> usize {
    let mut failures = 0;
    for _ in 0..60 {
        cluster.plan();
        let placed = cluster.place().placements.into_iter();
        let failing: Vec<InstanceId> =
            placed.filter(|it| broken.contains(&it.agent.as_str())).map(|it| it.instance).collect();
        for id in &failing {
            cluster.report_state(id, TaskState::Failed);
        }
        failures += failing.len();
        cluster.apply_agent_updates();
        cluster.advance_time(Duration::from_secs(1));
    }
    failures
}

fn web(instances: u32) -> AppBuilder {
    an_app("/web").instances(instances).backoff(Duration::from_millis(100))
}

fn last_outcome(cluster: &TestCluster) -> DeploymentOutcome {
    assert!(cluster.state.deployments.is_empty());
    cluster.state.ended_deployments.values().last().unwrap().outcome.clone()
}

fn has_failed(cluster: &TestCluster) -> bool {
    cluster.state.ended_deployments.values().any(|it| matches!(it.outcome, DeploymentOutcome::Failed { .. }))
}

#[test]
fn starts_elsewhere_after_one_failure() {
    let binpack = Preferences { strategy: Some(Strategy::Binpack), ..Preferences::default() };
    for app in [web(3), web(3).preferences(binpack), web(3).prefer("hostname", "a2.*", 100)] {
        for broken in ["a1", "a2", "a3"] {
            let mut cluster = cluster(3);
            cluster.deploy(&app);
            assert!(run(&mut cluster, &[broken]) <= 3, "each instance fails at most once");
            assert_eq!(by_agent(&cluster, "/web").iter().sum::<usize>(), 3);
        }
    }
}

#[test]
fn explains_avoided_agent_until_it_is_tried_again() {
    let mut cluster = cluster(3);
    cluster.deploy(&web(3));
    assert_eq!(run(&mut cluster, &["a2"]), 1);
    let explained = |cluster: &TestCluster| {
        let it =
            explain(&cluster.state, &web(3).id(), &IneligibleAgents::new(), cluster.now(), Strategy::Spread)
                .unwrap();
        (it.next_agent.unwrap().agent.id.to_string(), it.notes.join(" "))
    };
    let (next, notes) = explained(&cluster);
    assert!(next != "a2" && notes.contains("starts have failed on a2.local"), "{next} {notes}");
    cluster.advance_time(Duration::from_secs(1_800));
    assert_eq!(explained(&cluster), ("a2".to_owned(), String::new()));
    cluster.deploy(&web(4));
    assert_eq!((run(&mut cluster, &[]), by_agent(&cluster, "/web")[1]), (0, 1));
}

#[test]
fn one_broken_agent_fails_no_upgrade() {
    // All new instances go to the broken agent at first.
    for app in [web(3), web(3).prefer("hostname", "a2.*", 100), web(12).upgrade(1.0, 0.1)] {
        let mut cluster = cluster(3);
        cluster.deploy(&app);
        cluster.settle();
        cluster.deploy(&app.cmd("new"));
        assert!(run(&mut cluster, &["a2"]) > 0);
        assert_eq!((last_outcome(&cluster), has_failed(&cluster)), (DeploymentOutcome::Succeeded, false));
        assert_eq!(by_agent(&cluster, "/web")[1], 0);
    }
}

#[test]
fn upgrade_that_needs_the_broken_agent_ends_after_its_repair() {
    let mut cluster = cluster(3);
    let app = web(3).constraint("hostname", "UNIQUE", None);
    cluster.deploy(&app);
    cluster.settle();
    cluster.deploy(&app.cmd("new"));
    assert!(run(&mut cluster, &["a2"]) > 3);
    run(&mut cluster, &[]);
    assert_eq!((last_outcome(&cluster), has_failed(&cluster)), (DeploymentOutcome::Succeeded, false));
}

#[test]
fn rolls_back_version_that_fails_everywhere() {
    for instances in [1, 3] {
        let mut cluster = cluster(3);
        cluster.deploy(&web(instances));
        cluster.settle();
        cluster.deploy(&web(instances).cmd("bad"));
        run(&mut cluster, &["a1", "a2", "a3"]);
        let outcomes = cluster.state.ended_deployments.values().map(|it| format!("{:?}", it.outcome));
        assert!(outcomes.collect::<String>().contains("new instances failed 3 times"));
    }
}

#[test]
fn spreads_app_again_that_has_failed_everywhere() {
    let mut cluster = cluster(3);
    cluster.deploy(&web(3));
    run(&mut cluster, &["a1", "a2", "a3"]);
    cluster.advance_time(Duration::from_secs(600)); // Until the end of the backoff.
    run(&mut cluster, &[]);
    assert_eq!(by_agent(&cluster, "/web"), [1, 1, 1]);
}
