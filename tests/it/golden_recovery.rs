//! Checks that the commands of levels 2, 6 and 7 and a backup file can still be read.
//!
//! The files never change. `PLATFORMD_WRITE_GOLDEN=1` writes those that do not exist yet.

use std::fs;
use std::path::Path;
use std::time::Duration;

use platformd::domain::{
    AgentId, AppId, ClusterId, DeploymentId, ErrorRate, InstanceId, JobId, Level, RunCause, RunId,
    SpecVersion, StoredVolume, TaskId, Timestamp, VolumeContent, VolumeStatus,
};
use platformd::raft::backup::{self, Backup};
use platformd::state::invariants::broken_invariants;
use platformd::state::{BrakeCause, Command, KvOperation, KvWrite, LogEntry, ReleaseReason, StartRun, codec};
use platformd::testkit::{TestCluster, an_app};

const AT: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const LATER: Timestamp = Timestamp::from_millis(1_767_225_720_000);

fn read_or_write(name: &str, encode: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = Path::new("tests/it/golden/log").join(name);
    if std::env::var_os("PLATFORMD_WRITE_GOLDEN").is_some() && !path.exists() {
        fs::write(&path, encode()).unwrap();
    }
    fs::read(&path).unwrap()
}

#[track_caller]
fn check(name: &str, commands: Vec<Command>) {
    let entry = LogEntry { at: AT, commands };
    let bytes = read_or_write(name, || codec::encode(&entry));
    assert_eq!(codec::decode::<LogEntry>("log entry", &bytes).unwrap(), entry);
}

fn agent(number: u32) -> AgentId {
    AgentId::new(format!("a{number}"))
}

fn instance(number: u32) -> InstanceId {
    InstanceId::new(format!("db.instance-00000000-0000-4000-8000-{number:012}"))
}

fn unused_volume() -> StoredVolume {
    let content = Some(VolumeContent { paths: vec!["data".to_owned()], bytes: 4096 });
    StoredVolume { instance: instance(900), has_task: false, content, retention_left: None }
}

#[test]
fn reads_log_entry_about_the_brake() {
    let reasons = [ReleaseReason::User, ReleaseReason::AgentsReturned, ReleaseReason::TimePassed];
    let mut commands = vec![
        Command::EngageBrake { agents: vec![agent(1), agent(2)], until: LATER },
        Command::RecordUnknownTasks { agent: agent(1), tasks: vec![TaskId::of(&instance(1), 3)] },
    ];
    commands.extend(reasons.map(|reason| Command::ReleaseBrake { since: AT, reason }));
    check("entry-brake.bin", commands);
}

#[test]
fn reads_log_entry_about_volumes() {
    let volumes = vec![
        StoredVolume { instance: instance(1), has_task: true, content: None, retention_left: None },
        StoredVolume { retention_left: Some(Duration::from_millis(86_400_500)), ..unused_volume() },
    ];
    let commands = vec![
        Command::RecordVolumes { agent: agent(1), volumes },
        Command::PurgeVolumes { volumes: vec![(agent(1), instance(1))], stop_tasks: true },
        Command::RenameVolume { agent: agent(1), volume: instance(2), to: instance(3) },
        Command::AttachVolume { agent: agent(1), volume: instance(3), replace: Some(instance(4)) },
        Command::AttachVolume { agent: agent(1), volume: instance(5), replace: None },
    ];
    check("entry-volumes.bin", commands);
}

#[test]
fn reads_log_entry_about_whole_releases() {
    let (app, deployment) = (AppId::parse("/shop/db").unwrap(), DeploymentId::new("d1"));
    let Command::StartDeployment(rollback) =
        an_app("/shop/web").put(&Default::default(), DeploymentId::new("d2"))
    else {
        panic!("expected a deployment");
    };
    let rate = ErrorRate { requests: 10, errors: 1, abandoned: 2, ended: 9 };
    let commands = vec![
        Command::RecordBaseline { app: app.clone(), deployment, rate },
        Command::RollBackPartly { rollback, rest: DeploymentId::new("d3"), apps: vec![app] },
    ];
    check("entry-whole-releases.bin", commands);
}

#[test]
fn reads_log_entry_about_unsuccessful_versions() {
    let versions = vec![(AppId::parse("/shop/web").unwrap(), SpecVersion(AT))];
    check("entry-unsuccessful.bin", vec![Command::RecordUnsuccessful { versions }]);
}

#[test]
fn reads_log_entry_about_runs_and_time() {
    let start = StartRun {
        job: JobId::parse("shop.report").unwrap(),
        run: RunId::at(LATER, 7),
        instance: instance(1),
        cause: RunCause::Schedule { schedule: "nightly".to_owned(), due: LATER },
        request: None,
        pinned: Vec::new(),
        like: None,
    };
    let commands = vec![
        Command::StartScheduledRun { start: Box::new(start), first_missed: Some(AT) },
        Command::RequeueUnsentTask { task: TaskId::of(&instance(1), 1) },
        Command::CorrectTime { to: AT },
    ];
    check("entry-runs-and-time.bin", commands);
}

fn encode_backup() -> Vec<u8> {
    let mut cluster = TestCluster::at_level(Level::INITIAL);
    cluster.register("a1");
    cluster.register("a2");
    cluster.record(vec![
        Command::InitializeCluster { cluster: ClusterId::new("golden"), epoch: 1 },
        Command::RaiseLevel { level: Level::RECOVERY },
    ]);
    cluster.deploy_together(&[an_app("/web").instances(3).cmd("serve"), an_app("/db").volume(10.0)]);
    cluster.settle();
    let key = KvOperation::Set(KvWrite { key: "shop/greeting".into(), ..KvWrite::default() });
    cluster.record(vec![
        Command::ChangeKeys { operations: vec![key] },
        Command::RecordVolumes { agent: agent(2), volumes: vec![unused_volume()] },
        Command::EngageBrake { agents: vec![agent(1), agent(2)], until: LATER },
    ]);
    backup::encode(&cluster.state, AT).unwrap()
}

#[test]
fn reads_and_restores_backup_of_format_1() {
    let backup = Backup::decode(&read_or_write("level-2.backup", encode_backup)).unwrap();
    let state = &backup.state;
    assert_eq!((backup.created_at, backup.version.as_str()), (AT, "0.2.0"));
    assert_eq!((&state.cluster, state.level()), (&Some(ClusterId::new("golden")), Level::RECOVERY));
    assert_eq!(broken_invariants(state), [""; 0]);
    let web = &state.current(&AppId::parse("/web").unwrap()).unwrap().spec;
    assert_eq!((web.instances, web.cmd.as_deref()), (3, Some("serve")));
    assert_eq!(state.instances.values().filter(|row| row.is_ready()).count(), 4);
    assert_eq!((state.agents.len(), state.kv.entries.len()), (2, 1));
    let volumes = state.persistent_volumes(None);
    let count = |status| volumes.iter().filter(|volume| volume.status == status).count();
    assert_eq!((count(VolumeStatus::InUse), count(VolumeStatus::Unclaimed)), (1, 1));
    let lost = BrakeCause::LostAgents { agents: [agent(1), agent(2)].into(), until: LATER };
    assert_eq!(state.brake().unwrap().cause, lost);

    let dir = tempfile::tempdir().unwrap();
    backup::restore(backup, dir.path(), LATER).unwrap();
    let restored = backup::Survivor::open(dir.path()).unwrap();
    let state = &restored.contents.state;
    assert_eq!((state.apps.len(), state.is_braked_after_restore()), (2, true));
}

#[test]
fn reads_log_entry_about_settings_and_machines() {
    use platformd::domain::{FileContent, MachineReport};
    use platformd::state::{Sealed, SettingChange};
    let (clear, encrypted) =
        (Sealed::Clear(FileContent::new(b"pw")), Sealed::Encrypted { key: 7, bytes: FileContent::new(b"x") });
    let changes = [
        SettingChange::Set { text: "ci".to_owned(), secret: Some(clear.clone()) },
        SettingChange::Encrypt { expected: clear, secret: encrypted },
        SettingChange::Unset,
    ];
    let report = MachineReport {
        lacks_restic: false,
        ports: Default::default(),
        is_low_on_memory: false,
        image_volumes: Vec::new(),
        name: "m1".to_owned(),
        problems: [("log-sink".to_owned(), "refused".to_owned())].into(),
    };
    let changes = changes.map(|change| Command::ChangeSetting { key: "registry:ghcr.io".to_owned(), change });
    check(
        "entry-settings.bin",
        changes
            .into_iter()
            .chain([Command::RecordMachine { agent: agent(1), report: report.into() }])
            .collect(),
    );
}

#[test]
fn reads_log_entry_about_stored_images() {
    use platformd::domain::{Blob, Digest};
    let name = "cluster.invalid/shop/web:amd64-0123456789abcdef0123".to_owned();
    let [config, layer] = [1, 2].map(|byte| Blob { digest: Digest([byte; 32]), bytes: 1 << 33 });
    let remove = Command::RemoveImages { images: vec![(name.clone(), AT)] };
    check("entry-stored-images.bin", vec![Command::StoreImage { name, config, layers: vec![layer] }, remove]);
}

#[test]
fn reads_log_entry_about_backups_and_moves_of_volumes() {
    use platformd::domain::{self, BackupPolicy, CompletedBackup, FileContent, KeepRule, VolumeFailure};
    use platformd::state::{BackupChange, BackupSubject, MoveChange, Sealed, VolumeMove};
    let (volume, copy) = (InstanceId::new("db.instance-1"), InstanceId::new("db.instance-2"));
    let (subject, pause) = (BackupSubject::Volume(volume.clone()), Duration::from_secs(2));
    let (url, schedule, timezone) = ("/mnt".into(), "0 3 * * *".into(), "UTC".into());
    let policy = BackupPolicy {
        url,
        schedule,
        timezone,
        keep: KeepRule { daily: 1, weekly: 2, monthly: 3 },
        options: Default::default(),
    };
    let backup = domain::Backup {
        id: "4f1c09ab".into(),
        at: AT,
        volume: volume.clone(),
        bytes: 9,
        tags: Default::default(),
    };
    let end = |result| BackupChange::End { subject: subject.clone(), job: "j".into(), result };
    let backups = [
        BackupChange::Configure(Some((policy, Sealed::Clear(FileContent::new(b"{}"))))),
        BackupChange::Track { added: vec![subject.clone()], removed: vec![BackupSubject::Cluster] },
        BackupChange::Request(vec![subject.clone()]),
        BackupChange::Start { subject: subject.clone(), agent: agent(1), job: "j".into() },
        end(Ok(CompletedBackup {
            backup,
            pause,
            is_maintained: true,
            warning: Some("locked".into()),
            report: Box::default(),
        })),
        end(Err(VolumeFailure { message: "slow".into(), exceeded_pause: Some(pause) })),
    ];
    let moves = [
        MoveChange::Start(VolumeMove {
            volume: volume.clone(),
            from: agent(1),
            to: agent(2),
            bytes: 9,
            reserved: domain::Resources::default(),
            index: 3,
            epoch: 1,
            started_at: AT,
            copy: Some(copy.clone()),
            attempts: 1,
            result: Some(Err("full".into())),
        }),
        MoveChange::Copy { volume: volume.clone(), index: 3, copy: copy.clone() },
        MoveChange::Switch { volume: volume.clone(), copy: copy.clone() },
        MoveChange::Fail { volume, index: 3, reason: "full".into() },
        MoveChange::PurgeCopy { agent: agent(2), copy },
        MoveChange::Drain { agent: agent(1) },
    ];
    let backups = backups.into_iter().map(|change| Command::ChangeBackups(Box::new(change)));
    let moves = moves.into_iter().map(|change| Command::MoveVolume(Box::new(change)));
    check("entry-volume-jobs.bin", backups.chain(moves).collect());
}

#[test]
fn reads_log_entry_about_findings_of_backups() {
    use platformd::domain::{
        self, BackupFindings, BackupPolicy, BackupReport, BackupTags, CompletedBackup, FileContent, KeepRule,
        StoreOptions,
    };
    use platformd::state::{BackupChange, BackupSubject, Sealed};
    let (url, schedule, timezone) = ("/mnt".into(), "0 3 * * *".into(), "UTC".into());
    let options = StoreOptions { is_read_only: true, verify: Some(true), adoption: Some((1, AT)) };
    let policy =
        BackupPolicy { url, schedule, timezone, keep: KeepRule { daily: 1, weekly: 2, monthly: 3 }, options };
    let tags = BackupTags {
        cluster: Some("c-1".into()),
        is_unpaused: true,
        is_verified: true,
        shrunk_after: Some(AT),
    };
    let backup = domain::Backup { id: "4f1c09ab".into(), at: AT, volume: instance(1), bytes: 9, tags };
    let findings = BackupFindings {
        damage: Some("no pack".into()),
        damaged: vec!["5c0ffee1".into()],
        vanished: 2,
        shrunk_from: Some(backup.clone()),
    };
    let report = Box::new(BackupReport {
        copy_failure: Some("full".into()),
        verified_at: Some(AT),
        kept: vec![AT],
        findings,
        is_accepted: true,
    });
    let completed =
        CompletedBackup { backup, pause: Duration::ZERO, is_maintained: false, warning: None, report };
    let changes = [
        BackupChange::Configure(Some((policy, Sealed::Clear(FileContent::new(b"{}"))))),
        BackupChange::End { subject: BackupSubject::Cluster, job: "j".into(), result: Ok(completed) },
        BackupChange::Accept(vec![(BackupSubject::Cluster, "4f1c09ab".into())]),
    ];
    check("entry-backup-findings.bin", changes.map(|it| Command::ChangeBackups(Box::new(it))).into());
}

#[test]
fn reads_log_entry_about_recoveries() {
    use platformd::state::{Recovery, RecoveryChange, RecoveryPhase};
    let row = Recovery {
        owner: AppId::parse("/db").unwrap(),
        agent: agent(2),
        volume: instance(3),
        backup: Some(platformd::domain::Backup {
            id: "4f1c09ab".into(),
            at: AT,
            volume: instance(1),
            bytes: 9,
            tags: Default::default(),
        }),
        only: vec!["data".into()],
        replaced: Some(instance(2)),
        was_absent: true,
        lost: Some(instance(1)),
        epoch: 1,
        phase: RecoveryPhase::Downloading,
        phase_since: AT,
        directories: vec!["data".into()],
    };
    let changes = [
        RecoveryChange::Release(vec![row.owner.clone()]),
        RecoveryChange::Start(Box::new(row)),
        RecoveryChange::Stop(instance(3)),
        RecoveryChange::TakeOver(instance(3)),
        RecoveryChange::Switch(instance(3)),
        RecoveryChange::Fail { volume: instance(3), phase: RecoveryPhase::TakingOver, reason: "full".into() },
        RecoveryChange::RecordRestore(instance(3)),
        RecoveryChange::RecordLoss(vec![(agent(1), instance(1))]),
        RecoveryChange::ForgetLoss(vec![instance(1)]),
    ];
    check("entry-recoveries.bin", changes.map(Command::from).into());
}

#[test]
fn reads_log_entry_about_volumes_that_are_given_up() {
    let wait = platformd::state::RecoveryChange::AwaitLost(vec![instance(2)]);
    check(
        "entry-given-up.bin",
        vec![Command::DiscardVolumes { volumes: vec![(agent(1), instance(1))] }, wait.into()],
    );
}

#[test]
fn reads_log_entry_about_directories_and_removals() {
    let directories = [("db".to_owned(), Some("pg17".to_owned())), ("local-data".to_owned(), None)].into();
    let (deployment, project) = (DeploymentId::new("d1"), AppId::parse("/shop").unwrap());
    let removal = platformd::state::joins::JoinCommand::RecordRemoval { agent: agent(1), epoch: 1 };
    check(
        "entry-directories.bin",
        vec![
            Command::RecordDirectories { deployment, project, directories },
            Command::Join(Box::new(removal)),
        ],
    );
}

#[test]
fn reads_log_entry_about_releases() {
    use platformd::state::{DeploymentExtra, Release};
    let [project, web] = ["/shop", "/shop/web"].map(|id| AppId::parse(id).unwrap());
    let release = Release {
        deployment: Some(DeploymentId::new("d1")),
        at: AT,
        author: Some("ci".into()),
        commit: Some("9f2c1ab".into()),
        message: Some("new prices".into()),
        restores: Some(2),
        apps: [(web.clone(), SpecVersion(AT))].into(),
        changed: [web.clone()].into(),
        created: [web].into(),
        ..Release::default()
    };
    let extras = vec![
        DeploymentExtra::Release { project, release: Box::new(release) },
        DeploymentExtra::DeleteSecret { name: "/shop/compose/web/env.KEY".into() },
    ];
    check("entry-releases.bin", vec![Command::RecordExtras { deployment: DeploymentId::new("d1"), extras }]);
}
