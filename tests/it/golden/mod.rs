//! Checks that data written by older versions can still be read.
//!
//! Files in `golden/log/` never change after a release. A new format gets new files. To write files that do
//! not exist yet:
//! `PLATFORMD_WRITE_GOLDEN=1 cargo test --test it golden`.

mod first_release;

mod autoscaling;
mod frameworks;
mod images;
mod jobs;
mod typed_rows;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use platformd::domain::{
    Action, ActionKind, Affinity, AgentConditions, AgentId, AgentInfo, AppId, AppVersion,
    AttributePreference, Attributes, ClusterId, ConcurrencyPolicy, DeploymentId, Goal, Incarnation,
    InstanceId, JobDefinition, JobId, Plan, PortRanges, Preferences, Reserved, Resources, RestartPolicy,
    RunCause, RunId, RunSpec, Scalar, Schedule, SpecVersion, Spread, Step, Strategy, Target, TaskId,
    TaskState, TaskStatus, Timestamp, ValueMatch,
};
use platformd::env::ManualClock;
use platformd::raft::{self, RaftHandle, RaftSettings};
use platformd::state::{
    AppChange, Command, GroupChanges, JobContent, KvOperation, KvWrite, LogEntry, Placement, PutJob,
    RequestKey, Session, StartDeployment, StartRun, codec,
};
use platformd::store::StateStore;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// Cluster address of the master whose data directory is the golden one.
const ADDRESS: &str = "127.0.0.1:5050";

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden/log").join(name)
}

fn may_write() -> bool {
    std::env::var_os("PLATFORMD_WRITE_GOLDEN").is_some()
}

/// Reads a golden file. Writes `encoded` to it first if it does not exist and `PLATFORMD_WRITE_GOLDEN` is set.
pub fn read_or_write(name: &str, encoded: &[u8]) -> Vec<u8> {
    let path = golden(name);
    if may_write() && !path.exists() {
        fs::write(&path, encoded).unwrap();
    }
    fs::read(&path).unwrap()
}

fn an_agent(id: &str) -> AgentInfo {
    AgentInfo {
        id: AgentId::new(id),
        hostname: format!("{id}.example"),
        http: "10.0.0.1:5051".into(),
        ip_address: None,
        totals: Resources {
            cpus: Scalar::from_thousandths(4000),
            mem: Scalar::from_thousandths(8_192_000),
            ..Resources::default()
        },
        reserved: Default::default(),
        attributes: Attributes::default(),
        incarnation: Incarnation {
            boot_id: "boot".into(),
            started: Timestamp::from_millis(5),
            run: 2,
            data_dir_id: String::new(),
        },
        has_docker: true,
        has_proxy: false,
        version: "0.1.0".into(),
        level: platformd::domain::Level::INITIAL,
        refuses_processes: false,
        firewall_problem: None,
        projects: Default::default(),
        architecture: None,
    }
}

/// An entry with every command of version 1. Later commands are in files of their own.
fn version_1_commands() -> LogEntry {
    let app = AppId::parse("/team/web").unwrap();
    let instance = InstanceId::new("team_web.instance-00000000-0000-4000-8000-000000000001");
    let task = TaskId::of(&instance, 1);
    let agent = AgentId::new("agent-1");
    let deployment = DeploymentId::new("d1");
    let version = SpecVersion(Timestamp::from_millis(1_767_225_600_000));
    let spec = RunSpec {
        cmd: Some("sleep 1000".into()),
        cpus: Scalar::from_thousandths(100),
        mem: Scalar::from_thousandths(32_000),
        ..RunSpec::default()
    };
    let content = AppVersion {
        app: app.clone(),
        spec,
        last_scaling: version,
        last_config_change: version,
        keys_index: 0,
    };
    let action = Action { app: app.clone(), kind: ActionKind::Start, tasks_to_kill: vec![instance.clone()] };
    let start = StartDeployment {
        id: deployment.clone(),
        version,
        plan: Plan { steps: vec![Step { actions: vec![action] }] },
        changes: vec![AppChange {
            app: app.clone(),
            expected: None,
            content: Some(Box::new(content)),
            same_as: None,
            images: None,
            order: None,
        }],
        groups: GroupChanges::new(),
        assigned_ports: vec![10_000],
        force: true,
        secrets: Vec::new(),
        request: Some(RequestKey { key: "key".into(), digest: "digest".into() }),
        is_rollback: false,
        failed: None,
        origin: None,
    };
    let placement = Placement {
        instance: instance.clone(),
        attempt: 1,
        agent: agent.clone(),
        ports: vec![31_000],
        resources: Resources::default(),
        reserved_part: Default::default(),
    };
    let status = TaskStatus::new(TaskState::Running, Timestamp::from_millis(7), "started");
    let instances = || vec![instance.clone()];
    let commands = vec![
        Command::InitializeCluster { cluster: ClusterId::new("c1"), epoch: 1 },
        Command::RegisterAgent {
            info: Box::new(an_agent("agent-1")),
            held_ports: PortRanges::default(),
            identity_token: None,
        },
        Command::SetHeldPorts { agent: agent.clone(), ports: PortRanges::default() },
        Command::MarkAgentUnreachable { agent: agent.clone(), run: 2, since: Timestamp::from_millis(6) },
        Command::StartDeployment(Box::new(start)),
        Command::FinishStep { deployment: deployment.clone(), step: 0 },
        Command::CancelDeployment { deployment },
        Command::CreateInstances { app: app.clone(), version, ids: instances() },
        Command::SetGoal { instances: instances(), goal: Goal::Decommissioned, reason: "scaled down".into() },
        Command::StopTasks { tasks: vec![task.clone()], reason: "asked to".into() },
        Command::LaunchTasks { placements: vec![placement], seen_at: 41 },
        Command::RecordStatuses { agent, statuses: vec![(task, status)] },
        Command::MarkInactive { instances: instances() },
        Command::Expunge { instances: instances() },
        Command::RestoreInstances { instances: instances() },
        Command::ResetDelay { app },
        Command::CollectGarbage { requests_before: Timestamp::from_millis(8) },
    ];
    LogEntry { at: Timestamp::from_millis(1_767_225_600_001), commands }
}

#[test]
fn reads_version_1_log_entry() {
    let entry = version_1_commands();
    let bytes = read_or_write("entry-1.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

/// Commands that were added after version 1.
fn later_commands() -> LogEntry {
    let instance = InstanceId::new("team_web.instance-00000000-0000-4000-8000-000000000001");
    let commands = vec![
        Command::RelocateInstances { instances: vec![(instance.clone(), "drained".into())] },
        Command::CancelRelocation { instances: vec![instance] },
    ];
    LogEntry { at: Timestamp::from_millis(1_767_225_600_002), commands }
}

#[test]
fn reads_log_entry_with_relocations() {
    let entry = later_commands();
    let bytes = read_or_write("entry-moves.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_planned_stops() {
    let app = AppId::parse("/team/web").unwrap();
    let instance = InstanceId::new("team_web.instance-00000000-0000-4000-8000-000000000001");
    let version = SpecVersion(Timestamp::from_millis(1_767_225_600_000));
    let decommission = |version, keep_serving| Command::Decommission {
        app: app.clone(),
        version,
        instances: vec![instance.clone()],
        keep_serving,
        reason: "scaled down".into(),
    };
    let proxy = AgentInfo { has_proxy: true, ..an_agent("agent-1") };
    let commands = vec![
        Command::RegisterAgent {
            info: Box::new(proxy),
            held_ports: PortRanges::default(),
            identity_token: None,
        },
        decommission(Some(version), Some(2)),
        decommission(None, None),
        Command::StopDrained { tasks: vec![(TaskId::of(&instance, 1), 41)] },
        Command::ReturnToService { instances: vec![instance.clone()] },
    ];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_006), commands };
    let bytes = read_or_write("entry-planned-stops.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_paused_upgrade() {
    let [lost, replacement] = ["1", "2"].map(|id| InstanceId::new(format!("team_web.instance-{id}")));
    let deployment = DeploymentId::new("d1");
    let commands = vec![
        Command::PauseUpgrade { deployment: deployment.clone() },
        Command::ReplaceLost { instances: vec![(lost, replacement)] },
        Command::ResumeUpgrade { deployment },
    ];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_007), commands };
    let bytes = read_or_write("entry-paused.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_drains() {
    let agent = AgentId::new("agent-1");
    let deadline = Some(Timestamp::from_millis(1_767_225_600_009));
    let commands = vec![
        Command::DrainAgent { agent: agent.clone(), deadline },
        Command::DrainAgent { agent: agent.clone(), deadline: None },
        Command::ActivateAgent { agent },
    ];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_005), commands };
    let bytes = read_or_write("entry-drain.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_removed_agent() {
    let commands = vec![Command::RemoveAgent { agent: AgentId::new("agent-1") }];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_010), commands };
    let bytes = read_or_write("entry-removed-agent.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_keys_and_sessions() {
    let write = |key: &str| KvWrite { key: key.into(), value: vec![0, 255], flags: u64::MAX };
    let (key, session) = (|| "a/b".to_owned(), || "s1".to_owned());
    let operations = vec![
        KvOperation::Set(write("a/b")),
        KvOperation::SetIfUnchanged(write("a/b"), 7),
        KvOperation::Lock(write("a/b"), session()),
        KvOperation::Unlock(write("a/b"), session()),
        KvOperation::Delete(key()),
        KvOperation::DeleteIfUnchanged(key(), 7),
        KvOperation::DeletePrefix(key()),
        KvOperation::Get(key()),
        KvOperation::GetPrefix(key()),
        KvOperation::CheckIndex(key(), 7),
        KvOperation::CheckSession(key(), session()),
        KvOperation::CheckMissing(key()),
    ];
    let commands = vec![
        Command::ChangeKeys { operations },
        Command::CreateSession(Box::new(Session {
            ttl: Some(Duration::from_secs(10)),
            ..Session::new("s1")
        })),
        Command::EndSessions { sessions: vec![session()] },
    ];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_007), commands };
    let bytes = read_or_write("entry-keys.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_agent_conditions() {
    let conditions = AgentConditions {
        disk_pressure: Some("disk pressure".into()),
        runtime_unavailable: Some("docker does not answer".into()),
    };
    let commands = vec![Command::SetAgentConditions { agent: AgentId::new("agent-1"), conditions }];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_003), commands };
    let bytes = read_or_write("entry-agent-conditions.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_jobs() {
    let (job, run) = (JobId::parse("team.backup").unwrap(), RunId::new("20260101000000Abc12"));
    let owner = AppId::of_run(&job, &run);
    let instance = InstanceId::new("team_backup_20260101000000Abc12.instance-1");
    let due = Timestamp::from_millis(1_767_225_600_000);
    let schedule = Schedule {
        id: "nightly".into(),
        cron: "0 0 * * *".into(),
        timezone: "Europe/Vienna".into(),
        starting_deadline: Duration::from_secs(900),
        concurrency: ConcurrencyPolicy::Forbid,
        enabled: true,
    };
    let definition = JobDefinition {
        document: "{}".into(),
        spec: RunSpec::default(),
        restart: RestartPolicy::OnFailure { deadline: Some(Duration::from_secs(60)) },
        dependencies: vec![JobId::parse("other").unwrap()],
    };
    let content = JobContent { definition: Arc::new(definition), schedules: vec![Arc::new(schedule)] };
    let cause = RunCause::Schedule { schedule: "nightly".into(), due };
    let start = StartRun {
        job: job.clone(),
        run,
        instance: instance.clone(),
        cause,
        request: None,
        pinned: vec![],
        like: None,
    };
    let commands = vec![
        Command::PutJob(Box::new(PutJob { job: job.clone(), expected: Some(7), content: Some(content) })),
        Command::PutJob(Box::new(PutJob { job, expected: None, content: None })),
        Command::StartRun(Box::new(start)),
        Command::StopRun { run: owner, reason: "late".into(), unless_started: true },
        Command::ReplaceLostRunTask { instance: instance.clone(), replacement: instance },
    ];
    let entry = LogEntry { at: due, commands };
    let bytes = read_or_write("entry-jobs.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_number_of_agents_and_repeatable_run() {
    let version = SpecVersion(Timestamp::from_millis(1_767_225_600_000));
    let request = Some(RequestKey { key: "key".into(), digest: "digest".into() });
    let (job, run) = (JobId::parse("backup").unwrap(), RunId::new("20260101000000Abc12"));
    let instance = InstanceId::new("backup_20260101000000Abc12.instance-1");
    let commands = vec![
        Command::SetInstances { app: AppId::parse("/logs").unwrap(), version, instances: 3 },
        Command::StartRun(Box::new(StartRun {
            job,
            run,
            instance,
            cause: RunCause::Request,
            request,
            pinned: vec![],
            like: None,
        })),
    ];
    let entry = LogEntry { at: version.0, commands };
    let bytes = read_or_write("entry-every-agent.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_ready_task() {
    let mut status = TaskStatus::new(TaskState::Running, Timestamp::from_millis(7), "");
    status.ready = true;
    let statuses = vec![(TaskId::new("team_web.instance-1._app.1"), status)];
    let commands = vec![Command::RecordStatuses { agent: AgentId::new("agent-1"), statuses }];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_006), commands };
    let bytes = read_or_write("entry-ready.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

/// An entry with the additions of version 2: reservations, roles and preferences.
fn roles_and_preferences() -> LogEntry {
    let mut entry = version_1_commands();
    let cpus = |amount| Resources { cpus: Scalar::from_thousandths(amount), ..Resources::default() };
    let by_role = |amount| Reserved::from([("db".to_owned(), cpus(amount))]);
    for command in &mut entry.commands {
        match command {
            Command::RegisterAgent { info, .. } => info.reserved = by_role(2_000),
            Command::LaunchTasks { placements, .. } => {
                for placement in placements {
                    placement.resources = cpus(600);
                    placement.reserved_part = by_role(500);
                }
            }
            Command::StartDeployment(start) => {
                let content = start.changes.iter_mut().find_map(|change| change.content.as_mut()).unwrap();
                content.spec.role = "db".into();
                content.spec.accepted_resource_roles = vec!["db".into(), "*".into()];
                let preference = |value_match, weight| AttributePreference {
                    attribute: "disk".into(),
                    value_match,
                    weight,
                };
                content.spec.placement = Some(Preferences {
                    every_agent: false,
                    strategy: Some(Strategy::Binpack),
                    preferences: vec![
                        preference(ValueMatch::Value("ssd".into()), 50),
                        preference(ValueMatch::Pattern("old.*".into()), -100),
                    ],
                    spread: vec![Spread {
                        attribute: "zone".into(),
                        weight: 30,
                        targets: vec![Target { value: "a".into(), percent: 60 }],
                    }],
                    affinity: vec![Affinity {
                        app: AppId::parse("/cache").unwrap(),
                        attribute: "hostname".into(),
                        weight: -20,
                    }],
                });
            }
            _ => {}
        }
    }
    entry
}

#[test]
fn reads_version_2_log_entry() {
    let entry = roles_and_preferences();
    let bytes = read_or_write("entry-2.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

/// Entries without roles and preferences must not have fields that older versions cannot read.
#[test]
fn omits_empty_role_and_preference_fields() {
    let contains = |entry: &LogEntry, name: &str| {
        let bytes = codec::encode(entry);
        // The length precedes each name, so `placement` does not match in `placements`.
        let text = [&[0xa0 | u8::try_from(name.len()).unwrap()], name.as_bytes()].concat();
        bytes.windows(text.len()).any(|found| found == text)
    };
    for name in ["reserved", "reserved_part", "placement"] {
        assert!(contains(&roles_and_preferences(), name), "{name}");
        assert!(!contains(&version_1_commands(), name), "{name}");
    }
}

/// Starts a single master with the data directory `dir` and waits until it is the leader.
async fn start(dir: &Path) -> RaftHandle {
    let mut settings = RaftSettings::new(dir.to_owned(), vec![ADDRESS.into()], ADDRESS.into(), "http".into());
    settings.segment_bytes = 4096;
    let raft = raft::start(settings, Arc::new(ManualClock::at(1_767_225_600_000))).await.unwrap();
    let until = Instant::now() + Duration::from_secs(20);
    while !raft.store().leadership().borrow().is_leader {
        assert!(Instant::now() < until, "no leader");
        sleep(Duration::from_millis(5)).await;
    }
    raft
}

async fn register(raft: &RaftHandle, name: &str) {
    let info = Box::new(an_agent(name));
    let command = Command::RegisterAgent { info, held_ports: PortRanges::default(), identity_token: None };
    raft.store().propose(vec![command], None).await.unwrap();
}

/// Writes a data directory with a snapshot and a purged log in several segments.
async fn write_data_directory(target: &Path) {
    let raft = start(target).await;
    for n in 0..10 {
        register(&raft, &format!("before-{n}")).await;
    }
    raft.trigger_snapshot().await;
    let until = Instant::now() + Duration::from_secs(20);
    while raft.stats().snapshots == 0 {
        assert!(Instant::now() < until, "no snapshot");
        sleep(Duration::from_millis(5)).await;
    }
    for n in 0..10 {
        register(&raft, &format!("after-{n}")).await;
    }
    raft.shutdown().await;
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy(&item.path(), &target);
        } else {
            fs::copy(item.path(), target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_from_version_1_data_directory() {
    let golden_dir = golden("data-1");
    if may_write() && !golden_dir.exists() {
        let fresh = TempDir::new().unwrap();
        write_data_directory(fresh.path()).await;
        fs::remove_file(fresh.path().join("lock")).unwrap();
        let _ = fs::remove_file(fresh.path().join("log/next.wal.tmp"));
        copy(fresh.path(), &golden_dir);
    }
    let dir = TempDir::new().unwrap();
    copy(&golden_dir, dir.path());
    let raft = start(dir.path()).await;
    let state = raft.store().consistent_snapshot().await.unwrap();
    for n in 0..10 {
        for name in [format!("before-{n}"), format!("after-{n}")] {
            let row = state.agents.get(&AgentId::new(name.as_str()));
            assert_eq!(row.map(|row| &*row.info), Some(&an_agent(&name)), "{name}");
        }
    }
    register(&raft, "new").await;
    assert_eq!(raft.store().snapshot().agents.len(), 21);
    raft.shutdown().await;
}
