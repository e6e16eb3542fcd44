//! Applies the steps of a volume's move.

use super::{Recorder, project_volumes, tasks, volumes};
use crate::domain::{AgentId, InstanceId, TaskId, VolumeAction};
use crate::state::{BackupSubject, ClusterState, MoveChange, Refusal, VolumeMove};

/// Maximum number of ended moves that are kept, and of abandoned copies.
const KEPT_MAX: usize = 256;

pub(super) fn apply(state: &mut ClusterState, change: &MoveChange, record: &mut Recorder) {
    let running = |state: &ClusterState, volume| state.volume_moves.running_move(volume).cloned();
    let can_go_on = |state: &ClusterState, row: &VolumeMove| {
        state.move_obstacle(row).is_none() && state.is_source_unused(row)
    };
    match change {
        MoveChange::Start(row) => start(state, row, record),
        MoveChange::Copy { volume, index, copy } => {
            let Some(row) = running(state, volume).filter(|row| row.index == *index && can_go_on(state, row))
            else {
                return record.refuse(Refusal::VolumeChanged(volume.clone()));
            };
            abandon_copy(state, &row);
            let row =
                VolumeMove { copy: Some(copy.clone()), attempts: row.attempts.saturating_add(1), ..row };
            state.volume_moves.rows.insert(volume.clone(), row);
        }
        MoveChange::Switch { volume, copy } => {
            let has_copy =
                |row: &VolumeMove| row.copy.as_ref() == Some(copy) && state.is_untouched_copy(&row.to, copy);
            match running(state, volume).filter(|row| has_copy(row) && can_go_on(state, row)) {
                Some(row) => switch(state, row, copy, record),
                None => record.refuse(Refusal::VolumeChanged(volume.clone())),
            }
        }
        MoveChange::Fail { volume, index, reason } => {
            if let Some(row) = running(state, volume).filter(|row| row.index == *index) {
                fail(state, row, reason);
            }
        }
        MoveChange::PurgeCopy { agent, copy } => {
            if state.can_purge_copy(agent, copy) {
                volumes::update(state, agent, copy, |row| row.request = Some(VolumeAction::Purge));
                state.volume_moves.abandoned.remove(&(agent.clone(), copy.clone()));
            }
        }
        MoveChange::Drain { agent } => {
            if state.drains.contains(agent) {
                state.volume_moves.drains.insert(agent.clone(), state.index);
            }
        }
    }
}

fn start(state: &mut ClusterState, row: &VolumeMove, record: &mut Recorder) {
    let row = VolumeMove { index: state.index, epoch: state.epoch, started_at: state.now, ..row.clone() };
    let is_backed_up = state.volume_backups.of_volume(&row.volume).is_some_and(|it| it.running.is_some());
    let fits = state.agents.get(&row.to).is_some_and(|it| it.available_amounts().contains(&row.reserved));
    let can_start = row.from != row.to && fits && !is_backed_up && state.move_obstacle(&row).is_none();
    if state.is_moving(&row.volume) || !(can_start || row.result.is_some()) {
        return record.refuse(Refusal::VolumeChanged(row.volume));
    }
    let mut ended: Vec<_> =
        state.volume_moves.rows.values().filter(|it| it.result.is_some()).cloned().collect();
    ended.sort_by_key(|it| std::cmp::Reverse(it.index));
    for old in ended.iter().skip(KEPT_MAX) {
        state.volume_moves.rows.remove(&old.volume);
    }
    state.volume_moves.rows.insert(row.volume.clone(), row.clone());
    if row.result.is_some() {
        return;
    }
    if let Some(target) = state.agents.get_mut(&row.to) {
        target.used = target.used.plus(&row.reserved);
    }
    let users = state.live_instances_on(&row.from);
    let users = users.filter(|it| state.awaited_move(it).is_some_and(|awaited| awaited.volume == row.volume));
    let tasks: Vec<TaskId> = users.filter_map(|it| Some(it.task.as_ref()?.id.clone())).collect();
    tasks::stop(state, &tasks, "its volume moves to another agent", record);
}

fn switch(state: &mut ClusterState, row: VolumeMove, copy: &InstanceId, record: &mut Recorder) {
    let refusals = record.applied.refusals.len();
    match state.project_of_volume(&row.from, &row.volume) {
        Some(project) => project_volumes::set(state, &project, Some(&(row.to.clone(), copy.clone())), record),
        None => volumes::attach(state, &row.to, copy, Some(&row.volume), record),
    }
    if record.applied.refusals.len() > refusals {
        return;
    }
    volumes::update(state, &row.from, &row.volume, |source| source.was_claimed = true);
    if let Some(backups) = state.volume_backups.records.remove(&BackupSubject::Volume(row.volume.clone())) {
        state.volume_backups.records.insert_shared(BackupSubject::Volume(copy.clone()), backups);
    }
    end(state, row, Ok(()));
}

fn fail(state: &mut ClusterState, row: VolumeMove, reason: &str) {
    abandon_copy(state, &row);
    end(state, row, Err(reason.to_owned()));
}

fn end(state: &mut ClusterState, row: VolumeMove, result: Result<(), String>) {
    if let Some(target) = state.agents.get_mut(&row.to) {
        target.used = target.used.minus(&row.reserved);
    }
    state.volume_moves.rows.insert(row.volume.clone(), VolumeMove { result: Some(result), ..row });
}

fn abandon_copy(state: &mut ClusterState, row: &VolumeMove) {
    if let Some(copy) = &row.copy {
        abandon(state, &row.to, copy, row.epoch);
    }
}

/// `epoch` is that in which the copy began: a restored state cannot know whether the switch has happened later.
pub(super) fn abandon(state: &mut ClusterState, agent: &AgentId, copy: &InstanceId, epoch: u64) {
    let abandoned = &mut state.volume_moves.abandoned;
    abandoned.insert((agent.clone(), copy.clone()), (epoch, state.index));
    let oldest = abandoned.iter().min_by_key(|(_, at)| at.1).map(|(key, _)| key.clone());
    if let Some(oldest) = oldest.filter(|_| abandoned.len() > KEPT_MAX) {
        abandoned.remove(&oldest);
    }
}

/// Call this before an agent is removed.
pub(super) fn forget_agent(state: &mut ClusterState, agent: &AgentId) {
    state.volume_moves.drains.remove(agent);
    let affected = state.volume_moves.running().filter(|row| row.from == *agent || row.to == *agent);
    for row in affected.cloned().collect::<Vec<_>>() {
        fail(state, row, "one of its agents was removed");
    }
}
