//! What the state decides about backups and moves of volumes. tests/peers/backups.sh runs them with restic.

use std::time::Duration;

use platformd::api_types::volume_backups::BackupOverview;
use platformd::domain::{
    AgentId, AppId, Backup, BackupOptions, BackupPolicy, BackupStore, BackupTags, ClusterId, CompletedBackup,
    FileContent, InstanceId, KeepRule, Level, SpecChange, StoreOptions, StoredVolume, Timestamp, Volume,
    VolumeAction, VolumeContent, VolumeFailure, VolumeStatus,
};
use platformd::planner::volume_backups::{backup_context, is_backup_overdue, plan_backups};
use platformd::planner::volume_moves::{next_drain_move, plan_drain_move, plan_move};
use platformd::state::{BackupChange, BackupSubject, Command, MoveChange, PersistentVolume, Sealed, codec};
use platformd::testkit::{AppBuilder, TestCluster, an_agent, an_app};

const HOUR: Duration = Duration::from_secs(3600);

pub fn resident() -> AppBuilder {
    an_app("/db").instances(1).volume(100.0)
}

pub fn member(id: &str, directories: &[&str]) -> AppBuilder {
    let mount = |name: &&str| Volume {
        container_path: format!("/{name}"),
        project: Some((*name).to_owned()),
        ..Volume::default()
    };
    let app = an_app(id).bridged("db:1", &[]).upgrade(0.0, 0.0).never_replace();
    app.with(|spec| spec.container.as_mut().unwrap().volumes.extend(directories.iter().map(mount)))
}

fn with_options(app: AppBuilder, enabled: bool, pause_seconds: u64) -> AppBuilder {
    let pause = Some(Duration::from_secs(pause_seconds));
    app.with(|spec| {
        spec.backup = Some(BackupOptions { enabled: Some(enabled), before: Some("dump".into()), pause });
    })
}

/// The apps run on `a1`, which has reported their first volume, and `a2` is empty.
pub fn running(apps: &[AppBuilder]) -> (TestCluster, PersistentVolume) {
    let mut cluster = TestCluster::default();
    let initialize = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
    cluster.record(vec![initialize, Command::RaiseLevel { level: Level::LATEST }]);
    cluster.register("a1");
    cluster.deploy_together(apps);
    cluster.settle();
    cluster.register("a2");
    let volume = cluster.state.persistent_volumes(None).remove(0);
    report(&mut cluster, "a1", &[&volume.instance]);
    (cluster, volume)
}

pub fn report(cluster: &mut TestCluster, agent: &str, volumes: &[&InstanceId]) {
    let content = Some(VolumeContent { paths: vec!["data".to_owned()], bytes: 1 << 20 });
    let stored =
        |id: &&InstanceId| StoredVolume { content: content.clone(), ..StoredVolume::new((*id).clone()) };
    let volumes = volumes.iter().map(stored).collect();
    cluster.record(vec![Command::RecordVolumes { agent: AgentId::new(agent), volumes }]);
}

fn a2() -> AgentId {
    AgentId::new("a2")
}

fn accepts(cluster: &mut TestCluster, change: MoveChange) -> bool {
    cluster.record(vec![Command::MoveVolume(Box::new(change))]).refusal().is_none()
}

pub fn hosts(cluster: &TestCluster) -> Vec<&str> {
    let live = cluster.state.instances.values().filter(|row| row.is_live());
    live.map(|row| row.task.as_ref().unwrap().agent.as_str()).collect()
}

/// Starts a move to `a2`, and returns its index.
fn start_move(cluster: &mut TestCluster, volume: &PersistentVolume) -> u64 {
    let row = plan_move(&cluster.state, volume, &a2(), false).unwrap();
    assert!(accepts(cluster, MoveChange::Start(row)));
    cluster.state.index
}

fn make_copy(cluster: &mut TestCluster, volume: &PersistentVolume, index: u64) -> InstanceId {
    let copy = cluster.new_id(&volume.app);
    assert!(accepts(
        cluster,
        MoveChange::Copy { volume: volume.instance.clone(), index, copy: copy.clone() }
    ));
    report(cluster, "a2", &[&copy]);
    copy
}

fn switch(cluster: &mut TestCluster, volume: &PersistentVolume, copy: &InstanceId) -> bool {
    accepts(cluster, MoveChange::Switch { volume: volume.instance.clone(), copy: copy.clone() })
}

fn fail(cluster: &mut TestCluster, volume: &PersistentVolume, index: u64) {
    accepts(cluster, MoveChange::Fail { volume: volume.instance.clone(), index, reason: "test".into() });
}

pub fn both_kinds() -> [Vec<AppBuilder>; 2] {
    [vec![resident()], vec![member("/shop/db", &["data"]), member("/shop/cache", &["cache"])]]
}

#[test]
fn move_runs_no_task_between_stop_and_switch() {
    for apps in both_kinds() {
        let (mut cluster, volume) = running(&apps);
        let index = start_move(&mut cluster, &volume);
        assert!(cluster.state.agents.get(&a2()).unwrap().used.cpus.to_f64() > 0.0, "the target is reserved");
        let early =
            MoveChange::Copy { volume: volume.instance.clone(), index, copy: cluster.new_id(&volume.app) };
        assert!(!accepts(&mut cluster, early), "the agent has not confirmed the stop");
        cluster.settle();
        assert_eq!(hosts(&cluster), [""; 0]);

        let interrupted = make_copy(&mut cluster, &volume, index);
        let copy = make_copy(&mut cluster, &volume, index);
        report(&mut cluster, "a2", &[&interrupted, &copy]);
        let decoded: platformd::state::ClusterState =
            codec::decode("state", &codec::encode(&cluster.state)).unwrap();
        assert_eq!(decoded.volume_moves, cluster.state.volume_moves);
        assert!(!switch(&mut cluster, &volume, &interrupted), "only the latest attempt is verified");
        assert_eq!(cluster.state.volume_action(&volume.agent, &volume.instance), VolumeAction::Keep);
        assert!(switch(&mut cluster, &volume, &copy));
        // As from a leader that has not learnt the outcome of the switch.
        fail(&mut cluster, &volume, index);
        cluster.settle();
        assert_eq!(hosts(&cluster), vec!["a2"; apps.len()]);
        assert_eq!(cluster.state.volume_status(&a2(), &copy), VolumeStatus::InUse);
        assert_eq!(cluster.state.volume_action(&volume.agent, &volume.instance), VolumeAction::Release);
        assert!(
            cluster.state.can_purge_copy(&a2(), &interrupted) && !cluster.state.can_purge_copy(&a2(), &copy)
        );
    }
}

#[test]
fn failed_move_returns_to_the_source_and_purges_only_the_copy() {
    for apps in both_kinds() {
        let (mut cluster, volume) = running(&apps);
        let index = start_move(&mut cluster, &volume);
        cluster.settle();
        let copy = make_copy(&mut cluster, &volume, index);
        cluster.record(vec![Command::DrainAgent { agent: a2(), deadline: None }]);
        assert!(!switch(&mut cluster, &volume, &copy), "the tasks could not start there");
        fail(&mut cluster, &volume, index);
        for (agent, copy) in [(a2(), copy.clone()), (volume.agent.clone(), volume.instance.clone())] {
            accepts(&mut cluster, MoveChange::PurgeCopy { agent, copy });
        }
        cluster.settle();
        assert_eq!(hosts(&cluster), vec!["a1"; apps.len()]);
        assert_eq!(cluster.state.volume_status(&volume.agent, &volume.instance), VolumeStatus::InUse);
        assert_eq!(cluster.state.volume_action(&a2(), &copy), VolumeAction::Purge);
        assert_eq!(cluster.state.agents.get(&a2()).unwrap().used.cpus.to_f64(), 0.0);
    }
}

#[test]
fn restored_state_neither_switches_to_a_copy_nor_purges_it() {
    let (mut cluster, volume) = running(&[resident()]);
    let index = start_move(&mut cluster, &volume);
    cluster.settle();
    let copy = make_copy(&mut cluster, &volume, index);
    cluster.state.epoch += 1;
    assert!(!switch(&mut cluster, &volume, &copy));
    fail(&mut cluster, &volume, index);
    accepts(&mut cluster, MoveChange::PurgeCopy { agent: a2(), copy: copy.clone() });
    assert_eq!(cluster.state.volume_status(&a2(), &copy), VolumeStatus::Unclaimed);
}

#[test]
fn refuses_move_that_the_apps_would_not_survive() {
    let of_host =
        Volume { container_path: "logs".into(), host_path: "/srv/logs".into(), ..Volume::default() };
    let refusal = |app: AppBuilder, target: &str, force: bool| {
        let (mut cluster, volume) = running(&[app]);
        cluster.record(vec![an_agent("small").cpus(0.001).register()]);
        plan_move(&cluster.state, &volume, &AgentId::new(target), force).err().unwrap_or_default()
    };
    let with_logs = || resident().with(|spec| spec.container.as_mut().unwrap().volumes.push(of_host.clone()));
    assert!(refusal(resident(), "a1", false).contains("already"));
    assert!(refusal(resident(), "small", false).contains("too few free CPUs"));
    assert!(
        refusal(resident().constraint("hostname", "LIKE", Some("a1.*")), "a2", false).contains("constraint")
    );
    assert!(refusal(with_logs(), "a2", false).contains("/srv/logs"));
    assert_eq!(refusal(with_logs(), "a2", true), "");
    assert_eq!(refusal(resident().constraint("hostname", "UNIQUE", None), "a2", false), "");
}

#[test]
fn agent_is_not_drained_until_its_volumes_have_left() {
    let (mut cluster, volume) = running(&[resident()]);
    cluster.record(vec![Command::DrainAgent { agent: volume.agent.clone(), deadline: None }]);
    assert_eq!(next_drain_move(&cluster.state), None);
    for is_failing in [true, false] {
        accepts(&mut cluster, MoveChange::Drain { agent: volume.agent.clone() });
        let row = next_drain_move(&cluster.state).unwrap();
        assert!(accepts(&mut cluster, MoveChange::Start(row)));
        let index = cluster.state.index;
        cluster.settle();
        let copy = make_copy(&mut cluster, &volume, index);
        assert!(!cluster.state.is_drained(&volume.agent));
        if is_failing {
            fail(&mut cluster, &volume, index);
            assert!(plan_drain_move(&cluster.state, &volume).unwrap_err().contains("has failed: test"));
        } else {
            assert!(switch(&mut cluster, &volume, &copy));
        }
        assert_eq!(cluster.state.is_drained(&volume.agent), !is_failing);
    }
}

#[test]
fn plan_of_a_project_follows_the_options_of_its_apps() {
    let (cluster, volume) = running(&[
        with_options(member("/shop/cache", &["cache"]), false, 1),
        with_options(member("/shop/db", &["data"]), true, 0),
        member("/shop/web", &["uploads"]),
        with_options(member("/shop/worker", &["uploads", "work"]), false, 30),
    ]);
    let plan = cluster.state.backup_plan(&volume).unwrap();
    assert_eq!(plan.excluded, ["cache", "work"]);
    assert_eq!(plan.before.keys().collect::<Vec<_>>(), ["/shop/db"]);
    assert_eq!(plan.unpaused, ["/shop/cache", "/shop/db"]);
    assert_eq!((plan.pause_limit, plan.has_unpaused_writer), (Some(Duration::from_secs(30)), true));
    let (cluster, volume) = running(&[with_options(resident(), false, 60)]);
    assert_eq!(cluster.state.backup_plan(&volume), None);
    assert_eq!(with_options(resident(), true, 5).spec().diff(&resident().spec()), SpecChange::Scale);
}

fn policy() -> BackupPolicy {
    BackupPolicy {
        url: "/mnt".into(),
        schedule: "0 3 * * *".into(),
        timezone: "UTC".into(),
        keep: KeepRule::default(),
        options: Default::default(),
    }
}

fn change_backups(cluster: &mut TestCluster, change: BackupChange) {
    cluster.record(vec![Command::ChangeBackups(Box::new(change))]);
}

/// Lets hours pass, and ends each backup of a volume with `failure`. Returns how many have started.
pub(crate) fn pass_hours(cluster: &mut TestCluster, hours: u32, failure: Option<&VolumeFailure>) -> usize {
    let mut started = 0;
    for _ in 0..hours {
        cluster.advance_time(HOUR);
        for _ in 0..3 {
            for change in plan_backups(&cluster.state, cluster.now(), &mut || "job".to_owned()) {
                change_backups(cluster, change.clone());
                let BackupChange::Start { subject, job, .. } = change else { continue };
                let backup = Backup {
                    id: "1".into(),
                    at: Timestamp::default(),
                    volume: InstanceId::new("v"),
                    bytes: 1,
                    tags: BackupTags { cluster: cluster.state.backup_identity(), ..BackupTags::default() },
                };
                let done = CompletedBackup {
                    backup,
                    pause: Duration::ZERO,
                    is_maintained: false,
                    warning: None,
                    report: Box::default(),
                };
                let is_volume = subject != BackupSubject::Cluster;
                started += usize::from(is_volume);
                let result = failure.filter(|_| is_volume).cloned().map_or(Ok(done), Err);
                change_backups(cluster, BackupChange::End { subject, job, result });
            }
        }
    }
    started
}

/// Returns just after the first nightly backup.
pub(crate) fn backed_up(apps: &[AppBuilder]) -> (TestCluster, PersistentVolume) {
    let (mut cluster, volume) = running(apps);
    change_backups(
        &mut cluster,
        BackupChange::Configure(Some((policy(), Sealed::Clear(FileContent::new(b""))))),
    );
    assert!((0..26).any(|_| pass_hours(&mut cluster, 1, None) == 1));
    (cluster, volume)
}

#[test]
fn deleted_volume_expires_only_while_it_has_a_sound_backup() {
    type Doubt = fn(&mut TestCluster, &BackupSubject);
    fn latest<'a>(cluster: &'a mut TestCluster, subject: &BackupSubject) -> &'a mut CompletedBackup {
        &mut cluster.state.volume_backups.records.get_mut(subject).unwrap().complete.as_mut().unwrap().1
    }
    let doubts: [Doubt; 5] = [
        |cluster, _| change_backups(cluster, BackupChange::Configure(None)),
        |cluster, _| cluster.state.epoch += 1,
        |cluster, subject| latest(cluster, subject).backup.tags.is_unpaused = true,
        |cluster, subject| latest(cluster, subject).report.findings.vanished = 1,
        |cluster, subject| {
            cluster.state.volume_backups.records.get_mut(subject).unwrap().failure =
                Some("down".to_owned().into());
        },
    ];
    for apps in both_kinds() {
        let (mut cluster, volume) = backed_up(&apps);
        for app in &apps {
            cluster.remove(app);
        }
        cluster.settle();
        assert_eq!(pass_hours(&mut cluster, 48, None), 0);
        let action = |cluster: &TestCluster| cluster.state.volume_action(&volume.agent, &volume.instance);
        assert_eq!(action(&cluster), VolumeAction::Release);
        for (at, doubt) in doubts.iter().enumerate() {
            let mut cluster = cluster.clone();
            doubt(&mut cluster, &BackupSubject::Volume(volume.instance.clone()));
            assert_eq!(action(&cluster), VolumeAction::Keep, "{at}");
        }
        report(&mut cluster, "a1", &[]);
        pass_hours(&mut cluster, 1, None);
        assert_eq!(cluster.state.volume_backups.of_volume(&volume.instance), None);
    }
}

#[test]
fn backs_up_each_night_and_repeats_a_failure_twice() {
    let (mut cluster, volume) = backed_up(&[resident()]);
    let is_overdue = |cluster: &TestCluster| {
        let record = cluster.state.volume_backups.of_volume(&volume.instance).unwrap();
        is_backup_overdue(record, &policy().parse_schedule().unwrap(), cluster.now())
    };
    assert_eq!(pass_hours(&mut cluster, 48, None), 2);
    let failure = VolumeFailure::from("down".to_owned());
    assert_eq!((pass_hours(&mut cluster, 47, Some(&failure)), is_overdue(&cluster)), (3, false));
    assert_eq!((pass_hours(&mut cluster, 12, Some(&failure)), is_overdue(&cluster)), (1, true));
    assert_eq!((pass_hours(&mut cluster, 24, None), is_overdue(&cluster)), (1, false));
}

#[test]
fn tries_every_night_after_exceeded_pauses() {
    let (mut cluster, _) = backed_up(&[resident()]);
    let exceeded = VolumeFailure { message: "slow".into(), exceeded_pause: Some(Duration::from_secs(60)) };
    assert_eq!(pass_hours(&mut cluster, 47, Some(&exceeded)), 3);
    assert_eq!(pass_hours(&mut cluster, 72, Some(&exceeded)), 3);
}

#[test]
fn stated_pause_takes_precedence_over_the_default() {
    let (cluster, volume) =
        running(&[member("/shop/cache", &["cache"]), with_options(member("/shop/db", &["data"]), true, 300)]);
    assert_eq!(cluster.state.backup_plan(&volume).unwrap().pause_limit, Some(Duration::from_secs(300)));
}

fn set_options(cluster: &mut TestCluster, options: StoreOptions) {
    let policy = BackupPolicy { options, ..policy() };
    change_backups(cluster, BackupChange::Configure(Some((policy, Sealed::Clear(FileContent::new(b""))))));
}

#[test]
fn read_only_cluster_makes_no_backup() {
    let (mut cluster, _) = backed_up(&[resident()]);
    assert!(BackupOverview::of(&cluster.state, cluster.now()).is_complete);
    set_options(&mut cluster, StoreOptions { is_read_only: true, ..StoreOptions::default() });
    assert_eq!(pass_hours(&mut cluster, 48, None), 0);
    assert!(!BackupOverview::of(&cluster.state, cluster.now()).is_complete);
}

#[test]
fn overview_names_data_that_is_left_out() {
    let logs = Volume { container_path: "/logs".into(), host_path: "/srv/logs".into(), ..Volume::default() };
    let db = member("/shop/db", &["data"])
        .with(|spec| spec.container.as_mut().unwrap().volumes.push(logs.clone()));
    let (cluster, volume) = backed_up(&[db, with_options(member("/shop/cache", &["cache"]), false, 1)]);
    let overview = BackupOverview::of(&cluster.state, cluster.now());
    let left_out: Vec<_> =
        overview.left_out.iter().map(|it| (it.description.as_str(), it.is_intended)).collect();
    let cache = format!("directory cache of volume {}", volume.instance.short());
    assert_eq!(left_out, [("/srv/logs of its host", false), (&cache, true)]);
    assert!(!overview.is_complete);
}

#[test]
fn verifies_once_a_week_if_that_is_on() {
    let (mut cluster, _) = backed_up(&[resident()]);
    let (subject, now) = (BackupSubject::Cluster, cluster.now());
    let after = |cluster: &TestCluster, days: u32| {
        backup_context(&cluster.state, &subject, now.plus(HOUR * 24 * days))
    };
    assert!(!after(&cluster, 30).verify);
    set_options(&mut cluster, StoreOptions { verify: Some(true), ..StoreOptions::default() });
    assert!(after(&cluster, 0).verify);
    let record = cluster.state.volume_backups.records.get_mut(&subject).unwrap();
    record.complete.as_mut().unwrap().1.report.verified_at = Some(now);
    assert_eq!([6, 7].map(|days| after(&cluster, days).verify), [false, true]);
    assert_eq!(after(&cluster, 7).sample, after(&cluster, 30).sample, "no check has passed");
}

#[test]
fn restored_state_inherits_neither_identity_nor_adoption() {
    let (mut cluster, _) = backed_up(&[resident()]);
    let now = cluster.now();
    set_options(&mut cluster, StoreOptions { adoption: Some((1, now)), ..StoreOptions::default() });
    let original = backup_context(&cluster.state, &BackupSubject::Cluster, now);
    cluster.state.epoch += 1;
    let restored = backup_context(&cluster.state, &BackupSubject::Cluster, now);
    assert_eq!((original.adopted_at, restored.adopted_at), (Some(now), None));
    assert_ne!(original.cluster, restored.cluster);
}

#[test]
fn backups_and_moves_of_a_volume_exclude_each_other() {
    let (mut cluster, volume) = backed_up(&[resident()]);
    let subject = BackupSubject::Volume(volume.instance.clone());
    let row = plan_move(&cluster.state, &volume, &a2(), false).unwrap();
    let mut backing_up = cluster.clone();
    change_backups(
        &mut backing_up,
        BackupChange::Start { subject, agent: volume.agent.clone(), job: "j".into() },
    );
    assert!(!accepts(&mut backing_up, MoveChange::Start(row)));

    let index = start_move(&mut cluster, &volume);
    cluster.settle();
    assert_eq!(pass_hours(&mut cluster, 30, None), 0);
    let copy = make_copy(&mut cluster, &volume, index);
    assert!(switch(&mut cluster, &volume, &copy));
    assert!(cluster.state.volume_backups.of_volume(&copy).unwrap().complete.is_some());
    assert_eq!(pass_hours(&mut cluster, 1, None), 1);
}

#[test]
fn store_refuses_what_could_run_programs_and_shows_no_secret() {
    let store = |url: &str, env: &[(&str, &str)]| BackupStore {
        url: url.into(),
        password: "pass-word".into(),
        env: env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        marker: None,
    };
    let keys = [("AWS_ACCESS_KEY_ID", "key-id"), ("AWS_SECRET_ACCESS_KEY", "hunter2")];
    for url in [
        "sftp:host:/dir",
        "rclone:remote:",
        "backups",
        "s3:https://s3.example",
        "s3:https://a:hunter2@h/b",
        "",
    ] {
        assert!(!store(url, &keys).check().unwrap_err().contains("hunter2"), "{url}");
    }
    assert!(store("s3:s3.example/bucket", &[]).check().unwrap_err().contains("--env-file"));
    assert!(store("/mnt", &[("RESTIC_PASSWORD_COMMAND", "id")]).check().is_err());
    let rest = store("rest:https://ann:se@cret@host:8000/ann", &keys);
    assert_eq!((rest.check(), rest.public_url().as_str()), (Ok(()), "rest:https://host:8000/ann"));
    assert_eq!(rest.redact("se@cret hunter2 pass-word ann"), "*** *** *** ann");
    assert!(!format!("{rest:?}").contains("cret"));
    assert!(rest.repository(AppId::parse("/team/db").ok().as_ref()).ends_with("/ann/app-team_db"));
    assert_eq!(KeepRule::parse("6m, 7d,4w"), Ok(KeepRule::default()));
    assert!(["", "0d", "7", "7d,7d", "1y", "é"].iter().all(|text| KeepRule::parse(text).is_err()));
}

#[test]
fn instance_returns_to_the_volume_of_its_image_unless_a_drain_may_leave_that() {
    use platformd::domain::image_volume::{ImageVolume, ImageVolumeContent, ImageVolumeUsage};
    use platformd::domain::{MachineReport, TaskState};
    let queue = || an_app("/shop/queue").label("compose.service", "queue").backoff(Duration::ZERO);
    let (mut cluster, volume) = running(&[resident(), queue()]);
    let (app, usage) = (queue().id(), ImageVolumeUsage::Mounted);
    let image_volumes = vec![ImageVolume {
        name: "v".into(),
        app,
        path: "/data".into(),
        usage,
        epoch: None,
        content: ImageVolumeContent::Files,
    }];
    let report = MachineReport { image_volumes, ..MachineReport::default() }.into();
    cluster.record(vec![Command::RecordMachine { agent: volume.agent.clone(), report }]);
    cluster.report_state(&cluster.counted_instances("/shop/queue")[0], TaskState::Failed);
    cluster.settle();
    assert_eq!(hosts(&cluster), ["a1", "a1"], "although a2 is empty");
    cluster.deploy(&queue().cmd("the next release"));
    cluster.settle();
    assert_eq!(hosts(&cluster), ["a1", "a1"]);
    cluster.record(vec![Command::DrainAgent { agent: volume.agent.clone(), deadline: None }]);
    cluster.record(vec![Command::LeaveImageVolumes { agent: volume.agent }]);
    cluster.settle();
    assert_eq!(hosts(&cluster), ["a1", "a2"]);
}
