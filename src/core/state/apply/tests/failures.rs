//! Tests of the records that the state keeps of failed tasks.

use super::*;
use crate::domain::{Evidence, Exit};
use crate::state::{DeploymentFailures, FailedTask};

fn evidence(output: &str) -> Evidence {
    Evidence { output: output.to_owned(), responses: Vec::new() }
}

/// Starts an instance again and lets it fail. Returns its task.
fn fail(test_cluster: &mut TestCluster, id: &InstanceId) -> TaskId {
    test_cluster.advance_time(Duration::from_secs(400)); // Longer than any backoff.
    test_cluster.place();
    test_cluster.report_state(id, TaskState::Failed);
    task_of(test_cluster.row(id)).id.clone()
}

fn record_evidence(test_cluster: &mut TestCluster, agent: &str, task: &TaskId, output: &str) {
    let (agent, task) = (AgentId::new(agent), task.clone());
    test_cluster.record(vec![Command::RecordEvidence { agent, task, evidence: evidence(output) }]);
}

fn failures(test_cluster: &TestCluster, deployment: &DeploymentId) -> DeploymentFailures {
    test_cluster.state.failures.get(deployment).map(|failures| (**failures).clone()).unwrap_or_default()
}

#[test]
fn keeps_first_and_latest_failures_of_deployment_with_evidence() {
    let mut test_cluster = TestCluster::with_agents(1);
    let deployment = test_cluster.deploy(&an_app("/web"));
    let id = test_cluster.create("/web", 1).remove(0);
    let mut tasks = Vec::new();
    for number in 1..=7 {
        let task = fail(&mut test_cluster, &id);
        record_evidence(&mut test_cluster, "a2", &task, "from another agent");
        record_evidence(&mut test_cluster, "a1", &task, &format!("failure {number}"));
        record_evidence(&mut test_cluster, "a1", &task, "repeated");
        tasks.push(task);
    }
    let found = failures(&test_cluster, &deployment);
    assert_eq!(found.count, 7);
    let output = |failure: &std::sync::Arc<FailedTask>| failure.evidence.clone().unwrap().output;
    let outputs: Vec<String> = found.tasks.iter().map(output).collect();
    assert_eq!(outputs, ["failure 1", "failure 2", "failure 5", "failure 6", "failure 7"]);
    assert_eq!(test_cluster.state.latest_failure(&app_id("/web")).unwrap().task, tasks[6]);
    let before = test_cluster.state.failures.clone();
    record_evidence(&mut test_cluster, "a1", &tasks[2], "no longer kept");
    assert_eq!(test_cluster.state.failures, before);
}

#[test]
fn finds_service_port_on_which_failed_task_tried_to_listen() {
    let port_in_use = |cmd: &str, output: &str| {
        let mut test_cluster = TestCluster::default();
        test_cluster.record(vec![an_agent("a1").with_proxy().register()]);
        test_cluster.deploy(&an_app("/web").cmd(cmd).service_ports(&[9000, 9001]));
        let id = test_cluster.create("/web", 1).remove(0);
        let task = fail(&mut test_cluster, &id);
        record_evidence(&mut test_cluster, "a1", &task, output);
        let failure = test_cluster.state.latest_failure(&app_id("/web")).unwrap();
        test_cluster.state.port_used_by_proxy(failure).map(|port| (port.service_port, port.host_port_index))
    };
    assert_eq!(port_in_use("serve 9001", "OSError: [Errno 98] Address already in use"), Some((9001, 1)));
    assert_eq!(port_in_use("serve", "listen tcp :9000: bind: address already in use"), Some((9000, 0)));
    assert_eq!(port_in_use("serve 19000", "Address already in use"), None);
    assert_eq!(port_in_use("serve 9000", "no database"), None);
}

#[test]
fn ignores_ends_that_are_not_the_fault_of_the_task() {
    let mut test_cluster = TestCluster::with_agents(1);
    let deployment = test_cluster.deploy(&an_app("/web"));
    let stopped = test_cluster.run_one("/web");
    decommission(&mut test_cluster, &stopped);
    test_cluster.report_state(&stopped, TaskState::Failed);
    let outdated = test_cluster.run_one("/web");
    test_cluster.put(&an_app("/web").cmd("new"));
    test_cluster.report_state(&outdated, TaskState::Failed);
    decommission(&mut test_cluster, &outdated);
    let lost = test_cluster.run_one("/web");
    test_cluster.report_state(&lost, TaskState::Lost);
    assert_eq!(failures(&test_cluster, &deployment), DeploymentFailures::default());
    assert_eq!(test_cluster.state.failures.len(), 0);
}

#[test]
fn keeps_failures_of_latest_deployments() {
    let mut test_cluster = TestCluster::with_agents(1);
    let mut deploy_and_fail = |app: &str, version: u32| {
        let app_version = an_app(app).cmd(&version.to_string()).cpus(0.01);
        let deployment = test_cluster.deploy(&app_version);
        test_cluster.record(vec![Command::CancelDeployment { deployment: deployment.clone() }]);
        let id = test_cluster.stage_one(app);
        let status = TaskStatus {
            exit: Some(Exit { code: Some(1), ..Exit::default() }),
            ..TaskStatus::new(TaskState::Failed, test_cluster.now(), "")
        };
        let statuses = vec![(task_of(test_cluster.row(&id)).id.clone(), status)];
        test_cluster.record(vec![Command::RecordStatuses { agent: AgentId::new("a1"), statuses }]);
        decommission(&mut test_cluster, &id);
        (deployment, test_cluster.state.failures.clone())
    };
    let first = deploy_and_fail("/web", 0).0;
    for version in 1..10 {
        assert!(deploy_and_fail("/web", version).1.contains(&first));
    }
    let (last, kept) = deploy_and_fail("/web", 10);
    assert!(!kept.contains(&first) && kept.contains(&last) && kept.len() == 10);
    for number in 0..95 {
        let kept = deploy_and_fail(&format!("/app{number}"), 0).1;
        assert_eq!(kept.len(), (11 + number).min(100));
    }
}
