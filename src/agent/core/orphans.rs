//! Finds the tasks of this machine that have no record, and reports them to the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::AgentCore;
use super::effect::Timer;
use super::effect_batch::EffectBatch;
use crate::driver_types::{DriverError, TaskHandle};
use platformd_core::domain::TaskId;
use platformd_core::protocol::{FromAgent, OrphanedTask};

/// Interval at which the agent searches for tasks without a record.
const LIST_INTERVAL: Duration = Duration::from_secs(20);
/// Search interval while tasks without a record exist.
const ORPHANS_LIST_INTERVAL: Duration = Duration::from_secs(5);
const LIST_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Maximum number of orphaned tasks per message. The rest wait for a later search.
const ORPHANED_TASKS_MAX: usize = 512;

impl AgentCore {
    /// Keeps tasks without a record until a master assigns or stops them.
    pub(super) fn on_tasks_listed(
        &mut self,
        result: Result<Vec<TaskHandle>, DriverError>,
        batch: &mut EffectBatch,
    ) {
        self.is_listing = false;
        let removed = std::mem::take(&mut self.removed_while_listing);
        let handles = match result {
            Ok(handles) => handles,
            Err(error) => {
                batch.warn(format!("cannot list tasks: {error}; retrying"));
                return batch.start_timer(LIST_RETRY_DELAY, Timer::ListTasks);
            }
        };
        let is_known = |task: &TaskId| self.tasks.contains_key(task) || removed.contains(task);
        let orphans = handles.into_iter().filter(|handle| !is_known(&handle.task));
        let orphans: BTreeMap<_, _> = orphans.map(|handle| (handle.task.clone(), handle)).collect();
        let previous = self.orphaned_tasks.take().unwrap_or_default();
        for task in orphans.keys().filter(|task| !previous.contains_key(task)) {
            batch.warn(format!("found task {task} without a record; keeping it until the leader decides"));
        }
        self.orphaned_tasks = Some(orphans);
        for (task, reason) in std::mem::take(&mut self.pending_stops) {
            self.stop_task(&task, &reason, None, batch);
        }
        self.report_orphaned_tasks(batch);
        let has_orphans = self.orphaned_tasks.as_ref().is_some_and(|orphans| !orphans.is_empty());
        let interval = if has_orphans { ORPHANS_LIST_INTERVAL } else { LIST_INTERVAL };
        batch.start_timer(interval, Timer::ListTasks);
    }

    pub(super) fn report_orphaned_tasks(&self, batch: &mut EffectBatch) {
        let orphans = self.orphaned_tasks.iter().flat_map(BTreeMap::values).take(ORPHANED_TASKS_MAX);
        let tasks: Vec<OrphanedTask> = orphans
            .map(|handle| OrphanedTask {
                task: handle.task.clone(),
                agent: handle.previous_agent.as_ref().unwrap_or(&self.info.id).clone(),
            })
            .collect();
        if self.is_registered() && !tasks.is_empty() {
            batch.send(FromAgent::OrphanedTasks { tasks });
        }
    }
}
