//! Full clusters: held room, priorities, and instances that have waited long.

mod generated;
mod priorities;

use std::sync::Arc;
use std::time::Duration;

use super::{IneligibleAgents, OVERTAKEN_FOR, explain};
use crate::domain::{
    AppId, InstanceId, JobDefinition, JobId, Quota, RestartPolicy, Scalar, Strategy, TaskState,
};
use crate::state::{Command, JobContent, PutJob, ROOM_KEPT_FOR};
use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app};

const SECOND: Duration = Duration::from_secs(1);

/// Agents `a1` and so on, with these CPUs.
fn cluster_of(cpus: &[f64]) -> TestCluster {
    let mut cluster = TestCluster::default();
    for (at, cpus) in cpus.iter().enumerate() {
        cluster.record(vec![an_agent(&format!("a{}", at + 1)).cpus(*cpus).with_proxy().register()]);
    }
    cluster
}

fn app(id: &str, instances: u32, cpus: f64) -> AppBuilder {
    an_app(id).instances(instances).cpus(cpus)
}

fn run(cluster: &mut TestCluster, apps: &[AppBuilder]) {
    for app in apps {
        cluster.put(app);
        cluster.settle();
    }
}

fn live(cluster: &TestCluster, prefix: &str) -> Vec<InstanceId> {
    let rows = cluster.state.instances.values().filter(|row| row.app.as_str().starts_with(prefix));
    rows.filter(|row| row.is_live()).map(|row| row.id.clone()).collect()
}

fn crash(cluster: &mut TestCluster, app: &str) {
    let id = live(cluster, app).remove(0);
    cluster.report_state(&id, TaskState::Failed);
}

fn set_quota(cluster: &mut TestCluster, role: &str, cpus: f64) {
    let quota = Some(Box::new(Quota { cpus: Scalar::from_f64(cpus), ..Quota::default() }));
    cluster.record(vec![Command::SetQuota { role: role.to_owned(), quota }]);
}

/// Starts a run of the job `id`, and creates the job if necessary.
fn start_run(cluster: &mut TestCluster, id: &str, like: &AppBuilder, restart: RestartPolicy) {
    let job = JobId::parse(id).unwrap();
    let definition =
        JobDefinition { document: "{}".into(), spec: like.clone().spec(), restart, dependencies: Vec::new() };
    let content = Some(JobContent { definition: Arc::new(definition), schedules: Vec::new() });
    let expected = cluster.state.jobs.get(&job).map(|row| row.changed_at);
    cluster.record(vec![Command::PutJob(Box::new(PutJob { job: job.clone(), expected, content }))]);
    assert_eq!(cluster.start_run(job).refusals, []);
}

fn notes(cluster: &TestCluster, app: &str) -> Vec<String> {
    let (app, none) = (AppId::parse(app).unwrap(), IneligibleAgents::new());
    explain(&cluster.state, &app, &none, cluster.now(), Strategy::Spread).unwrap().notes
}

#[test]
fn keeps_room_across_a_crash_and_a_kill() {
    let mut cluster = cluster_of(&[4.0, 4.0]);
    run(&mut cluster, &[app("/web", 4, 1.0), app("/backfill", 20, 1.0)]);
    crash(&mut cluster, "/web");
    cluster.settle();
    assert_eq!((live(&cluster, "/web").len(), live(&cluster, "/backfill").len()), (3, 4));
    assert!(notes(&cluster, "/web").iter().any(|note| note.starts_with("Room is held for it on a")));
    assert!(notes(&cluster, "/backfill").iter().any(|note| note.contains("held for other instances")));
    cluster.run_for(2 * SECOND);
    assert_eq!(live(&cluster, "/web").len(), 4);

    let task = cluster.row(&live(&cluster, "/web")[0]).task.clone().unwrap();
    cluster.record(vec![Command::StopTasks { tasks: vec![task.id], reason: "killed".to_owned() }]);
    cluster.settle();
    assert_eq!(live(&cluster, "/web").len(), 4);
    assert!(cluster.state.rooms.vacated.is_empty());
}

#[test]
fn keeps_each_room_for_its_own_app() {
    let mut cluster = cluster_of(&[3.0]);
    let slow = app("/slow", 1, 2.0).backoff(30 * SECOND);
    run(&mut cluster, &[slow, app("/backfill", 20, 1.0)]);
    crash(&mut cluster, "/slow");
    for _ in 0..3 {
        crash(&mut cluster, "/backfill");
        cluster.run_for(5 * SECOND);
        assert_eq!(live(&cluster, "/backfill").len(), 1);
    }
    cluster.run_for(20 * SECOND);
    assert_eq!(live(&cluster, "/slow").len(), 1);
}

#[test]
fn keeps_quota_and_fixed_ports() {
    let mut cluster = cluster_of(&[16.0]);
    set_quota(&mut cluster, "team", 2.0);
    let fixed = |id| app(id, 1, 0.1).exact_ports(&[31_005]);
    run(
        &mut cluster,
        &[app("/team/web", 1, 1.0), app("/team/backfill", 5, 1.0), fixed("/first"), fixed("/second")],
    );
    crash(&mut cluster, "/team/web");
    crash(&mut cluster, "/first");
    cluster.run_for(2 * SECOND);
    let counts = ["/team/web", "/team/backfill", "/first", "/second"].map(|app| live(&cluster, app).len());
    assert_eq!(counts, [1, 1, 1, 0]);
}

#[test]
fn assigns_ports_that_a_definition_names_last() {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").ports(31_000, 31_009).register()]);
    let fixed = app("/fixed", 0, 0.1).exact_ports(&[31_005]);
    run(&mut cluster, &[fixed.clone(), app("/other", 3, 0.1).any_ports(1).backoff(Duration::ZERO)]);
    for _ in 0..30 {
        crash(&mut cluster, "/other");
        cluster.settle();
        let mut tasks = cluster.state.instances.values().filter_map(|row| row.task.as_ref());
        assert!(tasks.all(|task| task.ports != [31_005]));
    }
    run(&mut cluster, &[app("/rest", 7, 0.1).any_ports(1)]);
    assert_eq!(live(&cluster, "/rest").len(), 7, "the named port is used if there is no other");
}

#[test]
fn gives_up_the_room_of_an_app_that_backs_off_for_long() {
    let mut cluster = cluster_of(&[1.0]);
    let web =
        app("/web", 1, 1.0).backoff(2 * ROOM_KEPT_FOR).with(|spec| spec.backoff.max = 2 * ROOM_KEPT_FOR);
    run(&mut cluster, &[web, app("/backfill", 1, 1.0)]);
    crash(&mut cluster, "/web");
    let due = cluster.now().plus(ROOM_KEPT_FOR);
    assert_eq!(cluster.place().next_check_at, Some(due));
    cluster.advance_time(ROOM_KEPT_FOR);
    cluster.settle();
    assert_eq!(live(&cluster, "/backfill").len(), 1);
    cluster.record(vec![Command::CollectGarbage { requests_before: due }]);
    assert!(cluster.state.rooms.vacated.is_empty());
}

#[test]
fn keeps_room_across_an_upgrade_that_stops_first_and_its_rollback() {
    let mut cluster = cluster_of(&[2.0, 2.0]);
    let web = app("/web", 2, 1.0).upgrade(0.0, 0.0);
    cluster.deploy(&web);
    cluster.settle();
    run(&mut cluster, &[app("/backfill", 20, 1.0)]);
    for next in [web.clone().cmd("v2"), web.cpus(1.5)] {
        cluster.deploy(&next);
        cluster.run_for(5 * SECOND);
        cluster.advance_time(ROOM_KEPT_FOR);
        cluster.record(vec![Command::CollectGarbage { requests_before: cluster.now() }]);
        cluster.settle();
        cluster.advance_time(crate::domain::PROGRESS_DEADLINE);
        cluster.run_for(5 * SECOND);
        assert!(cluster.state.deployments.is_empty());
        assert_eq!((live(&cluster, "/web").len(), live(&cluster, "/backfill").len()), (2, 2));
        assert_eq!(cluster.state.current(&next.id()).unwrap().spec.cmd.as_deref(), Some("v2"));
    }
}

#[test]
fn places_apps_on_every_agent_first_on_a_new_agent() {
    let mut cluster = cluster_of(&[2.0]);
    run(&mut cluster, &[app("/logs", 1, 1.0).every_agent(), app("/backfill", 20, 1.0).priority(10)]);
    cluster.record(vec![an_agent("a2").cpus(2.0).register()]);
    // The scheduler sees the agent before the planner does.
    cluster.place();
    cluster.settle();
    assert_eq!((live(&cluster, "/logs").len(), live(&cluster, "/backfill").len()), (2, 2));
}

/// Each second one run ends and another arrives, so that more than a quarter of a CPU is never free.
#[track_caller]
fn check_large_instance_among_runs(mut cluster: TestCluster) {
    let small = app("/x", 1, 0.25);
    (0..10).for_each(|_| start_run(&mut cluster, "team.small", &small, RestartPolicy::Never));
    cluster.settle();
    run(&mut cluster, &[app("/team/large", 1, 1.5), app("/team/too-large", 1, 2.5)]);
    let mut seconds = 0;
    while live(&cluster, "/team/large").is_empty() {
        let oldest = live(&cluster, "/team/small").remove(0);
        cluster.report_state(&oldest, TaskState::Finished);
        start_run(&mut cluster, "team.small", &small, RestartPolicy::Never);
        cluster.run_for(SECOND);
        seconds += 1;
        assert!(seconds < OVERTAKEN_FOR.as_secs() + 10, "still overtaken");
    }
    assert!(seconds >= OVERTAKEN_FOR.as_secs());
    assert_eq!(live(&cluster, "/team/small").len(), 2, "nothing is held for what can never fit");
}

#[test]
fn holds_room_for_a_large_instance_that_has_waited_long() {
    check_large_instance_among_runs(cluster_of(&[2.0]));
    let mut limited = cluster_of(&[16.0]);
    set_quota(&mut limited, "team", 2.0);
    check_large_instance_among_runs(limited);
}
