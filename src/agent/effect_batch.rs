//! Collects the effects of one input and orders them: save, then send, then act.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::effect::{Effect, Timer};
use super::task::Task;
use crate::domain::{TaskId, TaskState, TaskStatus, Timestamp};
use crate::protocol::{Fence, FromAgent, StatusUpdate};

/// Keeps a message at about 256 KiB.
const UPDATES_PER_MESSAGE_MAX: usize = 512;

pub(super) struct EffectBatch {
    pub(super) now: Timestamp,
    pub(super) fence: Option<Fence>,
    changed: BTreeSet<TaskId>,
    messages: Vec<FromAgent>,
    updates: Vec<StatusUpdate>,
    actions: Vec<Effect>,
}

impl EffectBatch {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            now,
            fence: None,
            changed: BTreeSet::new(),
            messages: Vec::new(),
            updates: Vec::new(),
            actions: Vec::new(),
        }
    }

    pub(super) fn save(&mut self, task: &TaskId) {
        self.changed.insert(task.clone());
    }

    /// Sends a status update after the task's record is saved.
    pub(super) fn send_update(&mut self, update: StatusUpdate) {
        self.save(&update.id.task);
        self.updates.push(update);
    }

    pub(super) fn resend_updates(&mut self, updates: impl Iterator<Item = StatusUpdate>) {
        self.updates = updates.collect();
    }

    pub(super) fn send(&mut self, message: FromAgent) {
        self.messages.push(message);
    }

    pub(super) fn act(&mut self, action: Effect) {
        self.actions.push(action);
    }

    pub(super) fn start_timer(&mut self, delay: Duration, timer: Timer) {
        self.act(Effect::StartTimer { delay, timer });
    }

    pub(super) fn warn(&mut self, text: String) {
        self.act(Effect::Warn(text));
    }

    /// Omits status updates while the agent is not registered. It sends them after the next registration.
    pub(super) fn into_effects(self, tasks: &BTreeMap<TaskId, Task>, is_registered: bool) -> Vec<Effect> {
        let mut effects: Vec<Effect> = self.fence.map(Effect::SaveFence).into_iter().collect();
        let changed = self.changed.iter().filter_map(|task| tasks.get(task));
        effects.extend(changed.map(|task| Effect::SaveRecord(Box::new(task.record.clone()))));
        effects.extend(self.messages.into_iter().map(Effect::Send));
        if is_registered {
            for updates in self.updates.chunks(UPDATES_PER_MESSAGE_MAX) {
                effects.push(Effect::Send(FromAgent::Status { updates: updates.to_vec() }));
            }
        }
        effects.extend(self.actions);
        effects
    }
}

/// A status with a new state that keeps the check results, the addresses and, while the task runs, the readiness of the
/// previous one.
pub(super) fn next_status(
    previous: &TaskStatus,
    state: TaskState,
    at: Timestamp,
    message: &str,
) -> TaskStatus {
    TaskStatus {
        health: previous.health.clone(),
        readiness: previous.readiness.clone(),
        ip_addresses: previous.ip_addresses.clone(),
        ready: previous.ready && state == TaskState::Running,
        ..TaskStatus::new(state, at, message)
    }
}
