//! Apps whose instances end by themselves.

use crate::domain::{AppId, Completion, InstanceId, Level, TaskState};
use crate::state::Command;
use crate::testkit::{AppBuilder, TestCluster, an_app};

fn release(version: &str) -> [AppBuilder; 2] {
    let migrate =
        an_app("/shop/migrate").cmd(version).with(|spec| spec.completion = Some(Completion::Required));
    [migrate, an_app("/shop/web").cmd(version).after("/shop/migrate")]
}

fn released() -> TestCluster {
    let mut cluster = TestCluster::with_agents(2);
    cluster.record(vec![Command::RaiseLevel { level: Level::LATEST }]);
    cluster.deploy_together(&release("one"));
    cluster.settle();
    assert!(cluster.state.deployments.is_empty());
    cluster
}

fn live(cluster: &TestCluster, app: &str) -> Vec<InstanceId> {
    let app = AppId::parse(app).unwrap();
    cluster.state.app_instances(&app).filter(|row| row.is_live()).map(|row| row.id.clone()).collect()
}

/// Runs until a new instance of `app` has started.
fn start(cluster: &mut TestCluster, app: &str) -> InstanceId {
    let before = live(cluster, app);
    for _ in 0..10 {
        cluster.advance_time(std::time::Duration::from_secs(2));
        cluster.plan();
        cluster.place();
        if let Some(id) = live(cluster, app).into_iter().find(|id| !before.contains(id)) {
            cluster.report_state(&id, TaskState::Running);
            return id;
        }
    }
    panic!("{app} does not start");
}

fn fail_until_rollback(cluster: &mut TestCluster, app: &str) {
    for _ in 0..3 {
        let id = start(cluster, app);
        cluster.report_state(&id, TaskState::Failed);
    }
    cluster.settle_with(|state| {
        let migrate = AppId::parse("/shop/migrate").unwrap();
        assert!(state.app_instances(&migrate).all(|row| !row.is_live()), "the old migration runs again");
    });
    assert!(cluster.state.deployments.is_empty());
    assert_eq!(
        cluster.state.current(&AppId::parse("/shop/web").unwrap()).unwrap().spec.cmd.as_deref(),
        Some("one")
    );
}

#[test]
fn upgrades_dependent_app_only_after_the_exit() {
    let mut cluster = released();
    let old = live(&cluster, "/shop/web");
    cluster.deploy_together(&release("two"));
    let migration = start(&mut cluster, "/shop/migrate");
    cluster.advance_time(std::time::Duration::from_secs(60));
    assert_eq!((cluster.plan(), live(&cluster, "/shop/web")), (0, old.clone()));
    cluster.report_state(&migration, TaskState::Finished);
    cluster.settle();
    assert!(cluster.state.deployments.is_empty() && live(&cluster, "/shop/web") != old);
    assert_eq!(cluster.counted_instances("/shop/migrate"), std::slice::from_ref(&migration));
    cluster.mark_unreachable(cluster.row(&migration).task.clone().unwrap().agent.as_str());
    cluster.settle();
    assert_eq!(live(&cluster, "/shop/migrate"), []);
}

#[test]
fn keeps_old_version_if_the_migration_fails() {
    let mut cluster = released();
    let old = live(&cluster, "/shop/web");
    cluster.deploy_together(&release("two"));
    fail_until_rollback(&mut cluster, "/shop/migrate");
    assert_eq!(live(&cluster, "/shop/web"), old);
}

#[test]
fn rollback_does_not_run_the_old_migration() {
    let mut cluster = released();
    cluster.deploy_together(&release("two"));
    let migration = start(&mut cluster, "/shop/migrate");
    cluster.report_state(&migration, TaskState::Finished);
    fail_until_rollback(&mut cluster, "/shop/web");
}

#[test]
fn replaces_an_app_that_may_end_only_after_a_failure() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.deploy(&an_app("/seed").with(|spec| spec.completion = Some(Completion::Allowed)));
    let id = start(&mut cluster, "/seed");
    cluster.settle();
    assert!(cluster.state.deployments.is_empty());
    cluster.report_state(&id, TaskState::Failed);
    assert_eq!(start(&mut cluster, "/seed"), id);
    cluster.report_state(&id, TaskState::Finished);
    cluster.advance_time(std::time::Duration::from_secs(3600));
    cluster.settle();
    assert!(cluster.row(&id).is_finished && live(&cluster, "/seed").is_empty());
}

#[test]
fn migration_waits_for_an_unchanged_database_that_is_starting() {
    let migrate = |version| {
        let [migrate, _] = release(version);
        migrate.after("/shop/db").with(|spec| spec.upgrade.options.max_attempts = Some(1))
    };
    for becomes_healthy in [true, false] {
        let mut cluster = released();
        cluster.deploy_together(&[an_app("/shop/db").health_check(), migrate("two")]);
        cluster.settle();
        let database = live(&cluster, "/shop/db").remove(0);
        cluster.report_state(&database, TaskState::Failed);
        cluster.advance_time(std::time::Duration::from_secs(3600));
        cluster.deploy(&migrate("three"));
        for _ in 0..5 {
            cluster.plan();
            cluster.place();
        }
        cluster.start_unready(&database);
        cluster.plan();
        cluster.place();
        assert_eq!(live(&cluster, "/shop/migrate"), []);
        if becomes_healthy {
            cluster.report_health(&database, true);
        } else {
            cluster.advance_time(std::time::Duration::from_secs(300));
        }
        start(&mut cluster, "/shop/migrate");
    }
}
