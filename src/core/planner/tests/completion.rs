//! Apps whose instances end by themselves.

use std::time::Duration;

use crate::domain::run_spec::lifecycle::RestartPolicy;
use crate::domain::{AppId, Completion, InstanceId, TaskState};
use crate::policy::gate::Gate;
use crate::testkit::{AppBuilder, TestCluster, an_app};

fn release(version: &str) -> [AppBuilder; 2] {
    let migrate =
        an_app("/shop/migrate").cmd(version).with(|spec| spec.completion = Some(Completion::Required));
    [migrate, an_app("/shop/web").cmd(version).after("/shop/migrate")]
}

fn released() -> TestCluster {
    let mut cluster = TestCluster::with_agents(2);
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
        cluster.advance_time(Duration::from_secs(2));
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
    cluster.advance_time(Duration::from_secs(60));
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
    cluster.advance_time(Duration::from_secs(3600));
    cluster.settle();
    assert!(cluster.row(&id).is_finished && live(&cluster, "/seed").is_empty());
}

const DATABASE: &str = "/shop/data/db";

fn migration(dependency: &str) -> AppBuilder {
    an_app("/shop/task").after(dependency).with(|spec| {
        spec.completion = Some(Completion::Required);
        spec.upgrade.options.max_attempts = Some(1);
    })
}

fn seed(restart: &str, timeout_seconds: Option<u64>) -> AppBuilder {
    an_app("/shop/task").after(DATABASE).with(|spec| {
        spec.lifecycle.restart = RestartPolicy::parse(restart);
        let timeout = timeout_seconds.map(|seconds| (DATABASE.to_owned(), Duration::from_secs(seconds)));
        spec.lifecycle.dependency_timeouts.extend(timeout);
    })
}

/// Deploys `/shop/task` while its unchanged database starts again. Returns the instance of the database.
fn deploy_during_restart(task: impl Fn() -> AppBuilder, is_upgrade: bool) -> (TestCluster, InstanceId) {
    let mut cluster = released();
    let mut apps = vec![an_app(DATABASE).health_check(), an_app("/shop/pooler").after(DATABASE)];
    apps.extend(is_upgrade.then(|| task().cmd("one")));
    cluster.deploy_together(&apps);
    cluster.settle();
    for id in live(&cluster, "/shop/task") {
        cluster.report_state(&id, TaskState::Finished);
    }
    cluster.settle();
    let database = live(&cluster, DATABASE).remove(0);
    cluster.report_state(&database, TaskState::Failed);
    cluster.advance_time(Duration::from_secs(3600));
    cluster.deploy(&task().cmd("two"));
    for _ in 0..5 {
        cluster.plan();
        cluster.place();
    }
    cluster.start_unready(&database);
    cluster.plan();
    cluster.place();
    (cluster, database)
}

fn assert_waits_for_database(task: impl Fn() -> AppBuilder, seconds_max: u64) {
    for (is_upgrade, becomes_healthy) in [(false, true), (false, false), (true, true), (true, false)] {
        let (mut cluster, database) = deploy_during_restart(&task, is_upgrade);
        assert_eq!(live(&cluster, "/shop/task"), []);
        if becomes_healthy {
            cluster.report_health(&database, true);
        } else {
            cluster.advance_time(Duration::from_secs(seconds_max));
        }
        start(&mut cluster, "/shop/task");
    }
}

#[test]
fn migration_waits_for_an_unchanged_database_until_it_is_healthy() {
    for dependency in [DATABASE, "/shop/pooler", "/shop/data"] {
        for is_upgrade in [false, true] {
            let (mut cluster, database) = deploy_during_restart(|| migration(dependency), is_upgrade);
            cluster.advance_time(Duration::from_secs(400));
            cluster.plan();
            cluster.place();
            assert_eq!(live(&cluster, "/shop/task"), [], "{dependency}");
            cluster.report_health(&database, true);
            start(&mut cluster, "/shop/task");
        }
    }
}

#[test]
fn seed_waits_for_an_unchanged_database_until_its_timeout() {
    assert_waits_for_database(|| seed("no", None), 300);
    assert_waits_for_database(|| seed("on-failure:2", Some(30)), 30);
}

#[test]
fn app_with_unlimited_retries_does_not_wait_for_an_unchanged_database() {
    let (cluster, _) = deploy_during_restart(|| seed("on-failure", None), false);
    assert_eq!(live(&cluster, "/shop/task").len(), 1);
}

#[test]
fn names_the_awaited_database_unless_it_may_be_in_another_scope() {
    let task = AppId::parse("/shop/task").unwrap();
    for (dependency, name) in [(DATABASE, DATABASE), ("/shop/pooler", "an app in another group")] {
        let (mut cluster, database) = deploy_during_restart(|| migration(dependency), true);
        let describe =
            |it: &TestCluster| Gate::new(&it.state, it.now()).verdict(&task).describe(&it.state, &task);
        let text = describe(&cluster).unwrap();
        assert!(text.starts_with(&format!("waits for {name}, which")), "{text}");
        cluster.report_health(&database, true);
        assert_eq!(describe(&cluster), None);
    }
}
