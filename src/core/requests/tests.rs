//! Real requests on a [`TestCluster`].

use super::{Change, ProjectEdit, Request, RequestError, undo_deployment};
use crate::domain::{Access, AccessRole, AppId, Completion, DeploymentId, SERVICE_PORTS, TaskState};
use crate::planner::{Definitions, Edit};
use crate::state::{Refusal, ReleaseOutcome};
use crate::testkit::{AppBuilder, TestCluster, an_app};

fn id(app: &str) -> AppId {
    AppId::parse(app).unwrap()
}

fn edit(app: &str, edit: Edit) -> Change {
    Change::Apps(vec![(id(app), edit)])
}

fn puts(apps: &[AppBuilder]) -> Vec<(AppId, Edit)> {
    apps.iter().map(|app| (app.id(), Edit::Put(Box::new(app.clone().spec())))).collect()
}

fn put(app: AppBuilder) -> Change {
    Change::Apps(puts(&[app]))
}

fn release(migration: &str, web: &str) -> Change {
    let migrate =
        an_app("/shop/migrate").cmd(migration).with(|spec| spec.completion = Some(Completion::Required));
    let apps = puts(&[migrate, an_app("/shop/web").cmd(web).after("/shop/migrate")]);
    Change::Definitions(Definitions { apps, ..Definitions::default() })
}

fn running(change: Change) -> TestCluster {
    let mut cluster = TestCluster::with_agents(2);
    cluster.request(change).unwrap();
    cluster.settle();
    assert!(cluster.state.deployments.is_empty());
    cluster
}

/// The commands of the app's live tasks.
fn commands(cluster: &TestCluster, app: &str) -> Vec<String> {
    let app = id(app);
    let live = cluster.state.app_instances(&app).filter(|row| row.is_live());
    live.map(|row| cluster.state.app_version_of(row).unwrap().spec.cmd.clone().unwrap()).collect()
}

#[test]
fn creates_apps_with_distinct_service_ports() {
    let mut cluster = TestCluster::with_agents(1);
    let first = SERVICE_PORTS.0;
    let apps = [an_app("/a").service_ports(&[0, 0]), an_app("/b").service_ports(&[0, first + 1])];
    assert!(cluster.request(Change::Apps(puts(&apps))).unwrap().created);
    cluster.settle();
    let ports = |app: &str| cluster.state.current(&id(app)).unwrap().spec.service_ports();
    assert_eq!([ports("/a"), ports("/b")], [[first, first + 2], [first + 3, first + 1]]);
    assert_eq!(commands(&cluster, "/a"), ["sleep 1000"]);
}

#[test]
fn upgrades_all_instances() {
    let mut cluster = running(put(an_app("/web").instances(2).cmd("one")));
    assert!(!cluster.request(put(an_app("/web").instances(2).cmd("two"))).unwrap().created);
    cluster.settle();
    assert_eq!(commands(&cluster, "/web"), ["two", "two"]);
}

#[test]
fn scales_without_replacing_instances() {
    let mut cluster = running(put(an_app("/web")));
    let before = cluster.counted_instances("/web");
    cluster.request(edit("/web", Edit::Scale(3))).unwrap();
    cluster.settle();
    let after = cluster.counted_instances("/web");
    assert!(after.len() == 3 && after.contains(&before[0]), "{after:?}");
}

#[test]
fn refuses_whole_request_with_error_of_first_faulty_app() {
    let mut cluster = running(put(an_app("/web")));
    let before = cluster.state.clone();
    let mut edits = puts(&[an_app("/new"), an_app("/invalid").with(|spec| spec.cmd = None)]);
    edits.push((id("/missing"), Edit::Restart));
    let error = cluster.request(Change::Apps(edits.clone())).unwrap_err();
    assert!(matches!(error, RequestError::Violations(_)), "{error:?}");
    edits.reverse();
    let error = cluster.request(Change::Apps(edits)).unwrap_err();
    assert_eq!(error, RequestError::NotFound("App '/missing' does not exist".into()));
    assert_eq!(cluster.state, before);
}

#[test]
fn refuses_change_by_viewer() {
    let mut cluster = running(put(an_app("/web")));
    let access = Access { role: AccessRole::Viewer, scope: None };
    let error = cluster.request(Request { access, ..edit("/web", Edit::Remove).into() }).unwrap_err();
    assert!(matches!(error, RequestError::Forbidden(_)), "{error:?}");
}

#[test]
fn changes_locked_app_only_with_force() {
    let mut cluster = TestCluster::with_agents(1);
    let first = cluster.request(put(an_app("/web"))).unwrap().deployment;
    let error = cluster.request(edit("/web", Edit::Scale(2))).unwrap_err();
    assert_eq!(error, RequestError::Refused(Refusal::Locked(vec![first])));
    let forced = cluster.request(Request { force: true, ..edit("/web", Edit::Scale(2)).into() }).unwrap();
    let running: Vec<&DeploymentId> = cluster.state.deployments.iter().map(|(id, _)| id).collect();
    assert_eq!(running, [&forced.deployment]);
}

#[test]
fn undoes_running_upgrade() {
    let mut cluster = running(put(an_app("/web").cmd("one")));
    let before = cluster.counted_instances("/web");
    let upgrade = cluster.request(put(an_app("/web").cmd("two"))).unwrap().deployment;
    let undo = undo_deployment(&cluster.state, cluster.state.deployments.get(&upgrade).unwrap());
    cluster.request(Request { force: true, ..undo.into() }).unwrap();
    cluster.settle();
    assert_eq!(cluster.counted_instances("/web"), before);
    assert_eq!(cluster.state.current(&id("/web")).unwrap().spec.cmd.as_deref(), Some("one"));
}

#[test]
fn repeats_unchanged_migration_before_new_version_of_service() {
    let mut cluster = running(release("migrate", "one"));
    cluster.request(release("migrate", "two")).unwrap();
    for _ in 0..5 {
        cluster.plan();
        cluster.place();
    }
    assert_eq!(
        [commands(&cluster, "/shop/migrate"), commands(&cluster, "/shop/web")],
        [["migrate"], ["one"]]
    );
    let migrate = id("/shop/migrate");
    let run = cluster.state.app_instances(&migrate).find(|row| row.is_live()).unwrap().id.clone();
    cluster.report_state(&run, TaskState::Running);
    cluster.report_state(&run, TaskState::Finished);
    cluster.settle();
    assert_eq!(commands(&cluster, "/shop/web"), ["two"]);
    let outcomes: Vec<_> =
        cluster.state.releases_of(&id("/shop")).iter().map(|it| (it.number, it.outcome)).collect();
    assert_eq!(outcomes, [(1, ReleaseOutcome::Succeeded), (2, ReleaseOutcome::Succeeded)]);
}

#[test]
fn stops_and_starts_project_without_repeating_its_migration() {
    let mut cluster = running(release("migrate", "one"));
    let finished = cluster.counted_instances("/shop/migrate");
    for (edit, expected) in [(ProjectEdit::Stop, &[][..]), (ProjectEdit::Start, &["one"][..])] {
        cluster.request(Change::Project(id("/shop"), edit)).unwrap();
        cluster.settle();
        assert_eq!(commands(&cluster, "/shop/web"), expected);
    }
    assert_eq!(cluster.counted_instances("/shop/migrate"), finished);
}
