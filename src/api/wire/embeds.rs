//! An app with the optional parts that the parameter `embed` names.

use serde_json::Value;

use super::app::{AppInfo, Embeds, readiness_results_json};
use super::counts::{Counts, task_stats};
use super::task::{TaskContext, ip_addresses, task_addresses, task_json};
use platformd_core::domain::{AppId, AppVersion, Timestamp};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// Optional parts of an app in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EmbedOptions {
    pub(crate) counts: bool,
    pub(crate) deployments: bool,
    /// Whether `deployments` omits those that have failed.
    pub(crate) only_running: bool,
    pub(crate) tasks: bool,
    pub(crate) last_task_failure: bool,
    pub(crate) readiness: bool,
    pub(crate) task_stats: bool,
    /// Whether a list of apps includes pods. Not part of Marathon's API.
    pub(crate) pods: bool,
}

impl EmbedOptions {
    /// Adds a part by the name that clients use. Returns whether there is such a part.
    pub(crate) fn add(&mut self, name: &str) -> bool {
        match name {
            "counts" => self.counts = true,
            "deployments" => self.deployments = true,
            "tasks" => (self.tasks, self.deployments) = (true, true),
            "lastTaskFailure" => self.last_task_failure = true,
            "failures" => {
                (self.tasks, self.last_task_failure, self.deployments) = (true, true, true);
            }
            "readiness" => self.readiness = true,
            "taskStats" => self.task_stats = true,
            "pods" => self.pods = true,
            _ => return false,
        }
        true
    }
}

/// The app's instances that are not expunged and have a task, each with that task.
pub(crate) fn visible_tasks<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
) -> impl Iterator<Item = (&'a InstanceRow, &'a TaskRow)> {
    let shown = state.app_instances(app).filter(|instance| !instance.expunged);
    shown.filter_map(|instance| Some((instance, instance.task.as_ref()?)))
}

pub(crate) fn visible_task_json(
    state: &ClusterState,
    instance: &InstanceRow,
    task: &TaskRow,
    context: TaskContext,
) -> Value {
    let spec = state.app_version_of(instance).map(|app_version| &app_version.spec);
    let mut json = task_json(instance, task, spec, context);
    if task.started_at.is_some()
        && let Some(shown) = json.get_mut("ipAddresses")
    {
        *shown = ip_addresses(task_addresses(state, &task.agent, spec, &task.status.ip_addresses)).into();
    }
    json
}

pub(crate) fn app_info_json(
    state: &ClusterState,
    app: &AppVersion,
    embed_options: EmbedOptions,
    now: Timestamp,
) -> Value {
    let id = &app.app;
    let instances: Vec<&InstanceRow> = state.app_instances(id).collect();
    let tasks = || {
        let shown = visible_tasks(state, id);
        shown.map(|(row, task)| visible_task_json(state, row, task, TaskContext::default())).collect()
    };
    let deployments = || {
        let failed =
            state.failed_deployments.values().filter(|row| !embed_options.only_running && row.touches(id));
        state.app_deployments(id).chain(failed.map(|row| &**row)).map(|row| row.id.clone()).collect()
    };
    let failure = || state.apps.get(id).and_then(|row| row.last_failure.clone());
    let embeds = Embeds {
        counts: embed_options.counts.then(|| Counts::of(instances.iter().copied())),
        deployments: embed_options.deployments.then(deployments),
        tasks: embed_options.tasks.then(tasks),
        last_task_failure: embed_options.last_task_failure.then(failure),
        task_stats: embed_options.task_stats.then(|| task_stats(&instances, app, now)),
        readiness: embed_options.readiness.then(|| readiness_results_json(state, id)),
    };
    AppInfo { id, app, embeds: &embeds }.json()
}

/// All apps in id order.
pub(crate) fn all_apps(state: &ClusterState) -> impl Iterator<Item = &AppVersion> {
    state.apps.iter().filter_map(|(id, _)| state.current(id))
}

/// All pods in id order.
pub(crate) fn all_pods(state: &ClusterState) -> impl Iterator<Item = &AppVersion> {
    all_apps(state).filter(|app| app.spec.pod.is_some())
}
