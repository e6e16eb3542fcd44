//! Missing, surplus, unreachable and returned instances of apps that are not being deployed.

use std::time::Duration;

use super::*;
use crate::domain::TaskState;
use crate::testkit::{AppBuilder, TestCluster, an_app};

const MINUTE: Duration = Duration::from_secs(60);

/// One running instance of `/web` on `a1`, and an empty `a2` to replace it on.
fn one_running(app: &AppBuilder) -> (TestCluster, InstanceId) {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.deploy(app);
    test_cluster.settle();
    test_cluster.register("a2");
    let id = test_cluster.counted_instances("/web").remove(0);
    (test_cluster, id)
}

/// Plans intents without recording them.
fn planned(test_cluster: &TestCluster) -> Reconciliation {
    let mut ids_created = 1_000_000;
    reconcile(&test_cluster.state, test_cluster.now(), &mut |app| {
        ids_created += 1;
        InstanceId::new_id(app, uuid::Uuid::from_u128(ids_created))
    })
}

#[test]
fn creates_missing_and_removes_surplus_instances() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&an_app("/web").instances(2));
    assert_eq!(test_cluster.plan(), 1);
    assert_eq!(test_cluster.counted_instances("/web").len(), 2);
    assert_eq!(test_cluster.plan(), 0);
    let extra = test_cluster.create("/web", 1);
    test_cluster.plan();
    assert_eq!(test_cluster.counted_instances("/web").len(), 2);
    assert!(!test_cluster.state.instances.contains(&extra[0]), "the youngest pending instance is removed");
}

#[test]
fn skips_apps_under_deployment() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.deploy(&an_app("/web").instances(2));
    assert_eq!(planned(&test_cluster), Reconciliation::default());
}

#[test]
fn relaunches_failed_task_in_same_instance() {
    let (mut test_cluster, id) = one_running(&an_app("/web"));
    test_cluster.report_state(&id, TaskState::Failed);
    assert_eq!(planned(&test_cluster).intents, []);
    test_cluster.advance_time(MINUTE);
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), std::slice::from_ref(&id));
    assert_eq!(test_cluster.row(&id).task.as_ref().unwrap().attempt, 2);
}

#[test]
fn replaces_lost_instance_immediately_by_default() {
    let (mut test_cluster, lost) = one_running(&an_app("/web"));
    test_cluster.mark_unreachable("a1");
    test_cluster.settle();
    let counted = test_cluster.counted_instances("/web");
    assert_eq!(counted.len(), 1);
    assert_ne!(counted[0], lost);
    assert!(test_cluster.row(&lost).expunged, "expunged, not removed");
}

#[test]
fn applies_inactive_and_expunge_timeouts() {
    let (mut test_cluster, lost) = one_running(&an_app("/web").unreachable_after(MINUTE, 2 * MINUTE));
    test_cluster.mark_unreachable("a1");
    let since = test_cluster.row(&lost).task.as_ref().unwrap().unreachable_since.unwrap();
    assert_eq!(
        planned(&test_cluster),
        Reconciliation { intents: vec![], next_check_at: Some(since.plus(MINUTE)) }
    );
    test_cluster.advance_time(MINUTE);
    let reconciliation = planned(&test_cluster);
    assert_eq!(reconciliation.intents, [Intent::MarkInactive(vec![lost.clone()])]);
    assert_eq!(reconciliation.next_check_at, Some(since.plus(2 * MINUTE)));
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web").len(), 1);
    assert!(!test_cluster.row(&lost).expunged);
    test_cluster.advance_time(MINUTE);
    test_cluster.settle();
    assert!(test_cluster.row(&lost).expunged);
}

#[test]
fn never_replaces_unreachable_instance_when_disabled() {
    let (mut test_cluster, lost) = one_running(&an_app("/web").never_replace());
    test_cluster.mark_unreachable("a1");
    test_cluster.advance_time(1_000 * MINUTE);
    assert_eq!(planned(&test_cluster), Reconciliation::default());
    assert_eq!(test_cluster.counted_instances("/web"), [lost]);
}

#[test]
fn keeps_original_returning_before_replacement_runs() {
    for app in [
        an_app("/web"),
        an_app("/web").health_check(),
        an_app("/web").unreachable_after(Duration::ZERO, MINUTE),
    ] {
        let (mut test_cluster, lost) = one_running(&app);
        test_cluster.mark_unreachable("a1");
        test_cluster.plan();
        test_cluster.plan();
        test_cluster.place();
        assert_eq!(test_cluster.state.instances.len(), 2, "a replacement is staging");
        test_cluster.register("a1");
        test_cluster.settle();
        assert_eq!(test_cluster.counted_instances("/web"), [lost]);
        assert_eq!(test_cluster.state.instances.len(), 1, "exactly one instance remains");
    }
}

#[test]
fn keeps_replacement_when_original_returns_late() {
    for app in [an_app("/web"), an_app("/web").health_check()] {
        let (mut test_cluster, lost) = one_running(&app);
        test_cluster.mark_unreachable("a1");
        test_cluster.settle();
        let replacement = test_cluster.counted_instances("/web");
        test_cluster.register("a1");
        test_cluster.settle();
        assert_eq!(test_cluster.counted_instances("/web"), replacement);
        assert!(!test_cluster.state.instances.contains(&lost), "exactly one instance remains");
    }
}

#[test]
fn keeps_original_when_replacement_is_unhealthy() {
    let (mut test_cluster, lost) = one_running(&an_app("/web").health_check());
    test_cluster.mark_unreachable("a1");
    test_cluster.settle();
    let replacement = test_cluster.counted_instances("/web").remove(0);
    test_cluster.report_health(&replacement, false);
    test_cluster.register("a1");
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), [lost]);
}

#[test]
fn keeps_original_returning_before_expunge() {
    let (mut test_cluster, lost) = one_running(&an_app("/web").unreachable_after(Duration::ZERO, MINUTE));
    test_cluster.mark_unreachable("a1");
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web").len(), 1);
    test_cluster.register("a1");
    test_cluster.settle();
    assert_eq!(
        test_cluster.counted_instances("/web"),
        [lost],
        "the youngest is removed, which is the replacement"
    );
}

#[test]
fn stops_decommissioned_unreachable_instance_on_return() {
    let (mut test_cluster, lost) = one_running(&an_app("/web").never_replace());
    test_cluster.deploy(&an_app("/web").instances(0));
    test_cluster.plan();
    test_cluster.mark_unreachable("a1");
    test_cluster.settle();
    assert!(test_cluster.row(&lost).expunged && test_cluster.state.deployments.is_empty());
    test_cluster.register("a1");
    test_cluster.settle();
    assert!(test_cluster.state.instances.is_empty());
}

#[test]
fn removes_instances_of_deleted_app_on_late_return() {
    let app = an_app("/web");
    let (mut test_cluster, _) = one_running(&app);
    test_cluster.mark_unreachable("a1");
    test_cluster.settle();
    let deployment = test_cluster.remove(&app);
    test_cluster.record(vec![crate::state::Command::CancelDeployment { deployment }]);
    test_cluster.settle();
    assert_eq!(test_cluster.counted_instances("/web"), []);
    test_cluster.register("a1");
    test_cluster.settle();
    assert!(test_cluster.state.instances.is_empty());
}
