//! State of a running agent for metrics and the agent's HTTP API. Updated by `event_loop`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::{Notify, watch};

use super::core::AgentCore;
use super::core::record::TaskRecord;
use super::driver::TaskHandle;
use super::volume_holds::{VolumeHolds, uses_volume};
use crate::driver::OutputLine;
use platformd_base::telemetry::{Samples, metrics};
use platformd_core::domain::machine_usage::MachineUsage;
use platformd_core::domain::{FileContent, InstanceId, TaskId, TaskState};
use platformd_core::protocol::Fence;

/// Number of removed tasks whose executor is remembered.
const FORMER_EXECUTORS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub struct AgentView {
    /// Removed tasks with the executors that ran them, oldest first.
    former_executors: RwLock<VecDeque<(TaskId, TaskId)>>,
    tasks: RwLock<BTreeMap<TaskId, TaskRecord>>,
    /// Notified when a task is added or its record changes, but not when it is removed.
    changes: watch::Sender<()>,
    summary: RwLock<Summary>,
    /// Notified after an import.
    pub(super) volumes_changed: Notify,
    pub(super) holds: Arc<VolumeHolds>,
    /// The URL of the cluster's log sink, if it has one. `None` until a leader has sent the settings.
    pub(super) log_sink: watch::Sender<Option<Option<FileContent>>>,
    /// Why no output reaches the log sink.
    pub(super) log_sink_problem: watch::Sender<Option<String>>,
    pub machine_usage: watch::Sender<Option<Arc<MachineUsage>>>,
    /// `None` unless this agent reports for the proxy of its host.
    pub requests_dir: Option<std::path::PathBuf>,
    refusal: RwLock<Option<String>>,
}

#[derive(Clone, Debug, Default)]
struct Summary {
    is_registered: bool,
    last_fence: Option<Fence>,
    unacknowledged: usize,
    held_port_count: u32,
    has_disk_pressure: bool,
    closed_service_ports: usize,
}

impl AgentView {
    fn summary(&self) -> Summary {
        self.summary.read().clone()
    }

    /// Tasks ordered by id, including ended ones that are not removed yet.
    pub fn tasks(&self) -> Vec<TaskRecord> {
        self.tasks.read().values().cloned().collect()
    }

    /// Also returns a single container of a pod, if `task` is its id.
    pub fn task(&self, task: &TaskId) -> Option<TaskRecord> {
        let tasks = self.tasks.read();
        tasks.get(task).cloned().or_else(|| tasks.get(&task.pod()?)?.of_container(task))
    }

    /// Masks the output of a task, also after a reload has changed its secrets. `None` if the task is unknown.
    pub(crate) fn masker(self: &Arc<Self>, task: &TaskId) -> Option<impl FnMut(&mut [OutputLine]) + use<>> {
        let (view, task) = (Arc::clone(self), task.without_container());
        let read = move || view.tasks.read().get(&task).map(TaskRecord::secrets);
        let mut secrets = read()?;
        let mut mask = secrets.mask();
        Some(move |lines: &mut [OutputLine]| {
            if let Some(changed) = read().filter(|now| *now != secrets) {
                (mask, secrets) = (changed.mask(), changed);
            }
            lines.iter_mut().for_each(|line| line.text = mask.apply(std::mem::take(&mut line.text)));
        })
    }

    /// The task that has, or had, the process, the output and the sandbox of `task`: its executor, or else itself.
    pub fn executor_or_task(&self, task: &TaskId) -> TaskId {
        let current =
            self.tasks.read().get(task).and_then(|record| Some(record.launch.in_executor()?.0.clone()));
        let former = self.former_executors.read();
        let former = former.iter().find(|(removed, _)| removed == task).map(|(_, executor)| executor);
        current.unwrap_or_else(|| former.unwrap_or(task).clone())
    }

    /// The record of [`Self::executor_or_task`].
    pub fn task_or_executor(&self, task: &TaskId) -> Option<TaskRecord> {
        self.task(&self.executor_or_task(task))
    }

    /// The live executor with these ids.
    pub fn find_executor(&self, framework_id: &str, executor_id: &str) -> Option<TaskId> {
        let is_named =
            |record: &&TaskRecord| record.launch.executor_ids() == Some((framework_id, executor_id));
        self.tasks
            .read()
            .values()
            .filter(is_named)
            .find(|record| !record.is_ended())
            .map(|record| record.task().clone())
    }

    /// The live executors that have started, and whether there are others.
    pub fn executor_handles(&self) -> (Vec<TaskHandle>, bool) {
        let tasks = self.tasks.read();
        let live =
            || tasks.values().filter(|record| record.launch.executor_ids().is_some() && !record.is_ended());
        (
            live().filter_map(|record| record.handle.clone()).collect(),
            live().any(|record| record.handle.is_none()),
        )
    }

    /// Also for the volume of a project.
    pub fn is_volume_used(&self, volume: &InstanceId) -> bool {
        self.tasks.read().values().any(|record| !record.is_ended() && uses_volume(&record.launch, volume))
    }

    /// For the simulator, whose backups have no files.
    #[cfg(feature = "sim")]
    pub fn holds(&self) -> &VolumeHolds {
        &self.holds
    }

    /// For the simulator, after an import.
    #[cfg(feature = "sim")]
    pub fn notify_volumes_changed(&self) {
        self.volumes_changed.notify_one();
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Handles of all tasks that have started, each with its app. Includes ended ones that are not removed yet.
    pub(super) fn started_tasks(&self) -> Vec<(TaskHandle, String)> {
        let with_app = |record: &TaskRecord| Some((record.handle.clone()?, record.launch.app.clone()));
        self.tasks.read().values().filter_map(with_app).collect()
    }

    /// Handles of the running tasks, each with its app.
    pub(super) fn running_tasks(&self) -> Vec<(TaskHandle, String)> {
        let tasks = self.tasks.read();
        let running = tasks.values().filter(|record| record.status.state == TaskState::Running);
        running.filter_map(|record| Some((record.handle.clone()?, record.launch.app.clone()))).collect()
    }

    /// Whether the agent is registered with a leader.
    pub fn is_registered(&self) -> bool {
        self.summary().is_registered
    }

    /// Fence of the last message that this run of the agent accepted from a leader.
    pub fn last_fence(&self) -> Option<Fence> {
        self.summary().last_fence
    }

    /// Number of ports in the agent's ranges that other programs use.
    pub fn held_port_count(&self) -> u32 {
        self.summary().held_port_count
    }

    pub fn has_disk_pressure(&self) -> bool {
        self.summary().has_disk_pressure
    }

    pub fn sample(&self, samples: &mut Samples) {
        let tasks = self.tasks.read();
        for state in TaskState::ALL {
            let name = state.as_str().trim_start_matches("TASK_").to_ascii_lowercase();
            let count = tasks.values().filter(|record| record.status.state == state).count();
            samples.set_count(&metrics::TASKS, &[&name], u64::try_from(count).unwrap_or(u64::MAX));
        }
        drop(tasks);
        let summary = self.summary();
        let unacknowledged = u64::try_from(summary.unacknowledged).unwrap_or(u64::MAX);
        samples.set_count(&metrics::CONNECTED, &[], summary.is_registered.into());
        samples.set_count(&metrics::LEADER_TERM, &[], summary.last_fence.map_or(0, |fence| fence.term));
        samples.set_count(&metrics::UNACKNOWLEDGED, &[], unacknowledged);
        samples.set_count(&metrics::HELD_PORTS, &[], summary.held_port_count.into());
        samples.set_count(&metrics::DISK_PRESSURE, &[], summary.has_disk_pressure.into());
        let closed_ports = u64::try_from(summary.closed_service_ports).unwrap_or(u64::MAX);
        samples.set_count(&metrics::CLOSED_SERVICE_PORTS, &[], closed_ports);
    }

    pub(super) fn set_task(&self, record: &TaskRecord) {
        self.tasks.write().insert(record.task().clone(), record.clone());
        self.changes.send_replace(());
    }

    pub(super) fn remove_task(&self, task: &TaskId) {
        let removed = self.tasks.write().remove(task);
        if let Some((executor, _)) = removed.as_ref().and_then(|record| record.launch.in_executor()) {
            let mut former = self.former_executors.write();
            former.push_back((task.clone(), executor.clone()));
            if former.len() > FORMER_EXECUTORS_MAX {
                former.pop_front();
            }
        }
    }

    pub(super) fn update(&self, core: &AgentCore) {
        *self.summary.write() = Summary {
            is_registered: core.is_registered(),
            last_fence: core.last_fence().cloned(),
            unacknowledged: core.unacknowledged_count(),
            held_port_count: core.held_ports().count(),
            has_disk_pressure: core.conditions().disk_pressure.is_some(),
            closed_service_ports: core.closed_service_ports(),
        };
    }

    /// Why a leader has refused this agent since its last registration.
    pub(super) fn refusal(&self) -> Option<String> {
        self.refusal.read().clone()
    }

    pub(super) fn set_refusal(&self, reason: Option<String>) {
        *self.refusal.write() = reason;
    }

    pub(super) fn set_log_sink(&self, url: Option<FileContent>) {
        self.log_sink.send_if_modified(|current| current.replace(url.clone()) != Some(url));
    }

    pub(super) fn set_disconnected(&self) {
        self.summary.write().is_registered = false;
    }
}
