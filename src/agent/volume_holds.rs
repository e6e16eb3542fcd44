//! What a running backup asks of the rest of the agent. An agent runs one backup at a time.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use platformd_core::domain::{InstanceId, TaskId, TaskLaunch};

/// For this long after a pause, tasks work off what has queued up.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct VolumeHolds(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    read: Option<InstanceId>,
    paused: Option<InstanceId>,
    resumed: Option<(InstanceId, Instant)>,
}

/// Ends the hold when it is dropped.
pub struct Hold<'a>(&'a VolumeHolds, fn(&mut State));

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(self.1);
    }
}

impl VolumeHolds {
    /// Keeps the volume from being renamed or deleted.
    pub fn read(&self, volume: &InstanceId) -> Hold<'_> {
        self.0.send_modify(|state| state.read = Some(volume.clone()));
        Hold(self, |state| state.read = None)
    }

    /// Delays the starts and stops of the volume's tasks, and discards their failed checks. A task whose start is under
    /// way is already in the agent's view.
    pub fn pause(&self, volume: &InstanceId) -> Hold<'_> {
        self.0.send_modify(|state| state.paused = Some(volume.clone()));
        Hold(self, |state| state.resumed = state.paused.take().map(|volume| (volume, Instant::now())))
    }

    pub(crate) fn is_read(&self, volume: &InstanceId) -> bool {
        self.0.borrow().read.as_ref() == Some(volume)
    }

    pub(crate) async fn wait_to_start(&self, launch: &TaskLaunch) {
        self.wait_while(|volume| uses_volume(launch, volume)).await;
    }

    /// A paused task could not use its grace period.
    pub(crate) async fn wait_to_stop(&self, task: &TaskId) {
        self.wait_while(|volume| may_depend_on(task, volume)).await;
    }

    async fn wait_while(&self, is_affected: impl Fn(&InstanceId) -> bool) {
        let mut changes = self.0.subscribe();
        let _ = changes.wait_for(|state| !state.paused.as_ref().is_some_and(&is_affected)).await;
    }

    pub(crate) fn may_pause(&self, task: &TaskId) -> bool {
        self.0.borrow().paused.as_ref().is_some_and(|volume| may_depend_on(task, volume))
    }

    /// Whether a pause may be why a check of `task` that began at `since` has failed.
    pub(crate) fn excuses(&self, task: &TaskId, since: Instant) -> bool {
        let state = self.0.borrow();
        let recent =
            state.resumed.iter().filter(|(_, at)| since < *at + RECOVERY_TIME).map(|(volume, _)| volume);
        state.paused.iter().chain(recent).any(|volume| may_depend_on(task, volume))
    }
}

/// Without a record of its launch, any task of a project may use its volume.
pub(crate) fn uses_volume(launch: &TaskLaunch, volume: &InstanceId) -> bool {
    is_of_instance(&launch.task, volume)
        || launch.project_mounts().any(|(mounted, ..)| mounted == volume)
        || (launch.app.is_empty() && may_depend_on(&launch.task, volume))
}

fn is_of_instance(task: &TaskId, instance: &InstanceId) -> bool {
    task.parts().is_some_and(|(own, _)| own == *instance)
}

/// Whether the task has the volume, or belongs to the project that has it.
fn may_depend_on(task: &TaskId, volume: &InstanceId) -> bool {
    let project = task.app().and_then(|app| app.project());
    is_of_instance(task, volume) || project.is_some_and(|project| volume.uuid(&project).is_some())
}
