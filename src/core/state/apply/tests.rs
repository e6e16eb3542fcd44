//! Tests of single commands; `any_commands.rs` tests random sequences.

use std::time::Duration;

use super::*;
use crate::domain::{
    AgentConditions, AgentId, AppId, ClusterId, DeploymentId, Goal, InstanceId, PortRanges, Resources,
    Scalar, SpecVersion, TaskId, TaskState, TaskStatus,
};
use crate::state::event::{AgentChange, DeploymentChange, InstanceChange};
use crate::state::{AgentAvailability, InstanceRow, Placement, RequestKey};
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

mod agents;
mod any_commands;
mod backoff;
mod draining;
mod events;
mod failures;
mod reservations;

const SECOND: Duration = Duration::from_secs(1);

fn app_id(id: &str) -> AppId {
    AppId::parse(id).unwrap()
}

fn deployment(id: &str) -> DeploymentId {
    DeploymentId::new(id)
}

/// One running instance of `/web` on `a1`.
fn running(app: &AppBuilder) -> (TestCluster, InstanceId) {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(app);
    let id = test_cluster.run_one("/web");
    (test_cluster, id)
}

fn decommission(test_cluster: &mut TestCluster, id: &InstanceId) -> Applied {
    let (instances, goal) = (vec![id.clone()], Goal::Decommissioned);
    test_cluster.record(vec![Command::SetGoal { instances, goal, reason: "test".to_owned() }])
}

fn agent_changes(applied: &Applied) -> Vec<AgentChange> {
    let change = |event: &Event| match event {
        Event::Agent(event) => Some(event.change.clone()),
        _ => None,
    };
    applied.events.iter().filter_map(change).collect()
}

fn deployment_changes(applied: &Applied) -> Vec<(DeploymentId, DeploymentChange)> {
    let change = |event: &Event| match event {
        Event::Deployment(event) => Some((event.deployment.clone(), event.change.clone())),
        _ => None,
    };
    applied.events.iter().filter_map(change).collect()
}

fn instance_changes(applied: &Applied) -> Vec<InstanceChange> {
    let change = |event: &Event| match event {
        Event::Instance(event) => Some(event.change.clone()),
        _ => None,
    };
    applied.events.iter().filter_map(change).collect()
}

fn task_of(row: &InstanceRow) -> &crate::state::TaskRow {
    row.task.as_ref().unwrap()
}

mod cluster {
    use super::*;

    #[test]
    fn initializes_cluster_once() {
        let mut test_cluster = TestCluster::default();
        let initialize = |name: &str| Command::InitializeCluster { cluster: ClusterId::new(name), epoch: 1 };
        assert_eq!(test_cluster.record(vec![initialize("first")]).events, [Event::ClusterInitialized]);
        assert_eq!(test_cluster.record(vec![initialize("second")]).events, []);
        assert_eq!(test_cluster.state.cluster, Some(ClusterId::new("first")));
    }

    #[test]
    fn never_moves_cluster_time_backwards() {
        let mut state = ClusterState::default();
        let at = |millis| LogEntry { at: Timestamp::from_millis(millis), commands: vec![] };
        apply(&mut state, 1, &at(100));
        apply(&mut state, 2, &at(40));
        assert_eq!((state.index, state.now), (2, Timestamp::from_millis(100)));
    }

    #[test]
    #[should_panic(expected = "index 1 after 1")]
    fn panics_on_repeated_log_entry() {
        let mut state = ClusterState::default();
        let entry = LogEntry { at: Timestamp::default(), commands: vec![] };
        apply(&mut state, 1, &entry);
        apply(&mut state, 1, &entry);
    }

    #[test]
    fn applies_remaining_commands_after_a_rejected_one() {
        let mut test_cluster = TestCluster::default();
        let unknown = Command::CancelDeployment { deployment: deployment("none") };
        let applied = test_cluster.record(vec![unknown, an_agent("a1").register()]);
        assert_eq!(applied.refusals, [(0, Refusal::UnknownDeployment(deployment("none")))]);
        assert!(test_cluster.state.agents.contains(&AgentId::new("a1")));
    }
}

mod deployments {
    use super::*;

    fn start(command: Command, change: impl FnOnce(&mut crate::state::StartDeployment)) -> Command {
        let Command::StartDeployment(mut start) = command else { panic!("{command:?}") };
        change(&mut start);
        Command::StartDeployment(start)
    }

    #[test]
    fn makes_new_spec_current_immediately() {
        let mut test_cluster = TestCluster::default();
        test_cluster.deploy(&an_app("/web").instances(3));
        assert_eq!(test_cluster.state.current(&app_id("/web")).unwrap().spec.instances, 3);
        assert_eq!(test_cluster.state.deployments.len(), 1);
    }

    #[test]
    fn finishes_deployment_without_steps_immediately() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/web"));
        let id = test_cluster.deploy(&an_app("/web"));
        assert!(!test_cluster.state.deployments.contains(&id));
    }

    #[test]
    fn rejects_deployment_based_on_outdated_app_version() {
        let mut test_cluster = TestCluster::default();
        let stale = an_app("/web").put(&test_cluster.state, deployment("d"));
        test_cluster.put(&an_app("/web"));
        assert!(matches!(test_cluster.record(vec![stale]).refusal(), Some(Refusal::VersionConflict { .. })));
    }

    #[test]
    fn rejects_deployment_with_non_latest_version() {
        let mut test_cluster = TestCluster::default();
        let old = an_app("/old").put(&test_cluster.state, deployment("d"));
        test_cluster.put(&an_app("/web"));
        assert!(matches!(test_cluster.record(vec![old]).refusal(), Some(Refusal::VersionConflict { .. })));
    }

    #[test]
    fn replaces_running_deployment_only_with_force() {
        let mut test_cluster = TestCluster::default();
        let first = test_cluster.deploy(&an_app("/web"));
        let second = an_app("/web").cmd("new").put(&test_cluster.state, deployment("second"));
        let without_force = start(second.clone(), |start| start.force = false);
        assert_eq!(
            test_cluster.record(vec![without_force]).refusal(),
            Some(&Refusal::Locked(vec![first.clone()]))
        );
        let applied = test_cluster.record(vec![second]);
        assert!(deployment_changes(&applied).contains(&(first, DeploymentChange::Cancelled)));
        assert_eq!(test_cluster.state.deployments.len(), 1);
    }

    #[test]
    fn runs_deployments_of_different_apps_concurrently() {
        let mut test_cluster = TestCluster::default();
        test_cluster.deploy(&an_app("/web"));
        let other =
            start(an_app("/db").put(&test_cluster.state, deployment("db")), |start| start.force = false);
        assert_eq!(test_cluster.record(vec![other]).refusal(), None);
        assert_eq!(test_cluster.state.deployments.len(), 2);
    }

    #[test]
    fn rejects_duplicate_service_port() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/db").exact_ports(&[10_000]));
        let with = |port| {
            start(an_app("/web").put(&test_cluster.state, deployment("d")), |start| {
                start.assigned_ports = vec![port];
            })
        };
        let (taken, free) = (with(10_000), with(10_001));
        let refusal = Refusal::ServicePortTaken { port: 10_000, by: app_id("/db") };
        assert_eq!(test_cluster.record(vec![taken]).refusal(), Some(&refusal));
        assert_eq!(test_cluster.record(vec![free]).refusal(), None);
    }

    #[test]
    fn deduplicates_deployments_by_idempotency_key() {
        let mut test_cluster = TestCluster::default();
        let key = |digest: &str| Some(RequestKey { key: "k".to_owned(), digest: digest.to_owned() });
        let put = an_app("/web").put(&test_cluster.state, deployment("first"));
        let first = test_cluster.record(vec![start(put.clone(), |start| start.request = key("same"))]);
        assert_eq!((first.earlier_results, first.refusals), (vec![], vec![]));
        let repeat =
            start(put.clone(), |start| (start.id, start.request) = (deployment("again"), key("same")));
        let repeated = test_cluster.record(vec![repeat]).earlier_result_of(0).unwrap().clone();
        let version = test_cluster.state.last_version;
        let result =
            crate::state::RequestResult::Deployment { id: deployment("first"), version, created: true };
        assert_eq!((repeated.result, repeated.index), (result, first.index));
        let other = test_cluster.record(vec![start(put, |start| start.request = key("other"))]);
        assert_eq!(other.refusal(), Some(&Refusal::IdempotencyKeyReused));
    }

    #[test]
    fn finishes_deployment_steps_in_order() {
        let mut test_cluster = TestCluster::default();
        let id = test_cluster.deploy(&an_app("/web"));
        let finish = |step| Command::FinishStep { deployment: deployment(id.as_str()), step };
        assert_eq!(test_cluster.record(vec![finish(1)]).refusal(), Some(&Refusal::StepConflict(id.clone())));
        test_cluster.record(vec![finish(0)]);
        assert_eq!(test_cluster.record(vec![finish(0)]).refusal(), Some(&Refusal::StepConflict(id.clone())));
        let last = test_cluster.record(vec![finish(1)]);
        assert!(deployment_changes(&last).contains(&(id.clone(), DeploymentChange::Finished)));
        assert_eq!(test_cluster.record(vec![finish(2)]).refusal(), Some(&Refusal::UnknownDeployment(id)));
    }

    #[test]
    fn resets_backoff_on_config_change_but_not_scaling() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        test_cluster.report_state(&id, TaskState::Failed);
        let delay = |test_cluster: &TestCluster| test_cluster.state.apps.get(&app_id("/web")).unwrap().delay;
        assert!(delay(&test_cluster).is_some());
        test_cluster.put(&an_app("/web").instances(2));
        assert!(delay(&test_cluster).is_some());
        test_cluster.put(&an_app("/web").instances(2).cmd("new"));
        assert_eq!(delay(&test_cluster), None);
    }
}

mod instances {
    use super::*;

    #[test]
    fn creates_instances_once_from_current_version() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/web"));
        let ids = test_cluster.create("/web", 2);
        let version = test_cluster.state.apps.get(&app_id("/web")).unwrap().version;
        let again = Command::CreateInstances { app: app_id("/web"), version, ids: ids.clone() };
        test_cluster.record(vec![again.clone()]);
        assert_eq!(test_cluster.state.instances.len(), 2);
        test_cluster.put(&an_app("/web").cmd("new"));
        assert!(matches!(test_cluster.record(vec![again]).refusal(), Some(Refusal::VersionConflict { .. })));
    }

    #[test]
    fn removes_unwanted_pending_instance_immediately() {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/web"));
        let id = test_cluster.create("/web", 1).remove(0);
        assert_eq!(instance_changes(&decommission(&mut test_cluster, &id)), [InstanceChange::Removed]);
        assert!(test_cluster.state.instances.is_empty());
    }

    #[test]
    fn removes_unwanted_running_instance_after_task_ends() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        decommission(&mut test_cluster, &id);
        assert_eq!(task_of(test_cluster.row(&id)).stop.as_deref(), Some("test"));
        assert_eq!(decommission(&mut test_cluster, &id).events, [], "a repeat changes nothing");
        test_cluster.report_state(&id, TaskState::Killed);
        assert!(test_cluster.state.instances.is_empty());
        assert_eq!(test_cluster.state.agents.get(&AgentId::new("a1")).unwrap().used, Resources::default());
    }

    #[test]
    fn expunges_unwanted_unreachable_instance_immediately() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        test_cluster.mark_unreachable("a1");
        decommission(&mut test_cluster, &id);
        assert!(test_cluster.row(&id).expunged);
    }

    #[test]
    fn does_not_expunge_reachable_instance() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let instances = vec![id.clone()];
        let mark_inactive = Command::MarkInactive { instances: instances.clone() };
        assert_eq!(test_cluster.record(vec![mark_inactive, Command::Expunge { instances }]).events, []);
        assert!(test_cluster.row(&id).is_counted());
    }

    #[test]
    fn restores_expunged_instance_only_after_agent_returns() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let restore = Command::RestoreInstances { instances: vec![id.clone()] };
        test_cluster.mark_unreachable("a1");
        test_cluster.record(vec![Command::Expunge { instances: vec![id.clone()] }, restore.clone()]);
        assert!(test_cluster.row(&id).expunged);
        test_cluster.register("a1");
        assert!(test_cluster.row(&id).expunged, "expunged until the planner restores it");
        test_cluster.record(vec![restore]);
        assert!(test_cluster.row(&id).is_counted());
    }

    #[test]
    fn removes_expunged_instance_after_task_ends() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        test_cluster.mark_unreachable("a1");
        test_cluster.record(vec![Command::Expunge { instances: vec![id.clone()] }]);
        test_cluster.register("a1");
        test_cluster.report_state(&id, TaskState::Failed);
        assert!(test_cluster.state.instances.is_empty());
    }
}

fn placement_on_a1(test_cluster: &TestCluster, id: &InstanceId, cpus: u64, ports: &[u16]) -> Placement {
    let attempt = test_cluster.row(id).task.as_ref().map_or(1, |task| task.attempt + 1);
    let resources = Resources {
        cpus: Scalar::from_thousandths(cpus),
        ports: PortRanges::of(ports.iter().copied()),
        ..Resources::default()
    };
    Placement {
        instance: id.clone(),
        attempt,
        agent: AgentId::new("a1"),
        ports: ports.to_vec(),
        resources,
        reserved_part: Default::default(),
    }
}

fn launch(test_cluster: &mut TestCluster, placements: Vec<Placement>) -> Applied {
    test_cluster.record(vec![Command::LaunchTasks { placements, seen_at: 0 }])
}

fn two_pending() -> (TestCluster, InstanceId, InstanceId) {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&an_app("/web"));
    let mut ids = test_cluster.create("/web", 2);
    let second = ids.remove(1);
    (test_cluster, ids.remove(0), second)
}

mod placements {
    use super::*;

    #[test]
    fn rejects_only_placements_that_no_longer_fit() {
        let (mut test_cluster, first, second) = two_pending();
        let stale = |id: &InstanceId| Refusal::OfferStale { agent: AgentId::new("a1"), instance: id.clone() };
        let both = vec![
            placement_on_a1(&test_cluster, &first, 5_000, &[]),
            placement_on_a1(&test_cluster, &second, 5_000, &[]),
        ];
        assert_eq!(launch(&mut test_cluster, both).refusals, [(0, stale(&second))]);
        assert!(test_cluster.row(&first).is_live() && test_cluster.row(&second).is_pending());
    }

    #[test]
    fn rejects_placement_on_unavailable_port() {
        let (mut test_cluster, first, second) = two_pending();
        let both = vec![
            placement_on_a1(&test_cluster, &first, 1, &[31_000]),
            placement_on_a1(&test_cluster, &second, 1, &[31_000]),
        ];
        assert_eq!(launch(&mut test_cluster, both).refusals.len(), 1);
        let outside = vec![placement_on_a1(&test_cluster, &second, 1, &[80])];
        assert_eq!(launch(&mut test_cluster, outside).refusals.len(), 1);
    }

    #[test]
    fn remembers_ports_of_latest_ended_tasks() {
        let (mut test_cluster, first, second) = two_pending();
        let freed = |test_cluster: &TestCluster| {
            test_cluster.state.agents.get(&AgentId::new("a1")).unwrap().freed_ports.clone()
        };
        let ends = [(&first, 31_000, 31_001), (&second, 31_002, 31_003), (&first, 31_001, 31_004)];
        for (id, one, other) in ends {
            let placement = placement_on_a1(&test_cluster, id, 1, &[one, other]);
            assert_eq!(launch(&mut test_cluster, vec![placement]).refusal(), None);
            test_cluster.report_state(id, TaskState::Failed);
        }
        assert_eq!(freed(&test_cluster), [31_000, 31_002, 31_003, 31_001, 31_004]);
        for port in 31_100..31_170 {
            let placement = placement_on_a1(&test_cluster, &first, 1, &[port]);
            launch(&mut test_cluster, vec![placement]);
            test_cluster.report_state(&first, TaskState::Failed);
        }
        assert_eq!(freed(&test_cluster), (31_106..31_170).collect::<Vec<u16>>());
    }

    #[test]
    fn rejects_placement_on_unreachable_agent() {
        let (mut test_cluster, first, _) = two_pending();
        test_cluster.mark_unreachable("a1");
        let placement = placement_on_a1(&test_cluster, &first, 1, &[]);
        assert!(matches!(
            launch(&mut test_cluster, vec![placement]).refusal(),
            Some(Refusal::OfferStale { .. })
        ));
    }

    #[test]
    fn rejects_placement_of_non_pending_instance() {
        let (mut test_cluster, first, second) = two_pending();
        let not_pending = |id: &InstanceId| Some(Refusal::NotPending(id.clone()));
        let ahead = Placement { attempt: 2, ..placement_on_a1(&test_cluster, &first, 1, &[]) };
        assert_eq!(launch(&mut test_cluster, vec![ahead]).refusal().cloned(), not_pending(&first));
        let placement = placement_on_a1(&test_cluster, &first, 1, &[]);
        assert_eq!(launch(&mut test_cluster, vec![placement.clone()]).refusal(), None);
        assert_eq!(launch(&mut test_cluster, vec![placement]).refusal().cloned(), not_pending(&first));
        let stale = placement_on_a1(&test_cluster, &second, 1, &[]);
        decommission(&mut test_cluster, &second);
        assert_eq!(launch(&mut test_cluster, vec![stale]).refusal().cloned(), not_pending(&second));
    }
}

mod statuses {
    use super::*;

    #[test]
    fn ignores_backward_and_repeated_status_updates() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let back = test_cluster.report_state(&id, TaskState::Starting);
        assert_eq!((back.events.len(), back.refusals.len()), (0, 0));
        let (agent, task) = (AgentId::new("a1"), task_of(test_cluster.row(&id)).clone());
        let repeat = Command::RecordStatuses { agent, statuses: vec![(task.id, task.status)] };
        assert_eq!(test_cluster.record(vec![repeat]).events, []);
    }

    #[test]
    fn rejects_status_of_unknown_or_foreign_task() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let task = task_of(test_cluster.row(&id)).id.clone();
        let report = |agent: &str, task: &TaskId| Command::RecordStatuses {
            agent: AgentId::new(agent),
            statuses: vec![(task.clone(), TaskStatus::new(TaskState::Failed, Timestamp::default(), ""))],
        };
        let other = Refusal::TaskOfOtherAgent { task: task.clone(), agent: AgentId::new("a2") };
        assert_eq!(test_cluster.record(vec![report("a2", &task)]).refusal(), Some(&other));
        for unknown_id in ["nonsense", "x.instance-1._app.1"].map(TaskId::new) {
            let unknown = Refusal::UnknownTask(unknown_id.clone());
            assert_eq!(test_cluster.record(vec![report("a1", &unknown_id)]).refusal(), Some(&unknown));
        }
        assert!(test_cluster.row(&id).is_live());
    }

    #[test]
    fn rejects_status_of_earlier_attempt() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let first = task_of(test_cluster.row(&id)).id.clone();
        test_cluster.report_state(&id, TaskState::Failed);
        test_cluster.advance_time(2 * SECOND);
        test_cluster.place();
        let late = TaskStatus::new(TaskState::Lost, test_cluster.now(), "");
        let statuses = vec![(first.clone(), late)];
        let applied =
            test_cluster.record(vec![Command::RecordStatuses { agent: AgentId::new("a1"), statuses }]);
        assert_eq!(applied.refusal(), Some(&Refusal::UnknownTask(first)));
        assert_eq!(task_of(test_cluster.row(&id)).attempt, 2);
    }

    /// Ends the task and its successors in these states, and checks the backoff after the last one.
    #[track_caller]
    fn check_backoff(ends: &[TaskState], expected: Option<Duration>) {
        let (mut test_cluster, id) = running(&an_app("/web").backoff(10 * SECOND));
        for (at, end) in ends.iter().enumerate() {
            if at > 0 {
                test_cluster.advance_time(1_000 * SECOND);
                test_cluster.place();
            }
            test_cluster.report_state(&id, *end);
        }
        let delay = test_cluster.state.apps.get(&app_id("/web")).unwrap().delay;
        assert_eq!(delay.map(|delay| delay.pause), expected);
        let until = delay.map(|delay| delay.until());
        assert_eq!(until, expected.map(|pause| test_cluster.state.now.plus(pause)));
    }

    #[test]
    fn increases_backoff_after_each_unrequested_task_end() {
        check_backoff(&[TaskState::Failed], Some(10 * SECOND));
        check_backoff(&[TaskState::Finished], Some(10 * SECOND));
        check_backoff(&[TaskState::Failed, TaskState::Failed], Some(20 * SECOND));
        check_backoff(&[TaskState::Failed, TaskState::Finished, TaskState::Lost], Some(40 * SECOND));
        check_backoff(&[TaskState::Killed], None);
        check_backoff(&[TaskState::Dropped], None);
    }

    #[test]
    fn does_not_back_off_after_requested_stop() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let tasks = vec![task_of(test_cluster.row(&id)).id.clone()];
        test_cluster.record(vec![Command::StopTasks { tasks, reason: "test".to_owned() }]);
        test_cluster.report_state(&id, TaskState::Failed);
        assert_eq!(test_cluster.state.apps.get(&app_id("/web")).unwrap().delay, None);
        assert!(test_cluster.row(&id).is_pending());
    }

    #[test]
    fn does_not_delay_new_version_after_old_fails() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        test_cluster.put(&an_app("/web").cmd("new"));
        test_cluster.report_state(&id, TaskState::Failed);
        let app = (**test_cluster.state.apps.get(&app_id("/web")).unwrap()).clone();
        assert_eq!(app.delay, None);
        assert!(app.last_failure.is_some());
    }

    #[test]
    fn records_last_failure_only_for_unrequested_failures() {
        for (end, was_requested, is_failure) in [
            (TaskState::Failed, false, true),
            (TaskState::Error, false, true),
            (TaskState::Finished, false, false),
            (TaskState::Dropped, false, false),
            (TaskState::Killed, true, false),
        ] {
            let (mut test_cluster, id) = running(&an_app("/web"));
            if was_requested {
                let task = task_of(test_cluster.state.instances.get(&id).unwrap()).id.clone();
                test_cluster.record(vec![Command::StopTasks { tasks: vec![task], reason: "test".into() }]);
            }
            test_cluster.report_state(&id, end);
            let failure = test_cluster.state.apps.get(&app_id("/web")).unwrap().last_failure.clone();
            assert_eq!(failure.is_some(), is_failure, "{end:?}");
        }
    }

    #[test]
    fn resets_backoff_only_for_known_app() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        test_cluster.report_state(&id, TaskState::Failed);
        test_cluster.record(vec![Command::ResetDelay { app: app_id("/web") }]);
        assert_eq!(test_cluster.state.apps.get(&app_id("/web")).unwrap().delay, None);
        let unknown = test_cluster.record(vec![Command::ResetDelay { app: app_id("/none") }]);
        assert_eq!(unknown.refusal(), Some(&Refusal::UnknownApp(app_id("/none"))));
    }
}

mod garbage_collection {
    use super::*;

    #[test]
    fn keeps_running_current_and_latest_50_versions() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let first = test_cluster.row(&id).version;
        for round in 0..80 {
            test_cluster.put(&an_app("/web").cmd(&format!("{round}")));
        }
        test_cluster.record(vec![Command::CollectGarbage { requests_before: Timestamp::default() }]);
        let kept: Vec<SpecVersion> =
            test_cluster.state.app_versions(&app_id("/web")).map(|(version, _)| version).collect();
        assert_eq!((kept.len(), kept[0]), (51, first));
    }

    #[test]
    fn lists_no_versions_from_before_a_deletion() {
        let (mut test_cluster, _) = running(&an_app("/web"));
        let deployment = test_cluster.remove(&an_app("/web"));
        test_cluster.record(vec![Command::CancelDeployment { deployment }]);
        test_cluster.put(&an_app("/web"));
        assert_eq!(test_cluster.state.versions.len(), 2);
        assert_eq!(test_cluster.state.app_versions(&app_id("/web")).count(), 1);
    }

    #[test]
    fn deletes_versions_of_removed_apps_that_cannot_be_restored() {
        let (mut test_cluster, id) = running(&an_app("/web"));
        let deployment = test_cluster.remove(&an_app("/web"));
        test_cluster.record(vec![Command::CancelDeployment { deployment }]);
        let collect_garbage = Command::CollectGarbage { requests_before: Timestamp::default() };
        let versions = |test_cluster: &TestCluster| test_cluster.state.app_versions(&app_id("/web")).count();
        for round in 0..50 {
            test_cluster.put(&an_app("/other").cmd(&format!("{round}")));
        }
        test_cluster.record(vec![collect_garbage.clone()]);
        assert_eq!(versions(&test_cluster), 1, "an instance uses it");
        decommission(&mut test_cluster, &id);
        test_cluster.report_state(&id, TaskState::Killed);
        test_cluster.record(vec![collect_garbage]);
        assert_eq!(versions(&test_cluster), 0);
    }
}
