//! An app with its status and embedded objects.

use serde_json::{Map, Value, json};

use super::super::counts::Counts;
use super::encode::app_json;
use platformd_core::domain::{AppId, AppVersion, DeploymentId};
use platformd_core::state::TaskFailure;

/// Optional fields beside the definition.
#[derive(Clone, Debug, Default)]
pub struct Embeds {
    /// `tasksStaged`, `tasksRunning`, `tasksHealthy` and `tasksUnhealthy`.
    pub counts: Option<Counts>,
    /// Running deployments that change the app.
    pub deployments: Option<Vec<DeploymentId>>,
    /// From `wire::task::task_json`.
    pub tasks: Option<Vec<Value>>,
    /// `Some(None)` if requested and no task has failed; the field is omitted then.
    pub last_task_failure: Option<Option<TaskFailure>>,
    /// From `wire::counts::task_stats`.
    pub task_stats: Option<Value>,
    /// From [`readiness_results_json`](super::readiness_results_json).
    pub readiness: Option<Vec<Value>>,
}

#[derive(Clone, Copy, Debug)]
pub struct AppInfo<'a> {
    pub id: &'a AppId,
    pub app: &'a AppVersion,
    pub embeds: &'a Embeds,
}

impl AppInfo<'_> {
    pub fn json(&self) -> Value {
        let mut map = app_json(self.id, self.app);
        let embeds = self.embeds;
        if let Some(counts) = &embeds.counts {
            put_counts(&mut map, counts);
        }
        let mut put = |name: &str, value: Option<Value>| {
            if let Some(value) = value {
                map.insert(name.to_owned(), value);
            }
        };
        let ids = |ids: &Vec<DeploymentId>| ids.iter().map(|id| json!({"id": id.as_str()})).collect();
        put("deployments", embeds.deployments.as_ref().map(ids));
        put("tasks", embeds.tasks.clone().map(Value::Array));
        let failure = embeds.last_task_failure.as_ref().and_then(Option::as_ref);
        put("lastTaskFailure", failure.map(|failure| failure_json(self.id, failure)));
        put("taskStats", embeds.task_stats.clone());
        put("readinessCheckResults", embeds.readiness.clone().map(Value::Array));
        Value::Object(map)
    }
}

fn put_counts(map: &mut Map<String, Value>, counts: &Counts) {
    map.insert("tasksStaged".to_owned(), json!(counts.staged));
    map.insert("tasksRunning".to_owned(), json!(counts.running));
    map.insert("tasksHealthy".to_owned(), json!(counts.healthy));
    map.insert("tasksUnhealthy".to_owned(), json!(counts.unhealthy));
}

fn failure_json(id: &AppId, failure: &TaskFailure) -> Value {
    json!({
        "appId": id.as_str(),
        "host": failure.hostname,
        "message": failure.message,
        "slaveId": failure.agent.as_str(),
        "state": failure.state.as_str(),
        "taskId": failure.task.as_str(),
        "timestamp": failure.at.to_string(),
        "version": failure.version.to_string(),
    })
}
