//! What the state decides when data is not there, and how it comes back. tests/peers/full/dead-machine.sh has PostgreSQL and restic.

use std::time::Duration;

use platformd::api_types::recoveries::RecoveryRequest;
use platformd::api_types::volume_backups::BackupOverview;
use platformd::domain::{
    AgentConditions, AgentId, AppId, Backup, Completion, InstanceId, StoredVolume, VolumeAction,
    VolumeContent, VolumeStatus,
};
use platformd::planner::recoveries::{RecoveryStep, ended_losses, next_step};
use platformd::planner::volume_backups::backup_context;
use platformd::scheduler::awaited_volume_notes;
use platformd::service::{BackupSeries, earlier_recovery, plan_recovery, recovery_hazard};
use platformd::state::{
    BackupSubject, ClusterState, Command, PersistentVolume, Recovery, RecoveryChange, RecoveryPhase, codec,
};
use platformd::testkit::{AppBuilder, TestCluster, an_app};

use crate::api::test_api::TestApi;
use crate::volume_jobs::{backed_up, both_kinds, hosts, member, pass_hours, report, resident, running};

fn backup(cluster: &TestCluster, id: &str, volume: &InstanceId) -> Backup {
    Backup { id: id.repeat(8), at: cluster.now(), volume: volume.clone(), bytes: 1, tags: Default::default() }
}

fn accepts(cluster: &mut TestCluster, change: RecoveryChange) -> bool {
    cluster.record(vec![change.into()]).refusal().is_none()
}

fn plan(cluster: &TestCluster, volume: &PersistentVolume) -> Recovery {
    let request = RecoveryRequest { name: volume.app.to_string(), ..RecoveryRequest::default() };
    let (row, _) = plan_recovery(&cluster.state, &request).unwrap();
    Recovery { backup: Some(backup(cluster, "b", &volume.instance)), ..row }
}

fn start(cluster: &mut TestCluster, volume: &PersistentVolume) -> Recovery {
    let row = plan(cluster, volume);
    assert!(accepts(cluster, RecoveryChange::Start(Box::new(row.clone()))));
    row
}

fn report_directories(cluster: &mut TestCluster, agent: &AgentId, volumes: &[(&InstanceId, &[&str])]) {
    let stored = |(id, paths): &(&InstanceId, &[&str])| StoredVolume {
        content: Some(VolumeContent { paths: paths.iter().map(ToString::to_string).collect(), bytes: 1 }),
        ..StoredVolume::new((*id).clone())
    };
    cluster.record(vec![Command::RecordVolumes {
        agent: agent.clone(),
        volumes: volumes.iter().map(stored).collect(),
    }]);
}

/// Does what the controller does without an agent. Returns the step for which it needs one.
fn drive(cluster: &mut TestCluster) -> Option<RecoveryStep> {
    loop {
        cluster.settle_with(check_order);
        let state: ClusterState = codec::decode("state", &codec::encode(&cluster.state)).unwrap();
        let mut changes = Vec::from_iter(ended_losses(&state));
        match state.recoveries.running.values().next().map(|row| next_step(&state, row, cluster.now())) {
            Some(RecoveryStep::Record(change)) => changes.push(change),
            step if changes.is_empty() => return step,
            _ => {}
        }
        assert!(changes.into_iter().all(|change| accepts(cluster, change)));
    }
}

fn failure(cluster: &TestCluster, row: &Recovery) -> String {
    match &cluster.state.recoveries.find(&row.volume).unwrap().phase {
        RecoveryPhase::Failed(reason) => reason.clone(),
        phase => panic!("{phase:?}"),
    }
}

fn note(cluster: &TestCluster, owner: &AppId) -> String {
    awaited_volume_notes(&cluster.state, owner, cluster.now()).join("\n")
}

fn ready_apps(cluster: &TestCluster) -> Vec<&str> {
    cluster.state.instances.values().filter(|row| row.is_ready()).map(|row| row.app.as_str()).collect()
}

/// How many tasks an app of the shop has had.
fn attempt(state: &ClusterState, name: &str) -> u32 {
    let app = AppId::parse(&format!("/shop/{name}")).unwrap();
    let attempts = state.app_instances(&app).filter_map(|row| Some(row.task.as_ref()?.attempt));
    attempts.max().unwrap_or(0).max(state.order.runs_of(&app).len().try_into().unwrap())
}

/// Neither the migration nor `web` starts again before what it depends on.
fn check_order(state: &ClusterState) {
    let serves = |app: &str| state.app_instances(&AppId::parse(app).unwrap()).any(|row| state.serves(row));
    assert!(attempt(state, "migrate") < 2 || serves("/shop/db"));
    assert!(attempt(state, "web") < 2 || (attempt(state, "migrate") == 2 && serves("/shop/migrate")));
}

fn shop(db: AppBuilder) -> (TestCluster, PersistentVolume) {
    let migrate =
        an_app("/shop/migrate").after("/shop/db").with(|spec| spec.completion = Some(Completion::Required));
    let (cluster, volume) = running(&[db, migrate, an_app("/shop/web").after("/shop/migrate")]);
    assert_eq!(ready_apps(&cluster), ["/shop/db", "/shop/web"]);
    (cluster, volume)
}

#[test]
fn stopped_app_waits_for_its_volume_instead_of_starting_empty() {
    for is_lost in [false, true] {
        let (mut cluster, volume) = running(&[resident()]);
        cluster.deploy(&resident().instances(0));
        cluster.settle();
        match is_lost {
            true => cluster.mark_unreachable("a1"),
            false => drop(
                cluster.record(vec![Command::DrainAgent { agent: volume.agent.clone(), deadline: None }]),
            ),
        }
        assert_eq!(note(&cluster, &volume.app), "", "a stopped app needs nothing");
        cluster.deploy(&resident());
        cluster.settle();
        assert_eq!(hosts(&cluster), [""; 0]);
        assert!(note(&cluster, &volume.app).starts_with("waits for its volume"));
        cluster.register("a1");
        cluster.record(vec![Command::ActivateAgent { agent: volume.agent.clone() }]);
        cluster.settle();
        assert_eq!(cluster.counted_instances("/db"), [volume.instance]);
    }
}

#[test]
fn app_waits_while_its_volume_is_not_on_the_disk() {
    for apps in both_kinds() {
        let (mut cluster, volume) = running(&apps);
        report(&mut cluster, "a1", &[]);
        assert!(!cluster.state.differs_from_volumes(&volume.agent, &[]));
        let tasks = cluster.state.instances.values().map(|row| row.task.clone().unwrap().id).collect();
        cluster.record(vec![Command::StopTasks { tasks, reason: "reboot".into() }]);
        cluster.settle();
        assert_eq!(hosts(&cluster), [""; 0]);
        assert!(note(&cluster, &volume.app).contains("no longer on the disk"));

        let mut purged = cluster.clone();
        let volumes = vec![(volume.agent.clone(), volume.instance.clone())];
        purged.record(vec![Command::PurgeVolumes { volumes, stop_tasks: false }]);
        report(&mut cluster, "a1", &[&volume.instance]);
        for cluster in [&mut cluster, &mut purged] {
            cluster.settle();
            assert_eq!((hosts(cluster).len(), note(cluster, &volume.app)), (apps.len(), String::new()));
        }
    }
}

#[test]
fn recovers_from_a_lost_machine_in_order_and_keeps_its_files() {
    for db in [member("/shop/db", &["data"]), an_app("/shop/db").volume(10.0)] {
        let (mut cluster, volume) = shop(db);
        cluster.mark_unreachable("a1");
        let row = start(&mut cluster, &volume);
        assert_eq!(drive(&mut cluster), Some(RecoveryStep::Download));
        report(&mut cluster, "a2", &[&row.volume]);
        assert_eq!(drive(&mut cluster), None);
        assert_eq!(attempt(&cluster.state, "migrate"), 2);
        assert_eq!(
            (ready_apps(&cluster), attempt(&cluster.state, "web")),
            (vec!["/shop/db", "/shop/web"], 2)
        );
        assert_eq!(cluster.state.volume_status(&AgentId::new("a2"), &row.volume), VolumeStatus::InUse);
        assert!(
            earlier_recovery(&cluster.state, &plan(&cluster, &volume)).is_some(),
            "a repeat restores nothing"
        );

        cluster.register("a1");
        let volumes = vec![StoredVolume { has_task: true, ..StoredVolume::new(volume.instance.clone()) }];
        cluster.record(vec![Command::RecordVolumes { agent: volume.agent.clone(), volumes }]);
        let returned = cluster.state.persistent_volume(&volume.agent, &volume.instance).unwrap();
        assert!(returned.unknown_user_note().unwrap().contains("try again when its agent has stopped it"));
        report(&mut cluster, "a1", &[&volume.instance]);
        assert_eq!(cluster.state.volume_status(&volume.agent, &volume.instance), VolumeStatus::Unclaimed);
        assert_eq!(cluster.state.volume_action(&volume.agent, &volume.instance), VolumeAction::Keep);

        // The second machine dies before the first backup of the new volume.
        cluster.mark_unreachable("a2");
        let series = BackupSeries::find(&cluster.state, volume.app.as_str()).unwrap();
        assert_eq!(series.choose(&cluster.state, row.backup.as_slice(), None).ok(), row.backup);
        assert!(earlier_recovery(&cluster.state, &plan(&cluster, &volume)).is_none());
    }
}

#[test]
fn machine_that_returns_during_the_download_keeps_its_newer_data() {
    for apps in both_kinds() {
        let (mut cluster, volume) = running(&apps);
        cluster.mark_unreachable("a1");
        let row = start(&mut cluster, &volume);
        report(&mut cluster, "a2", &[&row.volume]);
        cluster.register("a1");
        assert!(!accepts(&mut cluster, RecoveryChange::Stop(row.volume.clone())));
        drive(&mut cluster);
        assert!(failure(&cluster, &row).contains("is back"));
        assert_eq!(hosts(&cluster), vec!["a1"; apps.len()]);
        assert!(cluster.state.can_purge_copy(&row.agent, &row.volume));
    }
}

#[test]
fn recovery_is_a_hazard_only_for_data_that_is_there() {
    for apps in both_kinds() {
        let (mut cluster, volume) = running(&apps);
        let hazard = recovery_hazard(&cluster.state, &plan(&cluster, &volume));
        assert_eq!(hazard.map(|it| it.kind.name()), Some("revertsData"));
        cluster.mark_unreachable("a1");
        assert_eq!(recovery_hazard(&cluster.state, &plan(&cluster, &volume)), None);
    }
}

#[tokio::test]
async fn app_of_a_removed_agent_starts_with_its_backup() {
    for apps in both_kinds() {
        let (mut cluster, volume) = running(&apps);
        cluster.mark_unreachable("a1");
        let api = TestApi::with_state(cluster.state.clone());
        api.delete("/v1/agents/a1?force=true").await.expect_status(200);
        cluster.state = (*api.state()).clone();
        drive(&mut cluster);
        assert_eq!(hosts(&cluster), [""; 0]);
        let row = start(&mut cluster, &volume);
        report(&mut cluster, "a2", &[&row.volume]);
        assert_eq!((drive(&mut cluster), hosts(&cluster)), (None, vec!["a2"; apps.len()]));
        assert_eq!(cluster.state.current_volumes(&volume.app).remove(0).instance, row.volume);
        assert!(cluster.state.recoveries.lost.is_empty());
    }
}

#[test]
fn wrong_backup_stops_nothing() {
    let (mut cluster, volume) = shop(member("/shop/db", &["data"]));
    let (row, before) = (start(&mut cluster, &volume), cluster.state.instances.clone());
    report_directories(&mut cluster, &row.agent, &[(&volume.instance, &["data"]), (&row.volume, &["other"])]);
    drive(&mut cluster);
    assert!(failure(&cluster, &row).contains("the backup has the directories other"));
    assert_eq!(cluster.state.instances, before);
}

#[test]
fn directories_that_the_backup_lacks_move_or_never_expire() {
    let (mut cluster, volume) = running(&[member("/shop/db", &["data", "media"])]);
    let present = (&volume.instance, &["data", "media"][..]);
    report_directories(&mut cluster, &volume.agent, &[present]);
    let mut elsewhere = cluster.clone();

    let row = start(&mut cluster, &volume);
    report_directories(&mut cluster, &row.agent, &[present, (&row.volume, &["data"])]);
    assert!(accepts(&mut cluster, RecoveryChange::Stop(row.volume.clone())));
    assert!(!accepts(&mut cluster, RecoveryChange::TakeOver(row.volume.clone())), "the database still runs");
    assert_eq!(drive(&mut cluster), Some(RecoveryStep::CheckAgent));
    assert!(accepts(&mut cluster, RecoveryChange::TakeOver(row.volume.clone())));
    cluster.mark_unreachable("a1");
    accepts(&mut cluster, row.fail("a late cancellation".into()));
    assert_eq!(drive(&mut cluster), Some(RecoveryStep::TakeOver(volume.instance.clone())));
    cluster.register("a1");
    drive(&mut cluster);
    assert_eq!(hosts(&cluster), [""; 0], "neither volume is whole");
    assert!(accepts(&mut cluster, RecoveryChange::Switch(row.volume.clone())));
    assert_eq!(cluster.state.volume_status(&volume.agent, &volume.instance), VolumeStatus::Deleted);

    let row = Recovery { agent: AgentId::new("a2"), ..plan(&elsewhere, &volume) };
    assert!(accepts(&mut elsewhere, RecoveryChange::Start(Box::new(row.clone()))));
    report(&mut elsewhere, "a2", &[&row.volume]);
    assert_eq!((drive(&mut elsewhere), hosts(&elsewhere)), (None, vec!["a2"]));
    assert_eq!(elsewhere.state.volume_status(&volume.agent, &volume.instance), VolumeStatus::Unclaimed);
}

#[test]
fn migration_of_a_stopped_project_runs_when_it_starts() {
    let db = || member("/shop/db", &["data"]);
    let (mut cluster, volume) = shop(db());
    cluster.deploy(&db().instances(0));
    cluster.settle();
    let imported = cluster.new_id(&volume.app);
    report(&mut cluster, "a1", &[&volume.instance, &imported]);
    let row = Recovery::new(&cluster.state, volume.app, volume.agent, imported, Some(volume.instance));
    assert!(accepts(&mut cluster, RecoveryChange::Start(Box::new(row))));
    assert_eq!((drive(&mut cluster), ready_apps(&cluster)), (None, vec!["/shop/web"]));
    cluster.deploy(&db());
    drive(&mut cluster);
    assert_eq!(["migrate", "web"].map(|app| attempt(&cluster.state, app)), [2, 1]);
}

#[test]
fn backups_of_a_lost_volume_stay_and_come_before_those_of_the_empty_one() {
    let (mut cluster, lost) = running(&[resident().relaunch_after(Duration::from_secs(60))]);
    cluster.mark_unreachable("a1");
    cluster.advance_time(Duration::from_secs(61));
    drive(&mut cluster);
    let empty = cluster.counted_instances("/db").remove(0);
    assert!(cluster.state.protected_series(&lost.app).contains(&lost.instance));
    let listed = [backup(&cluster, "1", &lost.instance), backup(&cluster, "2", &empty)];
    let series = BackupSeries::find(&cluster.state, "db").unwrap();
    for id in [None, Some("latest")] {
        assert_eq!(series.choose(&cluster.state, &listed, id).unwrap(), listed[0]);
        assert!(series.choose(&cluster.state, &listed[1..], id).is_err());
    }
    let row = start(&mut cluster, &lost);
    report(&mut cluster, "a2", &[&empty, &row.volume]);
    assert_eq!(drive(&mut cluster), None);
    assert_eq!(cluster.counted_instances("/db"), [row.volume]);
    assert!(cluster.state.recoveries.lost.is_empty());
}

#[test]
fn lost_volume_that_is_back_comes_before_its_backups() {
    let (mut cluster, lost) = running(&[member("/shop/db", &["data"])]);
    let loss = RecoveryChange::RecordLoss(vec![(lost.agent, lost.instance)]);
    cluster.record(vec![loss.into(), Command::SetProjectVolume { project: lost.app, volume: None }]);
    let mut request = RecoveryRequest { name: "shop".into(), ..RecoveryRequest::default() };
    assert!(plan_recovery(&cluster.state, &request).unwrap_err().to_string().contains("is back on"));
    request.backup = Some("latest".into());
    assert!(plan_recovery(&cluster.state, &request).is_ok());
}

#[test]
fn recovered_volume_inherits_what_is_known_about_the_repository() {
    for apps in both_kinds() {
        let (mut cluster, volume) = backed_up(&apps);
        let old = BackupSubject::Volume(volume.instance.clone());
        let (_, last) =
            cluster.state.volume_backups.records.get_mut(&old).unwrap().complete.as_mut().unwrap();
        (last.report.findings.vanished, last.report.kept) = (1, vec![last.backup.at]);
        let last = last.clone();
        cluster.mark_unreachable("a1");
        let row = start(&mut cluster, &volume);
        report(&mut cluster, "a2", &[&row.volume]);
        drive(&mut cluster);
        assert_eq!(pass_hours(&mut cluster, 1, None), 0);

        let new = BackupSubject::Volume(row.volume);
        let context = backup_context(&cluster.state, &new, cluster.now());
        assert_eq!((context.previous, context.is_recovered), (Some(last), true));
        let overview = serde_json::to_string(&BackupOverview::of(&cluster.state, cluster.now())).unwrap();
        assert!(overview.contains("has lost 1 of the backups"), "{overview}");
        assert!(!cluster.state.volume_backups.records.contains(&old));
        pass_hours(&mut cluster, 26, None);
        assert!(!backup_context(&cluster.state, &new, cluster.now()).is_recovered);
    }
}

#[test]
fn working_apps_do_not_stop_for_an_agent_that_has_lost_its_room_during_the_download() {
    for (apps, target) in both_kinds().into_iter().flat_map(|apps| [(apps.clone(), "a1"), (apps, "a2")]) {
        for is_full in [true, false] {
            let (mut cluster, volume) = running(&apps);
            let row = Recovery { agent: AgentId::new(target), ..plan(&cluster, &volume) };
            assert!(accepts(&mut cluster, RecoveryChange::Start(Box::new(row.clone()))));
            let disk_pressure = is_full.then(|| "its disk is full".to_owned());
            let conditions = AgentConditions { disk_pressure, runtime_unavailable: None };
            cluster.record(vec![Command::SetAgentConditions { agent: row.agent.clone(), conditions }]);
            let present = (target == "a1").then_some(&volume.instance);
            report(&mut cluster, target, &present.into_iter().chain([&row.volume]).collect::<Vec<_>>());
            let step = next_step(&cluster.state, &row, cluster.now());
            if is_full {
                assert_eq!(drive(&mut cluster), None, "{step:?}");
                assert!(failure(&cluster, &row).contains("takes no new tasks"));
                assert_eq!(hosts(&cluster), vec!["a1"; apps.len()]);
            } else {
                assert_eq!(step, RecoveryStep::Record(RecoveryChange::Stop(row.volume)));
            }
        }
    }
}
