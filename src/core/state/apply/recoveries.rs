//! Applies the steps of a recovery, and records lost volumes.

use super::level7::held_apps;
use super::{Recorder, order, project_volumes, tasks, volume_moves, volumes};
use crate::domain::{AgentId, AppId, InstanceId, Level, TaskId, TaskState, TaskStatus};
use crate::state::{
    ClusterState, InstanceRow, LostVolume, PersistentVolume, Recovery, RecoveryChange, RecoveryPhase, Refusal,
};

/// Maximum number of ended recoveries that are kept.
const ENDED_MAX: usize = 256;

/// Differs from every epoch, so that a volume which no app has needed yet is unclaimed, and does not expire.
const NEVER_NEEDED: u64 = u64::MAX;

pub(super) fn apply(state: &mut ClusterState, change: &RecoveryChange, record: &mut Recorder) {
    use RecoveryPhase::{Downloading, Stopping, TakingOver};
    match change {
        RecoveryChange::Start(row) => start(state, row, record),
        RecoveryChange::Stop(volume) | RecoveryChange::TakeOver(volume) | RecoveryChange::Switch(volume) => {
            let can_go_on = |row: &&Recovery| {
                state.recovery_obstacle(row).is_none()
                    && state.is_untouched_copy(&row.agent, volume)
                    && (row.phase == Downloading || state.is_replaced_unused(row))
            };
            let Some(row) = state.recoveries.running_for(volume).filter(can_go_on).cloned() else {
                return record.refuse(Refusal::VolumeChanged(volume.clone()));
            };
            match (change, &row.phase) {
                (RecoveryChange::Stop(_), Downloading) => stop(state, row, record),
                (RecoveryChange::TakeOver(_), Stopping) => advance(state, row, TakingOver),
                (RecoveryChange::Switch(_), Stopping | TakingOver) => switch(state, row, record),
                _ => record.refuse(Refusal::VolumeChanged(volume.clone())),
            }
        }
        RecoveryChange::Fail { volume, phase, reason } => {
            if let Some(row) = state.recoveries.running_for(volume).filter(|row| row.phase == *phase).cloned()
            {
                fail(state, row, reason);
            }
        }
        RecoveryChange::RecordRestore(volume) => {
            if let Some(owner) = state.instances.get(volume).map(|row| row.app.clone()) {
                let oldest =
                    state.lost_volumes(&owner).min_by_key(|row| row.at).map(|row| row.volume.clone());
                forget_losses(state, oldest.as_slice());
                record_new_data(state, &owner);
            }
        }
        RecoveryChange::RecordLoss(volumes) => {
            for (agent, volume) in volumes {
                record_loss(state, agent, volume);
            }
        }
        RecoveryChange::AwaitLost(volumes) => {
            for volume in volumes {
                if let Some(row) = state.recoveries.lost.get_mut(volume) {
                    row.is_awaited = true;
                }
            }
        }
        RecoveryChange::ForgetLoss(volumes) => forget_losses(state, volumes),
        RecoveryChange::Release(apps) => {
            for app in apps {
                held_apps::release(state, app, record);
            }
        }
    }
}

fn start(state: &mut ClusterState, row: &Recovery, record: &mut Recorder) {
    let earlier = state.recoveries.running.get(&row.owner).map(|it| Recovery::clone(it));
    if earlier.as_ref().is_some_and(|it| !state.is_stranded(it)) || state.recovery_obstacle(row).is_some() {
        return record.refuse(Refusal::VolumeChanged(row.replaced.as_ref().unwrap_or(&row.volume).clone()));
    }
    if let Some(earlier) = earlier {
        fail(state, earlier, "its agent was lost");
    }
    advance(state, row.clone(), RecoveryPhase::Downloading);
}

fn advance(state: &mut ClusterState, row: Recovery, phase: RecoveryPhase) {
    state.recoveries.running.insert(row.owner.clone(), Recovery { phase, phase_since: state.now, ..row });
}

fn live_tasks<'a>(rows: impl Iterator<Item = &'a InstanceRow>) -> Vec<TaskId> {
    rows.filter(|row| row.is_live()).filter_map(|row| Some(row.task.as_ref()?.id.clone())).collect()
}

fn stop(state: &mut ClusterState, row: Recovery, record: &mut Recorder) {
    let users = row.replaced.iter().flat_map(|volume| state.instances_of_volume(volume, &row.owner));
    let stopped = live_tasks(users);
    tasks::stop(state, &stopped, "its volume is being restored", record);
    let content = state.persistent_volume(&row.agent, &row.volume).and_then(|it| it.content);
    let directories = content.unwrap_or_default().paths;
    advance(state, Recovery { directories, ..row }, RecoveryPhase::Stopping);
}

fn switch(state: &mut ClusterState, row: Recovery, record: &mut Recorder) {
    let (replaced, is_app) = (state.replaced_volume(&row), state.apps.contains(&row.owner));
    if let Some(replaced) = replaced.as_ref().filter(|it| !state.is_registered(&it.agent)) {
        give_up_tasks(state, replaced, record);
    }
    if is_app {
        // An instance without volumes may have been created since the start.
        let empty = state.app_instances(&row.owner).find(|it| it.is_pending() && !it.has_volumes);
        let instance = row.replaced.clone().filter(|id| state.instances.contains(id));
        let instance = instance.or(empty.map(|it| it.id.clone()));
        volumes::attach(state, &row.agent, &row.volume, instance.as_ref(), record);
    } else {
        project_volumes::set(state, &row.owner, Some(&(row.agent.clone(), row.volume.clone())), record);
        if state.apps_needing_volume(&row.owner).next().is_none()
            && let Some(volume) = state.project_volumes.get_mut(&row.owner)
        {
            volume.epoch = NEVER_NEEDED;
        }
    }
    if let Some(replaced) = replaced {
        // Data that nobody could compare with the backup, or that is in no other volume, must not expire.
        let is_kept = row.was_absent || has_left_directories(state, &row, &replaced);
        volumes::update(state, &replaced.agent, &replaced.instance, |it| it.was_claimed = !is_kept);
    }
    let lost = state.lost_volumes(&row.owner).map(|it| it.volume.clone());
    let lost: Vec<InstanceId> =
        lost.filter(|it| row.only.is_empty() && (!is_app || row.lost.as_ref() == Some(it))).collect();
    let mut earlier = lost.iter().chain(&row.replaced);
    if let Some(old) =
        earlier.find(|it| state.volume_backups.of_volume(it).is_some_and(|it| it.last_report().is_some()))
    {
        state.volume_backups.inherit(old, &row.volume, state.now);
    }
    forget_losses(state, &lost);
    record_new_data(state, &row.owner);
    if row.backup.is_some() {
        // Their connections and caches are of the replaced data, and the schema may be too old for them.
        let apps = state.apps_to_restart(&row.owner);
        let dependents = live_tasks(apps.iter().flat_map(|it| state.app_instances(&it.app)));
        tasks::stop(state, &dependents, "the data of its project was restored", record);
    }
    end(state, row, RecoveryPhase::Switched);
}

fn has_left_directories(state: &ClusterState, row: &Recovery, replaced: &PersistentVolume) -> bool {
    let mut present = match &replaced.content {
        Some(content) => content.paths.iter().map(String::as_str).collect(),
        None => state.mounted_directories(&row.owner),
    };
    present.retain(|name| row.directories.iter().all(|restored| restored != name));
    row.phase != RecoveryPhase::TakingOver && !present.is_empty()
}

/// Ends the tasks of the volume's instance or project on its unreachable agent. The agent stops them if it returns, like
/// any task that the state does not have.
fn give_up_tasks(state: &mut ClusterState, volume: &PersistentVolume, record: &mut Recorder) {
    let there = state.live_instances_on(&volume.agent);
    let own = there.filter(|row| row.id == volume.instance || row.app.parent() == volume.app.as_str());
    let status = TaskStatus::new(TaskState::Killed, state.now, "its volume was restored on another agent");
    let given_up = live_tasks(own);
    // A task that ends without a request would count as a failure.
    tasks::stop(state, &given_up, &status.message, record);
    let statuses: Vec<_> = given_up.into_iter().map(|task| (task, status.clone())).collect();
    tasks::record_statuses(state, &volume.agent, &statuses, record);
}

fn fail(state: &mut ClusterState, row: Recovery, reason: &str) {
    // Only a download has nothing that the store lacks.
    if row.backup.is_some() && row.phase != RecoveryPhase::TakingOver {
        volume_moves::abandon(state, &row.agent, &row.volume, row.epoch);
    }
    end(state, row, RecoveryPhase::Failed(reason.to_owned()));
}

fn end(state: &mut ClusterState, row: Recovery, phase: RecoveryPhase) {
    state.recoveries.running.remove(&row.owner);
    let ended = &mut state.recoveries.ended;
    let oldest = ended.values().min_by_key(|it| it.phase_since).map(|it| it.volume.clone());
    if let Some(oldest) = oldest.filter(|_| ended.len() >= ENDED_MAX) {
        ended.remove(&oldest);
    }
    ended.insert(row.volume.clone(), Recovery { phase, phase_since: state.now, ..row });
}

fn record_loss(state: &mut ClusterState, agent: &AgentId, volume: &InstanceId) {
    let Some(owner) = volume.parse_app().filter(|_| !state.recoveries.lost.contains(volume)) else { return };
    // An empty database needs its migrations, too.
    if state.level() >= Level::V0_5 || state.migrations_on_volume(&owner).next().is_some() {
        record_new_data(state, &owner);
    }
    let (hostname, backup) = (state.agent_name(agent).to_owned(), state.newest_backup(volume).cloned());
    let row =
        LostVolume { volume: volume.clone(), owner, hostname, at: state.now, backup, is_awaited: false };
    state.recoveries.lost.insert(volume.clone(), row);
}

fn forget_losses(state: &mut ClusterState, volumes: &[InstanceId]) {
    for volume in volumes {
        state.recoveries.lost.remove(volume);
    }
}

/// Records that an app or a project has other data than before.
fn record_new_data(state: &mut ClusterState, owner: &AppId) {
    if state.level() >= Level::V0_5 {
        order::raise_generation(state, owner);
    } else {
        held_apps::hold_apps(state, owner);
    }
}
