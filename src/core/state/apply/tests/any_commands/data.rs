//! Random commands about volumes, their backups and moves, stored images and the brake.

use super::*;
use crate::domain::{BackupPolicy, Blob, Digest, FileContent, KeepRule, StoredVolume, Volume, VolumeContent};
use crate::planner::recoveries::{RecoveryStep, ended_losses, next_step};
use crate::planner::volume_backups::plan_backups;
use crate::planner::volume_moves::plan_move;
use crate::state::{
    BackupChange, BackupSubject, MoveChange, Recovery, RecoveryChange, ReleaseReason, Sealed, SettingChange,
    VolumeMove,
};

const OWNERS: [&str; 2] = ["/team/db", "/shop"];

fn project_database() -> AppBuilder {
    let mount = Volume { container_path: "/data".into(), project: Some("data".into()), ..Volume::default() };
    let app = an_app("/shop/db").instances(1).bridged("db:1", &[]).upgrade(0.0, 0.0).never_replace();
    app.with(|spec| spec.container.as_mut().unwrap().volumes.push(mount))
}

/// An app and a project have data. Few random sequences would get that far.
pub(super) fn cluster_with_data() -> ClusterState {
    let mut cluster = TestCluster::default();
    let initialize = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
    cluster.record(vec![initialize, Command::RaiseLevel { level: Level::LATEST }]);
    for agent in AGENTS {
        cluster.record(vec![an_agent(agent).cpus(1.0).ports(31_000, 31_010).register()]);
    }
    cluster.deploy_together(&[an_app("/team/db").instances(1).volume(5.0), project_database()]);
    cluster.settle();
    assert_eq!(cluster.state.persistent_volumes(None).len(), OWNERS.len());
    cluster.state
}

fn new_volume(a: u8, c: u8) -> Option<InstanceId> {
    Some(InstanceId::new_id(&app_id(pick(&OWNERS, a)?), uuid::Uuid::from_u128(1_000 + u128::from(c))))
}

/// What the state expects of the agent, and sometimes one volume more or less.
fn report(state: &ClusterState, agent: AgentId, b: u8, c: u8) -> Command {
    let known = state.persistent_volumes(None).into_iter().filter(|volume| volume.agent == agent);
    let mut ids: Vec<InstanceId> = known.map(|volume| volume.instance).collect();
    ids.extend(state.volume_moves.running().filter(|row| row.to == agent).filter_map(|row| row.copy.clone()));
    ids.extend(
        state.recoveries.running.values().filter(|row| row.agent == agent).map(|row| row.volume.clone()),
    );
    match b % 8 {
        0 => drop(ids.pop()),
        1 => ids.extend(new_volume(c, c)),
        _ => {}
    }
    let content = Some(VolumeContent { paths: vec!["data".to_owned()], bytes: 1 << 20 });
    let stored =
        |id| StoredVolume { content: content.clone(), has_task: b % 8 == 2, ..StoredVolume::new(id) };
    Command::RecordVolumes { agent, volumes: ids.into_iter().map(stored).collect() }
}

/// Mostly the next step of a running move.
fn move_step(state: &ClusterState, a: u8, b: u8, c: u8) -> Option<Command> {
    let running: Vec<&VolumeMove> = state.volume_moves.running().collect();
    let change = match pick(&running, a).filter(|_| !b.is_multiple_of(8)) {
        None => {
            let volume = pick(&state.persistent_volumes(None), a)?;
            MoveChange::Start(plan_move(state, &volume, &AgentId::new(pick(&AGENTS, c)?), false).ok()?)
        }
        Some(row) => {
            let (volume, index) = (row.volume.clone(), row.index);
            let user =
                state.instances_of_volume(&row.volume, &volume.parse_app()?).into_iter().find_map(|it| {
                    it.task
                        .as_ref()
                        .filter(|task| task.is_live())
                        .map(|task| (task.agent.clone(), task.id.clone()))
                });
            match (user, row.copy.clone()) {
                _ if b % 8 == 1 => MoveChange::Fail { volume, index, reason: String::new() },
                (Some((agent, task)), _) if b % 8 != 2 => {
                    let statuses = vec![(task, TaskStatus::new(TaskState::Killed, state.now, ""))];
                    return Some(Command::RecordStatuses { agent, statuses });
                }
                (_, Some(_)) if b % 8 == 3 => return Some(report(state, row.to.clone(), b, c)),
                (_, Some(copy)) if b % 8 != 4 => MoveChange::Switch { volume, copy },
                _ => {
                    let uuid = uuid::Uuid::from_u128(2_000 + u128::from(state.index));
                    MoveChange::Copy { copy: InstanceId::new_id(&volume.parse_app()?, uuid), volume, index }
                }
            }
        }
    };
    Some(Command::MoveVolume(Box::new(change)))
}

/// Mostly the next step of a running recovery.
fn recovery_step(state: &ClusterState, agent: AgentId, b: u8, c: u8) -> Option<Command> {
    let present = pick(&state.persistent_volumes(None), c)?;
    let change = match (state.recoveries.running.values().next(), b % 16) {
        (_, 0) => RecoveryChange::RecordLoss(vec![(present.agent, present.instance)]),
        (_, 1) => RecoveryChange::RecordRestore(present.instance),
        (_, 2 | 3) => ended_losses(state)?,
        (None, _) => {
            let volume =
                InstanceId::new_id(&present.app, uuid::Uuid::from_u128(9_000 + u128::from(state.index)));
            let backup = crate::domain::Backup {
                id: "b".into(),
                at: state.now,
                volume: volume.clone(),
                bytes: 1,
                tags: Default::default(),
            };
            let row = Recovery::new(state, present.app, agent, volume, Some(present.instance));
            RecoveryChange::Start(Box::new(Recovery { backup: Some(backup), ..row }))
        }
        (Some(row), 4) => RecoveryChange::TakeOver(row.volume.clone()),
        (Some(row), _) => match next_step(state, row, state.now) {
            RecoveryStep::Record(change) => change,
            RecoveryStep::Download => return Some(report(state, row.agent.clone(), b, c)),
            _ => RecoveryChange::Switch(row.volume.clone()),
        },
    };
    Some(change.into())
}

fn backup_step(state: &ClusterState, a: u8, b: u8) -> Option<Command> {
    let subjects: Vec<BackupSubject> =
        state.volume_backups.records.iter().map(|(it, _)| it.clone()).collect();
    let change = match b % 8 {
        _ if state.volume_backups.is_off() => {
            let (url, schedule, timezone) = ("/mnt".into(), "* * * * *".into(), "UTC".into());
            let policy = BackupPolicy {
                url,
                schedule,
                timezone,
                keep: KeepRule::default(),
                options: Default::default(),
            };
            BackupChange::Configure(Some((policy, Sealed::Clear(FileContent::new(b"")))))
        }
        0 => BackupChange::Configure(None),
        1 => BackupChange::Request(subjects),
        5 => BackupChange::Accept(subjects.into_iter().map(|it| (it, "b".to_owned())).collect()),
        2..=4 => pick(&plan_backups(state, state.now, &mut || format!("job{}", state.index)), a)?,
        _ => {
            let subject = pick(&subjects, a)?;
            let (_, job) = state.volume_backups.records.get(&subject)?.running.clone()?;
            let volume = crate::domain::InstanceId::new("v");
            let backup = crate::domain::Backup {
                id: "b".into(),
                at: state.now,
                volume,
                bytes: 1,
                tags: Default::default(),
            };
            let (pause, report) = Default::default();
            let done =
                crate::domain::CompletedBackup { backup, pause, is_maintained: false, warning: None, report };
            let result = if b % 8 == 6 { Ok(done) } else { Err("test".to_owned().into()) };
            BackupChange::End { subject, job, result }
        }
    };
    Some(Command::ChangeBackups(Box::new(change)))
}

/// Half of the commands are those of [`super::command`].
pub(super) fn command(state: &ClusterState, (kind, a, b, c): RandomBytes) -> Option<Command> {
    if kind >= 128 {
        return Some(match super::command(state, (kind, a, b, c))? {
            // `service` first lets the state forget the volumes, in the same entry.
            Command::RemoveAgent { agent } if state.volumes_on(&agent).next().is_some() => {
                Command::RecordVolumes { agent, volumes: Vec::new() }
            }
            other => other,
        });
    }
    let agent = AgentId::new(pick(&AGENTS, a)?);
    let volume = || pick(&state.persistent_volumes(None), a).map(|volume| (volume.agent, volume.instance));
    let instances: Vec<InstanceId> = state.instances.iter().map(|(id, _)| id.clone()).collect();
    let replace = pick(&instances, b).filter(|_| c % 2 == 0);
    let tasks = || state.instances.values().filter_map(|row| Some(row.task.as_ref()?.id.clone())).collect();
    let (app, name) = (app_id(pick(&APPS, a)?), format!("image:{}", b % 4));
    Some(match kind % 32 {
        0..=9 => move_step(state, a, b, c)?,
        10 | 11 => recovery_step(state, agent, b, c)?,
        12 | 13 => report(state, agent, b, c),
        14..=16 => backup_step(state, a, b)?,
        17 if b % 2 == 0 => Command::MoveVolume(Box::new(MoveChange::Drain { agent })),
        17 => volume()
            .map(|(agent, copy)| Command::MoveVolume(Box::new(MoveChange::PurgeCopy { agent, copy })))?,
        18 if c % 2 == 0 => Command::DiscardVolumes { volumes: vec![volume()?] },
        18 => Command::PurgeVolumes { volumes: vec![volume()?], stop_tasks: b % 4 == 0 },
        19 => {
            let (agent, volume) = volume()?;
            Command::RenameVolume { agent, volume, to: new_volume(b, c)? }
        }
        20 => volume().map(|(agent, volume)| Command::AttachVolume { agent, volume, replace })?,
        21 => volume().map(|(agent, volume)| Command::AdoptVolume { agent, volume, replace })?,
        22 => {
            let project = app_id("/shop");
            let volume = pick(&state.persistent_volumes(Some(&project)), b).filter(|_| c % 4 != 0);
            Command::SetProjectVolume { project, volume: volume.map(|it| (it.agent, it.instance)) }
        }
        23 if b % 4 == 0 => Command::RecordDirectories {
            deployment: state.deployments.values().next()?.id.clone(),
            project: app_id("/shop"),
            directories: [("data".to_owned(), Some(name))].into(),
        },
        23 if b % 4 == 1 => {
            let deployment = state.deployments.values().next()?.id.clone();
            let apps = state.apps.values().map(|row| (row.id.clone(), row.version)).collect();
            let release =
                crate::state::Release { deployment: Some(deployment.clone()), apps, ..Default::default() };
            let extra = crate::state::DeploymentExtra::Release {
                project: app_id("/shop"),
                release: Box::new(release),
            };
            Command::RecordExtras { deployment, extras: vec![extra] }
        }
        23 => {
            project_database().cmd(&format!("{}", c % 3)).put(state, deployment(&format!("d{}", state.index)))
        }
        24 if c % 2 == 0 => {
            let blob = |at: u8| Blob { digest: Digest([at % 4; 32]), bytes: 1 };
            Command::StoreImage { name, config: blob(a), layers: vec![blob(b), blob(c)] }
        }
        24 => Command::RemoveImages { images: vec![(name, state.now)] },
        25 if c % 2 == 0 => Command::ChangeSetting { key: name, change: SettingChange::Unset },
        25 => Command::ChangeSetting {
            key: name,
            change: SettingChange::Set { text: c.to_string(), secret: None },
        },
        26 if c % 2 == 0 => Command::EngageBrake { agents: vec![agent], until: state.now.plus(SECOND) },
        26 => Command::RecordLostLog { epoch: state.epoch + u64::from(b % 2), state_at: state.now },
        27 => Command::ReleaseBrake { since: state.brake()?.since, reason: ReleaseReason::User },
        28 if c % 2 == 0 => Command::RecordMachine { agent, report: Arc::default() },
        28 => Command::RecordUnknownTasks { agent, tasks: vec![TaskId::of(&new_volume(b, c)?, 1)] },
        29 if c % 2 == 0 => Command::ReplaceUnhealthy { tasks: tasks() },
        29 => Command::ResetDelay { app },
        30 if c % 3 == 0 => {
            let (app, task) =
                state.task(tasks().first()?).map(|(row, task)| (row.app.clone(), task.clone()))?;
            let config = state.current(&app)?.last_config_change;
            let outcome = if b % 2 == 0 { Ok(Default::default()) } else { Err(name) };
            let result = Box::new(crate::domain::image::PullResult { task: task.id, config, outcome });
            Command::RecordPull { agent: task.agent, result }
        }
        30 if c % 2 == 0 => Command::ExtendDeadline { app },
        30 => Command::RecordUnsuccessful { versions: vec![(app.clone(), state.apps.get(&app)?.version)] },
        _ => {
            let deployment = state.app_deployments(&app).next()?.id.clone();
            Command::RecordBaseline { app, deployment, rate: Default::default() }
        }
    })
}
