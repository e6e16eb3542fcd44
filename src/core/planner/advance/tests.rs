//! Deployments from start to end, including failing tasks and lost agents.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::domain::{DeploymentId, KillSelection, RolloutOptions, TaskState};
use crate::state::Command;
use crate::testkit::{TestCluster, an_app};

const LONG: Duration = Duration::from_secs(3600);

fn app(id: &str) -> AppId {
    AppId::parse(id).unwrap()
}

/// Plans the intents of one deployment without recording them.
fn planned(test_cluster: &TestCluster, deployment: &DeploymentId) -> Vec<Intent> {
    let row = test_cluster.state.deployments.get(deployment).unwrap();
    let mut ids_created = 1_000_000;
    let mut new_id = |app: &AppId| {
        ids_created += 1;
        InstanceId::new_id(app, uuid::Uuid::from_u128(ids_created))
    };
    advance(&test_cluster.state, row, test_cluster.now(), &mut new_id).intents
}

/// Numbers of created instances, stopped instances and finished steps.
fn counts(intents: &[Intent]) -> (usize, usize, usize) {
    intents.iter().fold((0, 0, 0), |(created, stopped, steps), intent| match intent {
        Intent::Create { ids, .. } => (created + ids.len(), stopped, steps),
        Intent::Decommission { ids, .. } => (created, stopped + ids.len(), steps),
        Intent::FinishStep { .. } => (created, stopped, steps + 1),
        _ => (created, stopped, steps),
    })
}

#[track_caller]
fn check(test_cluster: &TestCluster, deployment: &DeploymentId, expected: (usize, usize, usize)) {
    assert_eq!(counts(&planned(test_cluster, deployment)), expected, "(created, stopped, finished steps)");
}

/// A cluster that runs `app`, with its deployment finished.
fn running(app: &crate::testkit::AppBuilder) -> TestCluster {
    let mut test_cluster = TestCluster::with_agents(3);
    test_cluster.deploy(app);
    test_cluster.settle();
    assert!(test_cluster.state.deployments.is_empty());
    test_cluster
}

#[test]
fn completes_deployment_when_new_instances_run() {
    let mut test_cluster = TestCluster::with_agents(1);
    let deployment = test_cluster.deploy(&an_app("/web").instances(2));
    // The first step only records the app and is finished at once.
    check(&test_cluster, &deployment, (2, 0, 1));
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.place();
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.apply_agent_updates();
    check(&test_cluster, &deployment, (0, 0, 1));
}

#[test]
fn completes_deployment_when_health_checks_pass() {
    let mut test_cluster = TestCluster::with_agents(1);
    let deployment = test_cluster.deploy(&an_app("/web").health_check());
    test_cluster.plan();
    test_cluster.place();
    let id = test_cluster.counted_instances("/web").remove(0);
    test_cluster.report_state(&id, TaskState::Running);
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.report_health(&id, false);
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.report_health(&id, true);
    check(&test_cluster, &deployment, (0, 0, 1));
}

#[test]
fn waits_for_stopped_instances_when_scaling_down() {
    let mut test_cluster = running(&an_app("/web").instances(3));
    let deployment = test_cluster.deploy(&an_app("/web").instances(1));
    check(&test_cluster, &deployment, (0, 2, 0));
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.apply_agent_updates();
    check(&test_cluster, &deployment, (0, 0, 1));
}

#[test]
fn ignores_health_of_existing_instances_when_scaling_up() {
    let mut test_cluster = running(&an_app("/web").instances(2).health_check());
    let old = test_cluster.counted_instances("/web");
    test_cluster.report_health(&old[0], false);
    let deployment = test_cluster.deploy(&an_app("/web").instances(3).health_check());
    check(&test_cluster, &deployment, (1, 0, 0));
    test_cluster.plan();
    test_cluster.place();
    test_cluster.apply_agent_updates();
    check(&test_cluster, &deployment, (0, 0, 1));
}

#[test]
fn kills_selected_tasks_then_replaces_them() {
    let mut test_cluster = running(&an_app("/web").instances(3));
    let ids = test_cluster.counted_instances("/web");
    let deployment = test_cluster.deploy(&an_app("/web").instances(2));
    let mut row = (**test_cluster.state.deployments.get(&deployment).unwrap()).clone();
    Arc::make_mut(&mut row.plan).steps[0].actions[0].tasks_to_kill = ids[..2].to_vec();
    test_cluster.state.deployments.insert(deployment.clone(), row);
    check(&test_cluster, &deployment, (0, 2, 0));
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.apply_agent_updates();
    check(&test_cluster, &deployment, (1, 0, 0));
    test_cluster.settle();
    assert!(
        test_cluster.counted_instances("/web").contains(&ids[2]) && test_cluster.state.deployments.is_empty()
    );
}

#[test]
fn stops_all_instances_before_completing_app_removal() {
    let mut test_cluster = running(&an_app("/web").instances(2));
    let deployment = test_cluster.remove(&an_app("/web"));
    check(&test_cluster, &deployment, (0, 2, 0));
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.apply_agent_updates();
    check(&test_cluster, &deployment, (0, 0, 1));
}

#[test]
fn completes_removal_despite_unreachable_instances() {
    let mut test_cluster = running(&an_app("/web").never_replace());
    test_cluster.mark_unreachable("a1");
    test_cluster.mark_unreachable("a2");
    test_cluster.mark_unreachable("a3");
    let deployment = test_cluster.remove(&an_app("/web"));
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 0, 1));
}

#[test]
fn rolls_out_changes_within_capacity_limits() {
    let old = an_app("/web").instances(3).upgrade(1.0, 0.0).health_check();
    let mut test_cluster = running(&old);
    let before = test_cluster.counted_instances("/web");
    test_cluster.deploy(&old.clone().cmd("new"));
    let id = old.id();
    test_cluster.settle_with(|state| {
        let rows: Vec<_> = state.app_instances(&id).collect();
        let serving = rows.iter().filter(|row| serves(state, row)).count();
        assert!(serving >= 3, "{serving} serve");
        assert!(rows.len() <= 4, "{} exist", rows.len());
    });
    let after = test_cluster.counted_instances("/web");
    assert_eq!(after.len(), 3);
    assert!(before.iter().all(|id| !after.contains(id)));
    assert!(test_cluster.state.deployments.is_empty());
}

#[test]
fn keeps_old_instances_until_new_ones_are_healthy() {
    let old = an_app("/web").instances(2).health_check();
    let mut test_cluster = running(&old);
    let deployment = test_cluster.deploy(&old.cmd("new"));
    check(&test_cluster, &deployment, (2, 0, 0));
    test_cluster.plan();
    test_cluster.place();
    check(&test_cluster, &deployment, (0, 0, 0));
    let new: Vec<InstanceId> = test_cluster
        .counted_instances("/web")
        .into_iter()
        .filter(|id| !test_cluster.state.is_outdated(test_cluster.row(id)))
        .collect();
    test_cluster.report_state(&new[0], TaskState::Running);
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.report_health(&new[0], true);
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.report_state(&new[1], TaskState::Running);
    test_cluster.report_health(&new[1], true);
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 2, 0));
}

#[test]
fn keeps_old_instance_while_new_one_fails() {
    let options = RolloutOptions { deadline: Some(LONG * 2), ..RolloutOptions::default() };
    let old = an_app("/web").backoff(LONG).rollout(options);
    let mut test_cluster = running(&old);
    let deployment = test_cluster.deploy(&old.clone().cmd("exit 1"));
    test_cluster.plan();
    test_cluster.place();
    let new: Vec<InstanceId> = test_cluster
        .counted_instances("/web")
        .into_iter()
        .filter(|id| !test_cluster.state.is_outdated(test_cluster.row(id)))
        .collect();
    test_cluster.report_state(&new[0], TaskState::Failed);
    check(&test_cluster, &deployment, (0, 0, 0));
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web").len(), 2);
    test_cluster.advance_time(LONG);
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), new);
}

#[test]
fn does_not_relaunch_failed_instances_of_old_version() {
    let old = an_app("/web").instances(3).upgrade(1.0, 0.0).health_check();
    let mut test_cluster = running(&old);
    let ids = test_cluster.counted_instances("/web");
    let deployment = test_cluster.deploy(&old.cmd("new"));
    test_cluster.plan();
    test_cluster.report_state(&ids[0], TaskState::Failed);
    assert!(planned(&test_cluster, &deployment).iter().any(|intent| {
        matches!(intent, Intent::Decommission { ids: gone, .. } if gone == &[ids[0].clone()])
    }));
    let agent = test_cluster.row(&ids[1]).task.as_ref().unwrap().agent.to_string();
    test_cluster.mark_unreachable(&agent);
    test_cluster.settle();
    assert!(test_cluster.state.deployments.is_empty());
    assert_eq!(test_cluster.counted_instances("/web").len(), 3);
}

#[test]
fn creates_replacement_after_old_instance_stops() {
    let old = an_app("/web").instances(2).upgrade(0.5, 0.0);
    let mut test_cluster = running(&old);
    let deployment = test_cluster.deploy(&old.cmd("new"));
    test_cluster.plan();
    test_cluster.apply_agent_updates();
    check(&test_cluster, &deployment, (1, 0, 0));
    test_cluster.plan();
    check(&test_cluster, &deployment, (0, 0, 0));
}

#[test]
fn replaces_unfinished_rollout_with_forced_deployment() {
    let old = an_app("/web").instances(2);
    let mut test_cluster = running(&old);
    test_cluster.deploy(&old.clone().cmd("second"));
    test_cluster.plan();
    test_cluster.place();
    test_cluster.deploy(&old.clone().cmd("third"));
    test_cluster.settle();
    let version = test_cluster.state.apps.get(&app("/web")).unwrap().version;
    let ids = test_cluster.counted_instances("/web");
    assert_eq!(ids.len(), 2);
    assert!(ids.iter().all(|id| test_cluster.row(id).version == version));
}

#[test]
fn replaces_instances_when_app_is_recreated() {
    let old = an_app("/web").instances(2);
    let mut test_cluster = running(&old);
    let before = test_cluster.counted_instances("/web");
    test_cluster.remove(&old);
    test_cluster.deploy(&old.clone().cmd("new"));
    test_cluster.settle();
    let after = test_cluster.counted_instances("/web");
    assert_eq!(after.len(), 2);
    assert!(before.iter().all(|id| !after.contains(id)));
}

#[test]
fn completes_separate_deployments_concurrently() {
    let mut test_cluster = TestCluster::with_agents(1);
    let web = an_app("/web").after("/db");
    test_cluster.deploy(&an_app("/db").health_check());
    test_cluster.plan();
    test_cluster.place();
    test_cluster.deploy(&web);
    // Dependencies only order the steps of one deployment.
    test_cluster.settle();
    assert_eq!(
        (test_cluster.counted_instances("/db").len(), test_cluster.counted_instances("/web").len()),
        (1, 1)
    );
}

#[test]
fn stops_oldest_instances_first_when_configured() {
    let old = an_app("/web").instances(3).kill(KillSelection::OldestFirst);
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&old.clone().instances(0));
    let ids: Vec<InstanceId> = (0..3).map(|_| test_cluster.run_one("/web")).collect();
    test_cluster.deploy(&old.instances(1));
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), ids[2..]);
}

#[test]
fn creates_many_instances_in_bounded_batches() {
    let mut test_cluster = TestCluster::with_agents(1);
    let parts = |test_cluster: &TestCluster, deployment: &DeploymentId| -> Vec<usize> {
        let created = planned(test_cluster, deployment).into_iter().filter_map(|intent| match intent {
            Intent::Create { ids, .. } => Some(ids.len()),
            _ => None,
        });
        created.collect()
    };
    let deployment = test_cluster.deploy(&an_app("/web").instances(2_500));
    assert_eq!(parts(&test_cluster, &deployment), [1_000, 1_000, 500]);
    test_cluster.plan();
    assert_eq!(parts(&test_cluster, &deployment), Vec::<usize>::new());
    let many = test_cluster.deploy(&an_app("/many").instances(60_000));
    assert_eq!(parts(&test_cluster, &many), vec![1_000; 50], "the next pass creates the rest");
}

#[test]
fn keeps_current_instances_on_cancelled_deployment() {
    let old = an_app("/web").instances(2);
    let mut test_cluster = running(&old);
    let deployment = test_cluster.deploy(&old.cmd("new"));
    test_cluster.plan();
    test_cluster.record(vec![Command::CancelDeployment { deployment }]);
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web").len(), 2);
}

#[test]
fn keeps_instances_that_run_the_restored_definition() {
    let old = an_app("/web").instances(3);
    let mut test_cluster = running(&old);
    let before = test_cluster.counted_instances("/web");
    test_cluster.deploy(&old.clone().cmd("new"));
    test_cluster.plan();
    test_cluster.place();
    test_cluster.deploy(&old);
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), before);
    assert!(before.iter().all(|id| test_cluster.row(id).task.as_ref().unwrap().attempt == 1));
    assert!(test_cluster.state.deployments.is_empty());
}

#[test]
fn returns_draining_instances_of_the_restored_definition_to_service() {
    let old = an_app("/web").instances(2).service_ports(&[10_000]);
    let mut test_cluster = TestCluster::default();
    test_cluster.record(vec![crate::testkit::an_agent("a1").with_proxy().register()]);
    test_cluster.deploy(&old);
    test_cluster.settle();
    let before = test_cluster.counted_instances("/web");
    test_cluster.deploy(&old.clone().cmd("new"));
    while test_cluster.counted_instances("/web").iter().any(|id| before.contains(id)) {
        test_cluster.plan();
        test_cluster.place();
        let new = test_cluster.counted_instances("/web").into_iter().filter(|id| !before.contains(id));
        for id in new.collect::<Vec<_>>() {
            test_cluster.report_state(&id, TaskState::Running);
        }
    }
    test_cluster.deploy(&old);
    let is_ready = |id: &InstanceId| test_cluster.row(id).is_ready();
    assert!(before.iter().all(is_ready), "old instances receive traffic as soon as the rollback is recorded");
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), before);
}
