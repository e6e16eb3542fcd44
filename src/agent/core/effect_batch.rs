//! Collects the effects of one input and orders them: save, then send, then act.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::effect::{Effect, Timer};
use super::record::TaskRecord;
use super::task::Task;
use crate::driver_types::TaskHandle;
use platformd_core::domain::{ImageDigests, TaskId, TaskLaunch, TaskState, TaskStatus, Timestamp};
use platformd_core::protocol::{Fence, FromAgent, ImageReport, StatusUpdate};

/// Keeps a message at about 256 KiB, or 32 MiB if all updates are the largest that executors may send.
const UPDATES_PER_MESSAGE_MAX: usize = 512;

pub(crate) struct EffectBatch {
    pub(crate) now: Timestamp,
    pub(crate) fence: Option<Fence>,
    changed: BTreeSet<TaskId>,
    messages: Vec<FromAgent>,
    updates: Vec<StatusUpdate>,
    actions: Vec<Effect>,
}

impl EffectBatch {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            now,
            fence: None,
            changed: BTreeSet::new(),
            messages: Vec::new(),
            updates: Vec::new(),
            actions: Vec::new(),
        }
    }

    pub(crate) fn save(&mut self, task: &TaskId) {
        self.changed.insert(task.clone());
    }

    /// The tasks whose records will be saved.
    pub(crate) fn changed(&self) -> impl Iterator<Item = &TaskId> {
        self.changed.iter()
    }

    /// Sends a status update after the task's record is saved.
    pub(crate) fn send_update(&mut self, update: StatusUpdate) {
        self.save(&update.id.task);
        self.updates.push(update);
    }

    pub(crate) fn resend_updates(&mut self, updates: impl Iterator<Item = StatusUpdate>) {
        self.updates = updates.collect();
    }

    pub(crate) fn send(&mut self, message: FromAgent) {
        self.messages.push(message);
    }

    pub(crate) fn act(&mut self, action: Effect) {
        self.actions.push(action);
    }

    pub(crate) fn start_timer(&mut self, delay: Duration, timer: Timer) {
        self.act(Effect::StartTimer { delay, timer });
    }

    pub(crate) fn warn(&mut self, text: String) {
        self.act(Effect::Warn(text));
    }

    /// Omits status updates while the agent is not registered. It sends them after the next registration.
    pub(crate) fn into_effects(self, tasks: &BTreeMap<TaskId, Task>, is_registered: bool) -> Vec<Effect> {
        let mut effects: Vec<Effect> = self.fence.map(Effect::SaveFence).into_iter().collect();
        let changed = self.changed.iter().filter_map(|task| tasks.get(task));
        effects.extend(changed.map(|task| Effect::SaveRecord(Box::new(task.record.clone()))));
        effects.extend(self.messages.into_iter().map(Effect::Send));
        if is_registered {
            let running = self.updates.iter().filter(|update| update.status.state == TaskState::Running);
            let reports = running.filter_map(|update| digests_report(&tasks.get(&update.id.task)?.record));
            effects.extend(reports.map(|report| Effect::Send(FromAgent::Images(report))));
            for updates in self.updates.chunks(UPDATES_PER_MESSAGE_MAX) {
                effects.push(Effect::Send(FromAgent::Status { updates: updates.to_vec() }));
            }
        }
        effects.extend(self.actions);
        effects
    }
}

/// The digests of the tags that a task, or the containers of a pod, have resolved. Only a leader that knows this report
/// asks for them.
fn digests_report(record: &TaskRecord) -> Option<ImageReport> {
    let digest = |(launch, handle): (&TaskLaunch, &TaskHandle)| {
        let digest = handle.image_digest.clone()?;
        Some((launch.container.as_ref()?.image.clone(), digest))
    };
    let handle = record.handle.as_ref()?;
    let launches = record.launch.containers.iter().map(|container| &container.launch);
    let of_pod = launches.zip(handle.pod.iter().flat_map(|pod| &pod.containers));
    let digests: ImageDigests = of_pod.chain([(&record.launch, handle)]).filter_map(digest).collect();
    (!digests.is_empty()).then(|| ImageReport::Digests { task: record.task().clone(), digests })
}

/// A status with a new state that keeps the check results, the addresses and, while the task runs, the readiness of the
/// previous one.
pub(crate) fn next_status(
    previous: &TaskStatus,
    state: TaskState,
    at: Timestamp,
    message: &str,
) -> TaskStatus {
    TaskStatus {
        health: previous.health.clone(),
        readiness: previous.readiness.clone(),
        ip_addresses: previous.ip_addresses.clone(),
        data_verdict: previous.data_verdict,
        ready: previous.ready && state == TaskState::Running,
        ..TaskStatus::new(state, at, message)
    }
}
