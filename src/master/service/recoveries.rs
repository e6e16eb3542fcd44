//! Turns a request to recover data into a recovery: which volume, which backup, and which agent.

use super::volumes::{check_agent, check_can_change};
use super::{Caller, ClusterService, ServiceError, find_agent, find_volume, is_volume_name, volume_owner};
use platformd_base::env::random_uuid;
use platformd_base::store::View;
use platformd_core::api_types::recoveries::{LATEST_BACKUP, RecoveryRequest};
use platformd_core::domain::{AgentId, AppId, Backup, Hazard, HazardKind, InstanceId, VOLUME_PATHS_MAX};
use platformd_core::scheduler::{
    check_move_target, choose_move_target, choose_restore_agent, describe_backup,
};
use platformd_core::state::{
    ClusterState, InstanceRow, LostVolume, PersistentVolume, Recovery, RecoveryChange, RecoveryPhase,
};

/// Maximum number of volumes that an error names.
const NAMED_MAX: usize = 10;

/// An app or a project, and the volume whose backups are meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSeries {
    pub owner: AppId,
    /// `None` if the cluster knows no volume of `owner`.
    pub volume: Option<InstanceId>,
}

/// The app or project that `name` stands for, which need not exist, and the volume if `name` is one.
///
/// # Errors
/// `Invalid` if it can be neither.
pub fn find_owner(state: &ClusterState, name: &str) -> Result<(AppId, Option<InstanceId>), ServiceError> {
    let parsed = AppId::parse(name).map(|app| volume_owner(state, app));
    if !parsed.as_ref().is_ok_and(|owner| !state.apps_of_volume(owner).is_empty()) {
        let mut lost = state.recoveries.lost.values();
        if let Some(row) =
            lost.find(|row| is_volume_name(name, &row.volume, &AgentId::new(""), &row.hostname))
        {
            return Ok((row.owner.clone(), Some(row.volume.clone())));
        }
        if let Ok(volume) = find_volume(state, name) {
            return Ok((volume.app, Some(volume.instance)));
        }
    }
    let owner = parsed
        .map_err(|error| ServiceError::Invalid(format!("'{name}' is no app, project or volume: {error}")))?;
    Ok((owner, None))
}

fn list_names<'a>(volumes: impl Iterator<Item = &'a InstanceId>) -> String {
    volumes.take(NAMED_MAX).map(InstanceId::short).collect::<Vec<_>>().join(", ")
}

impl BackupSeries {
    /// A lost volume comes before the empty one that has taken its place.
    ///
    /// # Errors
    /// As [`find_owner`], and `Conflict` if several volumes could be meant.
    pub fn find(state: &ClusterState, name: &str) -> Result<Self, ServiceError> {
        let (owner, named) = find_owner(state, name)?;
        let mut volumes = named.map_or_else(|| state.volumes_to_recover(&owner), |volume| vec![volume]);
        let kind = if volumes.is_empty() {
            "volumes, and none is lost or unavailable"
        } else {
            "volumes to recover"
        };
        if volumes.is_empty() {
            volumes.extend(state.current_volumes(&owner).into_iter().map(|it| it.instance));
        }
        if volumes.len() > 1 {
            let names = list_names(volumes.iter());
            return Err(ServiceError::Conflict(format!(
                "{owner} has several {kind}; name the one that is to get its backup: {names}"
            )));
        }
        Ok(Self { owner, volume: volumes.pop() })
    }

    /// `listed` are the backups of the owner, oldest first. Unless `id` asks for it, takes none of another volume.
    ///
    /// # Errors
    /// `Conflict` if there is no such backup.
    pub fn choose(
        &self,
        state: &ClusterState,
        listed: &[Backup],
        id: Option<&str>,
    ) -> Result<Backup, ServiceError> {
        let owner = &self.owner;
        let refused = |problem: String| {
            ServiceError::Conflict(format!(
                "{problem}; 'platformd volumes backups {owner}' lists the backups"
            ))
        };
        let mut newest_first = listed.iter().rev().filter(|it| it.volume.uuid(owner).is_some());
        if let Some(id) = id.filter(|id| *id != LATEST_BACKUP) {
            let found = newest_first.find(|it| it.id.starts_with(id) && id.len() >= it.short_id().len());
            return found.cloned().ok_or_else(|| refused(format!("{owner} has no backup '{id}'")));
        }
        let newest = newest_first.clone().next().ok_or_else(|| {
            ServiceError::Conflict(format!(
                "The store has no backup of {owner}; check the name with 'platformd volumes backups'"
            ))
        })?;
        let Some(volume) = &self.volume else { return Ok(newest.clone()) };
        let known = state.newest_backup(volume).map(|it| &it.id);
        let own = newest_first.find(|it| it.volume == *volume || Some(&it.id) == known);
        let accepts_any = id.is_some() && !state.recoveries.lost.contains(volume);
        own.or(accepts_any.then_some(newest)).cloned().ok_or_else(|| {
            refused(format!(
                "Volume {} of {owner} has no backup. Choose one of another volume with --backup, such as {}",
                volume.short(),
                describe_backup(newest, state.now)
            ))
        })
    }
}

/// The recovery as it would start, still without its backup, and where to look for that.
///
/// # Errors
/// `Conflict` with the reason why it cannot start now, and as [`BackupSeries::find`] and [`find_agent`].
pub fn plan_recovery(
    state: &ClusterState,
    request: &RecoveryRequest,
) -> Result<(Recovery, BackupSeries), ServiceError> {
    let target = BackupSeries::find(state, &request.name)?;
    let owner = &target.owner;
    let refused = |why: String| ServiceError::Conflict(format!("Cannot recover {owner}: {why}"));
    if state.apps.contains(owner) && state.apps_of_volume(owner).is_empty() {
        return Err(refused(
            "it has no volume; 'platformd volumes list' shows the apps that have one".to_owned(),
        ));
    }
    let lost = target.volume.as_ref().and_then(|volume| state.recoveries.lost.get(volume));
    if let Some(advice) =
        lost.and_then(|lost| returned_volume_advice(state, lost)).filter(|_| request.backup.is_none())
    {
        return Err(refused(format!("{advice}. To take a backup instead, pass --backup latest")));
    }
    let replaced = replaced_id(state, &target, request.replace.as_deref()).map_err(refused)?;
    let present = replaced.as_ref().and_then(|id| state.attached_volume(owner, id));
    let named = request.agent.as_deref().map(|name| find_agent(state, name)).transpose()?;
    let agent = choose_agent(state, owner, present.as_ref(), named).map_err(refused)?;
    check_agent(state, &agent)?;
    let row = Recovery {
        only: request.only.clone(),
        lost: target.volume.clone(),
        ..Recovery::new(state, owner.clone(), agent, InstanceId::new_id(owner, random_uuid()), replaced)
    };
    check_only(state, &row).map_err(refused)?;
    let source = request.from.as_deref().map(|from| BackupSeries::find(state, from)).transpose()?;
    Ok((row, source.unwrap_or(target)))
}

/// `None` unless a connected agent has the lost volume again.
pub(super) fn returned_volume_advice(state: &ClusterState, lost: &LostVolume) -> Option<String> {
    let mut volumes = state.persistent_volumes(Some(&lost.owner)).into_iter();
    let back = volumes.find(|it| {
        it.instance == lost.volume
            && it.status.is_restorable()
            && state.absence(&it.agent, &it.instance).is_none()
    })?;
    let (name, host) = (lost.volume.short(), state.agent_name(&back.agent));
    Some(format!(
        "its lost volume {name} is back on {host}, and may be newer than any backup; 'platformd volumes restore {name}' \
         uses it again"
    ))
}

/// The recovery that has already done what `row` would do. A second one would undo the writes since then.
pub fn earlier_recovery<'a>(state: &'a ClusterState, row: &Recovery) -> Option<&'a Recovery> {
    let earlier = state.recoveries.ended.get(row.replaced.as_ref()?)?;
    let id = |it: &Recovery| it.backup.as_ref().map(|backup| backup.id.clone());
    let is_same =
        earlier.phase == RecoveryPhase::Switched && id(earlier) == id(row) && earlier.only == row.only;
    (is_same && !row.was_absent).then_some(&**earlier)
}

/// A volume that has started in place of a lost one is there to be replaced.
pub fn recovery_hazard(state: &ClusterState, row: &Recovery) -> Option<Hazard> {
    let backup = row.backup.as_ref().filter(|it| !row.was_absent && !state.is_of_lost_volume(it))?;
    let message = format!(
        "volume {} of {} is available, and would be set back to the backup {}",
        state.replaced_volume(row)?.instance.short(),
        row.owner,
        describe_backup(backup, state.now)
    );
    Some(HazardKind::RevertsData.of(&row.owner, message))
}

fn replaced_id(
    state: &ClusterState,
    target: &BackupSeries,
    name: Option<&str>,
) -> Result<Option<InstanceId>, String> {
    let owner = &target.owner;
    if let Some(name) = name {
        let volume = find_volume(state, name).ok().filter(|it| it.app == *owner);
        let volume = volume.and_then(|it| state.attached_volume(owner, &it.instance));
        return volume
            .map(|it| Some(it.instance))
            .ok_or_else(|| format!("it does not have the volume '{name}' now"));
    }
    if !state.apps.contains(owner) {
        return Ok(state.project_volumes.get(owner).map(|row| row.volume.clone()));
    }
    let Some(volume) = &target.volume else { return Ok(None) };
    let Some(lost) = state.recoveries.lost.get(volume) else {
        let unused =
            || format!("it no longer uses volume {}; name the one to replace with --replace", volume.short());
        return state.attached_volume(owner, volume).map(|it| Some(it.instance)).ok_or_else(unused);
    };
    let may_be_empty = |row: &&InstanceRow| {
        row.created_at >= lost.at && row.id != *volume && !state.recoveries.ended.contains(&row.id)
    };
    let later: Vec<&InstanceRow> = state.app_instances(owner).filter(may_be_empty).collect();
    if let Some(unstarted) = later.iter().find(|row| row.is_counted() && !row.has_volumes) {
        return Ok(Some(unstarted.id.clone()));
    }
    let is_moved =
        |id: &InstanceId| state.volume_moves.rows.values().any(|row| row.copy.as_ref() == Some(id));
    match later.as_slice() {
        [] => Ok(None),
        [empty] if !is_moved(&empty.id) => Ok(Some(empty.id.clone())),
        _ => Err(format!(
            "name the volume that has started empty with --replace, one of {}",
            list_names(later.iter().map(|row| &row.id))
        )),
    }
}

/// By default the agent of the present volume, or else one with room for its apps.
fn choose_agent(
    state: &ClusterState,
    owner: &AppId,
    present: Option<&PersistentVolume>,
    named: Option<AgentId>,
) -> Result<AgentId, String> {
    let Some(present) = present else {
        let chosen = named.or_else(|| choose_restore_agent(state, owner).cloned());
        return chosen.ok_or_else(|| "no agent suits it now; choose one with --agent".to_owned());
    };
    match named.and_then(|agent| state.agents.get(&agent)) {
        Some(row) if row.info.id == present.agent => Ok(present.agent.clone()),
        Some(row) => check_move_target(state, present, row).map(|_| row.info.id.clone()),
        None if check_agent(state, &present.agent).is_ok() => Ok(present.agent.clone()),
        None => choose_move_target(state, present).cloned(),
    }
}

fn check_only(state: &ClusterState, row: &Recovery) -> Result<(), String> {
    // restic reads each name as a pattern.
    let is_name =
        |name: &String| (1..=255).contains(&name.len()) && !name.contains(['/', '*', '?', '[', '\\', '\0']);
    if row.only.len() > VOLUME_PATHS_MAX || !row.only.iter().all(is_name) {
        return Err(format!(
            "--only takes the names of up to {VOLUME_PATHS_MAX} directories at the top of the volume"
        ));
    }
    let mounted = state.mounted_directories(&row.owner);
    if let Some(name) = row.only.iter().find(|name| !mounted.is_empty() && !mounted.contains(name.as_str())) {
        return Err(format!(
            "it has no directory '{name}'; use one of {}",
            Vec::from_iter(mounted).join(", ")
        ));
    }
    if !row.only.is_empty() && state.replaced_volume(row).is_some() && !state.can_take_over(row) {
        let host = state.agent_name(&row.agent);
        return Err(format!(
            "its other directories are not on {host}, and would start empty; leave out --only"
        ));
    }
    Ok(())
}

impl ClusterService {
    /// The current state, if a recovery can start or end.
    ///
    /// # Errors
    /// `Conflict` while the brake of a restored cluster is on, and any error from reading the state.
    pub async fn state_for_recoveries(&self) -> Result<View, ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        check_can_change(&state)?;
        Ok(state)
    }

    /// Call [`Self::state_for_recoveries`] first.
    ///
    /// # Errors
    /// Any error from proposing the command.
    pub async fn change_recovery(&self, caller: &Caller, change: RecoveryChange) -> Result<(), ServiceError> {
        self.propose_accepted(caller, change.into()).await
    }
}
