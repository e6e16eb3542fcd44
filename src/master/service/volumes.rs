//! Finds, purges and restores persistent volumes.

use std::time::Duration;

use tokio::time::timeout;

use super::{Caller, ClusterService, ServiceError, find_agent};
use platformd_base::env::random_uuid;
use platformd_core::api_types::volumes::{PURGED_VOLUMES_MAX, is_volume_name};
use platformd_core::domain::{
    AccessRole, AgentId, AppId, InstanceId, Level, Object, Permission, VolumeStatus,
};
use platformd_core::scheduler::choose_restore_agent;
use platformd_core::state::{
    Absence, AgentRow, ClusterState, Command, InstanceRow, PersistentVolume, Recovery, RecoveryChange,
    RecoveryPhase,
};

/// Longest wait for an agent to report a volume under its new id.
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);

/// Longest wait for a project to get a volume that its agent has.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(20);

/// What happens if the app already has a volume for each of its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RestoreMode {
    /// The request is refused.
    #[default]
    IfMissing,
    /// The volume waits for a scale-up.
    Add,
    /// The volume with this name counts as deleted, and its instance stops.
    Replace(String),
    /// A project, which need not exist, gets the directories of the volume, and keeps its others.
    Directories,
}

/// Finds a volume by its id or the end of it. `@HOST` may follow.
///
/// # Errors
/// `NotFound`, or `Conflict` if several volumes match.
pub fn find_volume(state: &ClusterState, name: &str) -> Result<PersistentVolume, ServiceError> {
    find_among(state, &state.persistent_volumes(None), name).cloned()
}

fn find_among<'a>(
    state: &ClusterState,
    volumes: &'a [PersistentVolume],
    name: &str,
) -> Result<&'a PersistentVolume, ServiceError> {
    let is_named =
        |it: &&PersistentVolume| is_volume_name(name, &it.instance, &it.agent, hostname(state, &it.agent));
    let mut found = volumes.iter().filter(is_named);
    match (found.next(), found.next()) {
        (Some(volume), None) => Ok(volume),
        (Some(a), Some(b)) => Err(ServiceError::Conflict(format!(
            "'{name}' matches several volumes; name one, such as {}@{} or {}@{}",
            a.instance, a.agent, b.instance, b.agent
        ))),
        (None, _) => Err(ServiceError::NotFound(format!(
            "Volume '{name}' does not exist; 'platformd volumes list' shows the ids"
        ))),
    }
}

fn hostname<'a>(state: &'a ClusterState, agent: &AgentId) -> &'a str {
    state.agents.get(agent).map_or("", |row| &row.info.hostname)
}

pub(super) fn check_can_change(state: &ClusterState) -> Result<(), ServiceError> {
    if state.is_braked_after_restore() {
        let text = "Volumes do not change while the brake of a restored cluster is on; run 'platformd brake release' first";
        return Err(ServiceError::Conflict(text.to_owned()));
    }
    Ok(())
}

/// # Errors
/// `Conflict` if the agent of a volume was removed.
pub fn volume_agent<'a>(state: &'a ClusterState, agent: &AgentId) -> Result<&'a AgentRow, ServiceError> {
    let removed = || {
        ServiceError::Conflict(format!("Agent {agent} was removed; 'platformd agents list' shows the others"))
    };
    state.agents.get(agent).map(|row| &**row).ok_or_else(removed)
}

/// Checks that `app` can get a volume on `agent`. Returns the instance that the new one replaces.
///
/// # Errors
/// If the app does not exist or has no persistent volumes, the agent cannot start it, or `mode` does not fit.
pub fn check_restore(
    state: &ClusterState,
    agent: &AgentId,
    app: &AppId,
    mode: &RestoreMode,
) -> Result<Option<InstanceId>, ServiceError> {
    check_can_change(state)?;
    if state.recoveries.running.contains(app) {
        return Err(ServiceError::Conflict(format!(
            "A recovery of '{app}' is running; wait for it, or end it with 'platformd volumes recover {app} --cancel'"
        )));
    }
    let is_future_project = match mode {
        RestoreMode::Directories => true,
        RestoreMode::Replace(_) => state.project_volumes.contains(app),
        RestoreMode::IfMissing | RestoreMode::Add => false,
    };
    if state.apps_needing_volume(app).next().is_some() || (is_future_project && !state.apps.contains(app)) {
        check_agent(state, agent)?;
        return check_project_restore(state, agent, app, mode).map(|()| None);
    }
    let Some(spec) = state.current(app).map(|current| &current.spec) else {
        return Err(ServiceError::NotFound(format!(
            "App '{app}' does not exist; deploy it first, best with \"instances\": 0. A project that does not exist yet gets \
             data from 'platformd volumes recover', or 'import' with --directory"
        )));
    };
    if !spec.is_resident() {
        return Err(ServiceError::Conflict(format!(
            "App '{app}' has no persistent volume in its definition"
        )));
    }
    check_agent(state, agent)?;
    let holders: Vec<&InstanceRow> = state.app_instances(app).filter(|row| row.has_volumes).collect();
    let is_complete = holders.len() >= usize::try_from(spec.instances).unwrap_or(usize::MAX);
    match (mode, holders.first().filter(|_| is_complete)) {
        (RestoreMode::Add, _) => Ok(None),
        (RestoreMode::Directories, _) => Err(ServiceError::Conflict(format!(
            "'{app}' is an app, and only a project takes single directories; leave out --directory"
        ))),
        (RestoreMode::Replace(name), _) => {
            let replaced = find_volume(state, name)?;
            if replaced.app != *app || !matches!(replaced.status, VolumeStatus::InUse | VolumeStatus::Stopped)
            {
                return Err(ServiceError::Conflict(format!(
                    "Volume '{name}' does not belong to app '{app}'"
                )));
            }
            Ok(Some(replaced.instance))
        }
        (RestoreMode::IfMissing, Some(holder)) => Err(ServiceError::Conflict(format!(
            "App '{app}' already has a volume for each instance. Pass --replace {} to use this volume instead of \
             that one, which then counts as deleted, or --add to keep it for a scale-up",
            holder.id.short()
        ))),
        (RestoreMode::IfMissing, None) => {
            let mut without_data =
                state.app_instances(app).filter(|row| row.is_counted() && !row.has_volumes);
            Ok(without_data.next().map(|row| row.id.clone()))
        }
    }
}

/// The agent for a new volume of `app`: the one with this name, or that of the volume that it replaces, or one that suits.
///
/// # Errors
/// If there is no such agent or volume.
pub fn restore_agent(
    state: &ClusterState,
    name: Option<&str>,
    app: &AppId,
    mode: &RestoreMode,
) -> Result<AgentId, ServiceError> {
    if let Some(name) = name {
        return find_agent(state, name);
    }
    let present = match mode {
        RestoreMode::Replace(replaced) => Some(find_volume(state, replaced)?.agent),
        _ => state.project_volumes.get(app).map(|row| row.agent.clone()),
    };
    let usable = present.filter(|agent| check_agent(state, agent).is_ok());
    let unsuited = || ServiceError::Conflict(format!("No agent suits {app} now; choose one with --agent"));
    usable.or_else(|| choose_restore_agent(state, app).cloned()).ok_or_else(unsuited)
}

pub(super) fn check_agent(state: &ClusterState, agent: &AgentId) -> Result<(), ServiceError> {
    if !volume_agent(state, agent)?.can_run_tasks() || state.drains.contains(agent) {
        return Err(ServiceError::Conflict(format!(
            "Agent {} takes no new tasks; 'platformd agents list' shows why",
            hostname(state, agent)
        )));
    }
    Ok(())
}

/// A project has one volume, which can be replaced while no task uses it.
fn check_project_restore(
    state: &ClusterState,
    agent: &AgentId,
    project: &AppId,
    mode: &RestoreMode,
) -> Result<(), ServiceError> {
    let Some(present) = state.project_volumes.get(project) else { return Ok(()) };
    let absence = state.absence(&present.agent, &present.volume);
    // Tasks on a lost machine never confirm their stop.
    let gives_up_tasks = absence == Some(Absence::AgentUnreachable);
    if state.has_volume_users(project) && !gives_up_tasks {
        return Err(ServiceError::Conflict(format!(
            "The volume of project '{project}' is in use; stop it first with 'platformd stop {project}'"
        )));
    }
    match mode {
        RestoreMode::Directories if absence.is_none() && present.agent == *agent => Ok(()),
        RestoreMode::Directories if absence.is_none() => Err(ServiceError::Conflict(format!(
            "The volume of project '{project}' is on {}; use that agent",
            hostname(state, &present.agent)
        ))),
        RestoreMode::Replace(name) if find_volume(state, name)?.instance == present.volume => Ok(()),
        _ => Err(ServiceError::Conflict(format!(
            "Project '{project}' already has a volume. Pass --replace {} to use this volume instead of that one, which \
             then counts as deleted",
            present.volume.short()
        ))),
    }
}

/// An app that finds none of its directories in the volume would start without the data.
fn check_paths(state: &ClusterState, volume: &PersistentVolume, app: &AppId) -> Result<(), ServiceError> {
    let directories: Vec<&str> = state
        .apps_needing_volume(app)
        .flat_map(|it| it.spec.project_volumes())
        .map(|(name, _)| name)
        .collect();
    if let Some((content, first)) = volume.content.as_ref().zip(directories.first())
        && !content.paths.iter().any(|path| directories.contains(&path.as_str()))
    {
        return Err(ServiceError::Conflict(format!(
            "The volume has the directories {:?}, but project '{app}' mounts others, such as '{first}'; rename them",
            content.paths
        )));
    }
    let Some((content, current)) = volume.content.as_ref().zip(state.current(app)) else { return Ok(()) };
    if current.spec.persistent_volumes().any(|defined| content.paths.contains(&defined.container_path)) {
        return Ok(());
    }
    Err(ServiceError::Conflict(format!(
        "The volume has the directories {:?}; give app '{app}' a persistent volume with such a containerPath",
        content.paths
    )))
}

/// Refuses to replace a directory of the project without `--replace`.
fn check_new_directories(
    state: &ClusterState,
    volume: &PersistentVolume,
    project: &AppId,
) -> Result<(), ServiceError> {
    let row = state.project_volumes.get(project).and_then(|it| state.volume_row(&it.agent, &it.volume));
    let Some(present) = row else { return Ok(()) };
    // The content is unknown for a moment after the tasks have stopped.
    let may_exist = |name: &&String| present.content.as_ref().is_none_or(|it| it.paths.contains(name));
    let Some(name) = volume.content.iter().flat_map(|it| &it.paths).find(may_exist) else { return Ok(()) };
    Err(ServiceError::Conflict(format!(
        "Project '{project}' already has the directory '{name}'. Pass --replace {} to replace it; the others stay",
        present.instance.short()
    )))
}

/// Follows the command that replaces these volumes. Until the masters can record that, the volumes stay like an only copy.
pub(super) fn discard_replaced(state: &ClusterState, volumes: Vec<(AgentId, InstanceId)>) -> Option<Command> {
    (!volumes.is_empty() && state.level() >= Level::V0_5).then_some(Command::DiscardVolumes { volumes })
}

impl ClusterService {
    /// Lets agents delete volumes without a retention. For a deployer, it starts the retention of deleted volumes instead, so
    /// that an admin can undo it. Purges all of them or none, and returns them.
    ///
    /// # Errors
    /// As [`find_volume`], `Conflict` if one is in use, and `Forbidden` if a deployer names one that is not deleted.
    pub async fn purge_volumes(
        &self,
        caller: &Caller,
        names: &[String],
    ) -> Result<Vec<PersistentVolume>, ServiceError> {
        if names.len() > PURGED_VOLUMES_MAX {
            return Err(ServiceError::Invalid(format!(
                "Purge at most {PURGED_VOLUMES_MAX} volumes at a time"
            )));
        }
        let view = self.store.consistent_snapshot().await?;
        check_can_change(&view)?;
        let mut all = view.persistent_volumes(None);
        all.retain(|it| {
            let is_project = view.project_volumes.contains(&it.app);
            caller.access.can_see(if is_project {
                Object::Group(it.app.as_str())
            } else {
                Object::App(&it.app)
            })
        });
        let found: Vec<PersistentVolume> =
            names.iter().map(|name| find_among(&view, &all, name).cloned()).collect::<Result<_, _>>()?;
        let volumes = found.iter().map(|volume| (volume.agent.clone(), volume.instance.clone())).collect();
        if caller.access.role != AccessRole::Admin {
            if found.iter().any(|volume| volume.status != VolumeStatus::Deleted) {
                caller.authorize(Permission::Admin, Object::Cluster)?;
            }
            if view.level() < Level::V0_5 {
                return Err(ServiceError::NeedsLevel(Level::V0_5));
            }
            self.propose_accepted(caller, Command::DiscardVolumes { volumes }).await?;
            return Ok(found);
        }
        if let Some(note) = found.iter().find_map(PersistentVolume::unknown_user_note) {
            return Err(ServiceError::Conflict(note));
        }
        // The task of a deleted app is about to stop.
        let is_used = |volume: &&PersistentVolume| volume.has_task && volume.status == VolumeStatus::InUse;
        if let Some(PersistentVolume { instance, app, .. }) = found.iter().find(is_used) {
            return Err(ServiceError::Conflict(format!(
                "Volume {instance} is in use; stop, scale down or delete app '{app}' first"
            )));
        }
        self.propose_accepted(caller, Command::PurgeVolumes { volumes, stop_tasks: false }).await?;
        Ok(found
            .into_iter()
            .map(|volume| PersistentVolume { status: VolumeStatus::Purging, ..volume })
            .collect())
    }

    /// Gives a deleted or unclaimed volume to `app`, by default the one that had it. Returns it with its new id.
    ///
    /// The id is always new, so that a backup in which the volume is deleted does not apply to it any more.
    ///
    /// # Errors
    /// As [`find_volume`] and [`check_restore`]. If the agent does not respond, the volume ends up unclaimed.
    pub async fn restore_volume(
        &self,
        caller: &Caller,
        name: &str,
        app: Option<AppId>,
        mode: &RestoreMode,
    ) -> Result<PersistentVolume, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let volume = find_volume(&view, name)?;
        if !volume.status.is_restorable() {
            return Err(ServiceError::Conflict(format!(
                "Volume '{name}' is {}; only a deleted or unclaimed volume can be restored",
                volume.status.as_str()
            )));
        }
        if volume.has_task {
            return Err(ServiceError::Conflict(format!(
                "A task still uses volume '{name}'; wait until it has stopped"
            )));
        }
        let (app, agent) = (app.unwrap_or_else(|| volume.app.clone()), volume.agent.clone());
        check_restore(&view, &agent, &app, mode)?;
        match mode {
            RestoreMode::Directories => check_new_directories(&view, &volume, &app)?,
            _ => check_paths(&view, &volume, &app)?,
        }
        let instance = InstanceId::new_id(&app, random_uuid());
        let rename =
            Command::RenameVolume { agent: agent.clone(), volume: volume.instance, to: instance.clone() };
        self.propose_accepted(caller, rename).await?;
        self.wait_for_volume(&agent, &instance).await?;
        let view = self.store.snapshot();
        let replace = check_restore(&view, &agent, &app, mode)?;
        if view.apps.contains(&app) {
            let replaced = replace.as_ref().and_then(|id| view.attached_volume(&app, id));
            let discard =
                discard_replaced(&view, replaced.into_iter().map(|it| (it.agent, it.instance)).collect());
            let mut commands = vec![
                Command::AttachVolume { agent: agent.clone(), volume: instance.clone(), replace },
                RecoveryChange::RecordRestore(instance.clone()).into(),
            ];
            commands.extend(discard);
            if let Some(refusal) = self.propose(caller, commands).await?.refusal() {
                return Err(refusal.clone().into());
            }
        } else {
            let replaced = view.project_volumes.get(&app).map(|row| row.volume.clone());
            self.run_recovery(caller, Recovery::new(&view, app, agent.clone(), instance.clone(), replaced))
                .await?;
        }
        self.wait_for_volume(&agent, &instance).await
    }

    /// For a volume that exists already, so that it ends within seconds.
    async fn run_recovery(&self, caller: &Caller, row: Recovery) -> Result<(), ServiceError> {
        let volume = row.volume.clone();
        self.change_recovery(caller, RecoveryChange::Start(Box::new(row))).await?;
        let ended =
            self.wait_for(SWITCH_TIMEOUT, |state| Some(state.recoveries.ended.get(&volume)?.phase.clone()));
        let name = volume.short();
        match ended.await {
            Some(RecoveryPhase::Failed(reason)) => Err(ServiceError::Conflict(format!(
                "Nothing was restored: {reason}. The volume now has the id {name}"
            ))),
            Some(_) => Ok(()),
            None => Err(ServiceError::OutcomeUnknown(format!(
                "the restore goes on; 'platformd volumes list' shows when the project has volume {name}"
            ))),
        }
    }

    pub(crate) async fn wait_for<T>(
        &self,
        limit: Duration,
        find: impl Fn(&ClusterState) -> Option<T>,
    ) -> Option<T> {
        let mut applied = self.store.applied_index();
        let found = async {
            loop {
                if let Some(found) = find(&self.store.snapshot()) {
                    return Some(found);
                }
                applied.changed().await.ok()?;
            }
        };
        timeout(limit, found).await.ok().flatten()
    }

    /// Waits until the state has a volume that the agent is about to report.
    ///
    /// # Errors
    /// `OutcomeUnknown` after a few seconds.
    pub async fn wait_for_volume(
        &self,
        agent: &AgentId,
        instance: &InstanceId,
    ) -> Result<PersistentVolume, ServiceError> {
        self.wait_for(REPORT_TIMEOUT, |state| state.persistent_volume(agent, instance)).await.ok_or_else(|| {
            ServiceError::OutcomeUnknown(format!(
                "the agent has not reported the volume yet; restore it when 'platformd volumes list' shows it as {}",
                instance.short()
            ))
        })
    }

    pub(super) async fn propose_accepted(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<(), ServiceError> {
        let applied = self.propose(caller, vec![command]).await?;
        applied.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }
}
