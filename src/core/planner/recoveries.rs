//! Decides the next step of a recovery.

use std::time::Duration;

use crate::domain::{InstanceId, Timestamp};
use crate::scheduler::check_move_target;
use crate::state::{ClusterState, PersistentVolume, Recovery, RecoveryChange, RecoveryPhase};

/// Longest wait for the tasks of the replaced volume to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStep {
    Wait,
    Download,
    /// Record [`RecoveryChange::TakeOver`] if the agent answers, since the apps then wait for it.
    CheckAgent,
    /// Record [`RecoveryChange::Switch`] once the agent has moved the directories of this volume.
    TakeOver(InstanceId),
    Record(RecoveryChange),
}

pub fn next_step(state: &ClusterState, row: &Recovery, now: Timestamp) -> RecoveryStep {
    let fail = |reason| RecoveryStep::Record(row.fail(reason));
    if let Some(reason) = state.recovery_obstacle(row) {
        return fail(reason);
    }
    let Some(content) = state.persistent_volume(&row.agent, &row.volume).and_then(|it| it.content) else {
        return RecoveryStep::Download;
    };
    let replaced = state.replaced_volume(row);
    if row.phase == RecoveryPhase::Downloading {
        let backups = replaced.as_ref().and_then(|it| state.volume_backups.of_volume(&it.instance));
        // The apps would be down until that backup has ended.
        let is_backed_up =
            backups.is_some_and(|it| it.running.is_some()) && row.backup.is_some() && !row.was_absent;
        return match check_directories(state, row, &content.paths) {
            Err(reason) => fail(reason),
            Ok(()) if is_backed_up => RecoveryStep::Wait,
            Ok(()) => check_start(state, row, replaced.as_ref())
                .map_or_else(fail, |()| RecoveryStep::Record(RecoveryChange::Stop(row.volume.clone()))),
        };
    }
    if !state.is_replaced_unused(row) {
        let is_late = row.phase == RecoveryPhase::Stopping && now.since(row.phase_since) > STOP_TIMEOUT;
        return if is_late {
            fail("the tasks of the volume have not stopped".to_owned())
        } else {
            RecoveryStep::Wait
        };
    }
    if let Some(replaced) = replaced {
        if row.phase == RecoveryPhase::TakingOver {
            return RecoveryStep::TakeOver(replaced.instance);
        }
        let may_have_others =
            replaced.content.is_none_or(|it| it.paths.iter().any(|name| !content.paths.contains(name)));
        if may_have_others && state.can_take_over(row) {
            return RecoveryStep::CheckAgent;
        }
    }
    RecoveryStep::Record(RecoveryChange::Switch(row.volume.clone()))
}

/// A download can take hours, so the agent is judged again before working apps stop.
fn check_start(
    state: &ClusterState,
    row: &Recovery,
    replaced: Option<&PersistentVolume>,
) -> Result<(), String> {
    let working = replaced.filter(|it| it.has_task && !row.was_absent);
    let Some((working, agent)) = working.zip(state.agents.get(&row.agent)) else { return Ok(()) };
    if working.agent != row.agent {
        check_move_target(state, working, agent).map(drop)
    } else if agent.can_run_tasks() {
        Ok(())
    } else {
        Err(format!("agent {} takes no new tasks; 'platformd agents list' shows why", agent.label()))
    }
}

/// Apps that find none of their directories in the backup would start without the data.
fn check_directories(state: &ClusterState, row: &Recovery, found: &[String]) -> Result<(), String> {
    let mounted = state.mounted_directories(&row.owner);
    if row.backup.is_none() || mounted.is_empty() || found.iter().any(|name| mounted.contains(name.as_str()))
    {
        return Ok(());
    }
    Err(format!(
        "the backup has the directories {}, but {} mounts {}; choose another with --backup",
        found.join(", "),
        row.owner,
        Vec::from_iter(mounted).join(", ")
    ))
}

/// Forgets the losses that concern no app any more.
pub fn ended_losses(state: &ClusterState) -> Option<RecoveryChange> {
    let ended = state.recoveries.lost.values().filter(|row| {
        let has_returned =
            state.instances.get(&row.volume).is_some_and(|it| it.is_counted() && it.has_volumes);
        // A deleted project gets its empty volume back with the next deployment.
        has_returned
            || (state.apps_of_volume(&row.owner).is_empty() && !state.project_volumes.contains(&row.owner))
    });
    let ended: Vec<InstanceId> = ended.map(|row| row.volume.clone()).collect();
    (!ended.is_empty()).then_some(RecoveryChange::ForgetLoss(ended))
}

impl ClusterState {
    /// Whether the agent can move directories from the replaced volume into the new one.
    pub fn can_take_over(&self, row: &Recovery) -> bool {
        !row.was_absent && self.replaced_volume(row).is_some_and(|it| it.agent == row.agent)
    }
}
