//! Apps with persistent volumes: their instances restart on the agents that hold their volumes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::domain::{Goal, Scalar, Strategy};
use crate::scheduler::{Explanation, IneligibleAgents, explain};

fn db(instances: u32) -> AppBuilder {
    an_app("/db").instances(instances).volume(100.0)
}

fn running(app: &AppBuilder, agents: usize) -> TestCluster {
    let mut cluster = TestCluster::with_agents(agents);
    cluster.deploy(app);
    cluster.settle();
    cluster
}

/// The agent of each counted instance of `/db`.
fn agents(cluster: &TestCluster) -> BTreeMap<InstanceId, AgentId> {
    let ids = cluster.counted_instances("/db").into_iter();
    ids.map(|id| (id.clone(), cluster.row(&id).task.as_ref().unwrap().agent.clone())).collect()
}

fn explained(cluster: &TestCluster) -> Explanation {
    let app = db(1).id();
    explain(&cluster.state, &app, &IneligibleAgents::new(), cluster.now(), Strategy::Spread).unwrap()
}

#[test]
fn upgrade_restarts_instances_on_same_agents() {
    let mut cluster = running(&db(4), 3);
    let before = agents(&cluster);
    for app in [db(4).cmd("new"), db(4).cmd("new").mem(64.0), db(4)] {
        cluster.deploy(&app);
        cluster.settle_with(|state| {
            let serving = state.app_instances(&db(1).id()).filter(|row| state.serves(row)).count();
            assert!(serving >= 2, "only {serving} of 4 instances serve");
        });
        assert_eq!(agents(&cluster), before);
        let outdated = before.keys().filter(|id| cluster.state.is_outdated(cluster.row(id))).count();
        assert_eq!((outdated, cluster.state.deployments.len()), (0, 0));
    }
}

#[test]
fn upgrade_stops_single_instance_before_its_successor_starts() {
    let mut cluster = running(&db(1), 2);
    let before = agents(&cluster);
    cluster.deploy(&db(1).cmd("new"));
    cluster.settle_with(|state| assert_eq!(state.app_instances(&db(1).id()).count(), 1));
    assert_eq!(agents(&cluster), before);
}

#[test]
fn agent_keeps_resources_of_ended_instance() {
    let mut cluster = running(&db(1).cpus(5.0), 1);
    let id = cluster.counted_instances("/db").remove(0);
    cluster.report_state(&id, TaskState::Failed);
    cluster.deploy(&an_app("/web").cpus(4.0));
    cluster.settle();
    let web = cluster.counted_instances("/web").remove(0);
    assert!(cluster.row(&web).is_pending());
    cluster.advance_time(Duration::from_secs(1));
    cluster.settle();
    assert!(cluster.row(&id).is_live());
    cluster.remove(&db(1));
    cluster.settle();
    assert!(cluster.row(&web).is_live());
}

#[test]
fn scale_up_uses_volumes_of_earlier_scale_down() {
    let mut cluster = running(&db(3), 3);
    let before = agents(&cluster);
    for instances in [1, 3, 0, 3] {
        cluster.deploy(&db(instances));
        cluster.settle();
        assert_eq!(agents(&cluster).len(), usize::try_from(instances).unwrap());
        let disk = cluster.state.agents.values().fold(Scalar::ZERO, |sum, row| sum.plus(row.used.disk));
        assert_eq!(disk, Scalar::from_thousandths(300_000), "the volumes remain");
    }
    assert_eq!(agents(&cluster), before);
    cluster.remove(&db(3));
    cluster.settle();
    assert_eq!(cluster.state.instances.len(), 0);
    assert!(cluster.state.agents.values().all(|row| row.used.disk == Scalar::ZERO));
}

#[test]
fn waits_for_lost_agent_unless_relaunch_timeout_is_set() {
    let hour = Duration::from_secs(3600);
    for (app, is_replaced) in [(db(1), false), (db(1).relaunch_after(hour), true)] {
        let mut cluster = running(&app, 2);
        let before = agents(&cluster);
        let agent = before.values().next().unwrap().to_string();
        cluster.mark_unreachable(&agent);
        cluster.advance_time(hour - Duration::from_secs(1));
        cluster.settle();
        assert_eq!(agents(&cluster), before);
        cluster.advance_time(Duration::from_secs(1));
        cluster.settle();
        assert_eq!(agents(&cluster) != before, is_replaced);
        cluster.register(&agent);
        cluster.settle();
        let detached = cluster.state.instances.values().filter(|row| row.is_detached()).count();
        assert_eq!((cluster.counted_instances("/db").len(), detached), (1, usize::from(is_replaced)));
    }
}

#[test]
fn explains_that_instance_waits_for_its_agent() {
    let mut cluster = running(&db(1), 2);
    let id = cluster.counted_instances("/db").remove(0);
    let task = cluster.row(&id).task.clone().unwrap();
    cluster.mark_unreachable(task.agent.as_str());
    let mut notes = explained(&cluster).notes;
    assert!(notes[0].contains("Bring that machine back"), "{notes:?}");
    let note = notes.remove(1);
    assert!(note.contains(&format!("so the app waits for {}", task.hostname)), "{note}");

    cluster.register(task.agent.as_str());
    cluster.record(vec![Command::DrainAgent { agent: task.agent.clone(), deadline: None }]);
    cluster.settle();
    assert!(cluster.row(&id).is_live(), "a drain does not move data");
    cluster.report_state(&id, TaskState::Failed);
    cluster.advance_time(Duration::from_secs(9));
    cluster.settle();
    let explanation = explained(&cluster);
    let reasons: Vec<&str> = explanation.reasons.iter().map(|reason| reason.message.as_str()).collect();
    let elsewhere = format!("1 agent does not have the instance's data, which is on {}", task.hostname);
    assert!(reasons.contains(&elsewhere.as_str()) && reasons.contains(&"1 agent is drained"), "{reasons:?}");
    assert_eq!(explanation.suggestions.len(), 1, "{:?}", explanation.suggestions);
    assert!(explanation.notes[0].contains("volumes move"), "{:?}", explanation.notes);
    assert!(explanation.notes[1].contains("wipe=true"), "{:?}", explanation.notes);

    let (instances, reason) = (vec![id.clone()], "wiped".to_owned());
    cluster.record(vec![Command::SetGoal { instances, goal: Goal::Decommissioned, reason }]);
    cluster.settle();
    let other = cluster.counted_instances("/db").remove(0);
    assert!(other != id && cluster.row(&other).is_live());
}

#[test]
fn new_app_does_not_get_data_of_removed_one() {
    let mut cluster = running(&db(1), 1);
    let id = cluster.counted_instances("/db").remove(0);
    cluster.report_state(&id, TaskState::Failed);
    cluster.remove(&db(1));
    cluster.deploy(&db(1));
    cluster.advance_time(Duration::from_secs(9));
    cluster.settle();
    assert_ne!(cluster.counted_instances("/db"), [id]);
    assert_eq!(cluster.state.instances.len(), 1);
}
