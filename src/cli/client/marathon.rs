//! What the command line reads of the responses of `/v2`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::output::failure::state_name;
use platformd_core::api_types::error::Reference;
use platformd_core::api_types::failure::TaskFailure;
use platformd_core::domain::AppId;

/// Characters of an instance's id that lists show, and that commands accept.
pub(crate) const SHORT_ID_CHARS: usize = 8;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Apps {
    pub(crate) apps: Vec<App>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OneApp<T> {
    pub(crate) app: T,
}

/// Also a pod, or a version of either.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct App {
    pub(crate) id: String,
    pub(crate) version: String,
    version_info: VersionInfo,
    pub(crate) instances: usize,
    pub(crate) cpus: f64,
    pub(crate) mem: f64,
    /// Each is a number or `unlimited`.
    pub(crate) resource_limits: BTreeMap<String, super::json::Json>,
    pub(crate) labels: BTreeMap<String, IgnoredAny>,
    cmd: Option<String>,
    args: Option<Vec<String>>,
    env: BTreeMap<String, EnvValue>,
    container: Option<Container>,
    /// Only pods have them.
    containers: Option<Vec<PodContainer>>,
    /// Service ports, in the order of the definition.
    pub(crate) ports: Vec<u16>,
    pub(crate) health_checks: Vec<IgnoredAny>,
    pub(crate) secrets: BTreeMap<String, IgnoredAny>,
    pub(crate) placement: Placement,
    pub(crate) upgrade_strategy: UpgradeStrategy,
    pub(crate) tasks_running: usize,
    pub(crate) tasks_healthy: usize,
    pub(crate) tasks_unhealthy: usize,
    pub(crate) tasks: Vec<Task>,
    pub(crate) deployments: Vec<Reference>,
    last_task_failure: Option<TaskFailure>,
    pub(crate) completion: Option<Completion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Completion {
    /// It is a migration.
    Required,
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VersionInfo {
    last_config_change_at: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
enum EnvValue {
    Key { kv: String },
    Other(IgnoredAny),
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    docker: Option<Docker>,
    volumes: Vec<Volume>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Docker {
    image: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    kv: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodContainer {
    name: String,
    image: Option<Reference>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Placement {
    pub(crate) every_agent: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct UpgradeStrategy {
    pub(crate) on_key_change: Option<String>,
}

impl App {
    pub(crate) fn is_pod(&self) -> bool {
        self.containers.is_some()
    }

    pub(crate) fn image(&self) -> Option<&str> {
        Some(&self.container.as_ref()?.docker.as_ref()?.image)
    }

    /// The image or command, or the images of a pod.
    pub(crate) fn image_or_command(&self) -> String {
        if let Some(containers) = &self.containers {
            let names =
                containers.iter().map(|it| it.image.as_ref().map_or(it.name.as_str(), |image| &image.id));
            return format!("pod: {}", names.collect::<Vec<_>>().join(", "));
        }
        let words =
            self.cmd.iter().chain(self.args.iter().flatten()).flat_map(|part| part.split_whitespace());
        self.image().map_or_else(|| words.collect::<Vec<_>>().join(" "), str::to_owned)
    }

    /// The latest failure of a task, if it ran the current definition.
    pub(crate) fn failure(&self) -> Option<&TaskFailure> {
        self.last_task_failure.as_ref().filter(|it| it.version >= self.version_info.last_config_change_at)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.instances == 0 && !self.placement.every_agent
    }

    pub(crate) fn running_deployment(&self) -> Option<&str> {
        self.deployments.first().map(|it| it.id.as_str())
    }

    /// Whether a variable or a file has the value of this key.
    pub(crate) fn uses_key(&self, key: &str) -> bool {
        self.env.values().any(|value| matches!(value, EnvValue::Key { kv } if kv == key))
            || self.volumes().any(|volume| volume.kv.as_deref() == Some(key))
    }

    fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.container.iter().flat_map(|container| &container.volumes)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Versions {
    /// The newest first.
    pub(crate) versions: Vec<String>,
}

/// The response to a change: `deployment_id`, or the app with its `deployments`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Accepted {
    pub(crate) version: String,
    pub(crate) deployment_id: Option<String>,
    pub(crate) deployments: Vec<Reference>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Tasks {
    pub(crate) tasks: Vec<Task>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) app_id: String,
    pub(crate) slave_id: String,
    pub(crate) host: String,
    /// From the app's summary.
    #[serde(skip)]
    pub(crate) machine: String,
    pub(crate) ports: Vec<u16>,
    pub(crate) version: String,
    pub(crate) started_at: String,
    state: String,
    health_check_results: Vec<HealthResult>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct HealthResult {
    alive: bool,
}

impl Task {
    pub(crate) fn state(&self) -> &str {
        state_name(&self.state)
    }

    pub(crate) fn is_live(&self) -> bool {
        matches!(self.state(), "starting" | "running" | "stopping" | "unreachable")
    }

    /// `None` without health checks, without a result yet, or if the results are out of date.
    pub(crate) fn is_healthy(&self) -> Option<bool> {
        let results =
            self.health_check_results.iter().filter(|_| self.is_live() && self.state() != "unreachable");
        results.map(|result| result.alive).reduce(|all, next| all && next)
    }
}

/// The last digits of the instance's UUID. The first digits are less distinctive: they encode the creation time.
pub(crate) fn short_id(task: &str) -> &str {
    let instance = task.rsplit_once("._app.").map_or(task, |(instance, _)| instance);
    instance.get(instance.len().saturating_sub(SHORT_ID_CHARS)..).unwrap_or(instance)
}

pub(crate) fn api_path(app: &AppId) -> String {
    format!("/v2/apps{app}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn task_that_has_ended_has_no_health() {
        for (state, health) in [("TASK_RUNNING", Some(true)), ("TASK_FAILED", None), ("TASK_KILLED", None)] {
            let health_check_results = vec![HealthResult { alive: true }];
            let task = Task { state: state.to_owned(), health_check_results, ..Task::default() };
            assert_eq!(task.is_healthy(), health, "{state}");
        }
    }

    #[test]
    fn names_images_and_processes_of_pod() {
        let pod: App =
            from(json!({"containers": [{"name": "web", "image": {"id": "web:1"}}, {"name": "log"}]}));
        assert_eq!(pod.image_or_command(), "pod: web:1, log");
        assert_eq!(from::<App>(json!({"cmd": "serve"})).image_or_command(), "serve");
    }

    #[test]
    fn finds_keys_of_variables_and_files() {
        let app: App =
            from(json!({"env": {"A": {"kv": "a"}, "C": "c"}, "container": {"volumes": [{"kv": "b"}]}}));
        assert_eq!(["a", "b", "c"].map(|key| app.uses_key(key)), [true, true, false]);
    }
}
