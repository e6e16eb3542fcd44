//! Decodes and encodes readiness checks and their results.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::decode::into_map;
use super::super::reader::{Fields, Item, Problems, integer_at};
use super::definition::seconds;
use platformd_core::domain::{AppId, ReadinessCheck};
use platformd_core::state::ClusterState;

const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_CODES: (u32, u32) = (100, 999);

/// Reads `readinessChecks`.
pub(super) fn read_all(fields: &mut Fields) -> Vec<ReadinessCheck> {
    let items = fields.list("readinessChecks").unwrap_or_default();
    items.iter().filter_map(|item| read(item, fields.problems())).collect()
}

fn read(item: &Item, problems: &Problems) -> Option<ReadinessCheck> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let is_https = inner.choice("protocol", &[("HTTP", false), ("HTTPS", true)]);
    let check = ReadinessCheck {
        name: inner.non_empty_text("name").unwrap_or_else(|| "readinessCheck".to_owned()),
        is_https: is_https.unwrap_or_default(),
        path: inner.non_empty_text("path").unwrap_or_else(|| "/".to_owned()),
        port_name: inner.non_empty_text("portName").unwrap_or_else(|| "http-api".to_owned()),
        interval: seconds(&mut inner, "intervalSeconds").unwrap_or(INTERVAL),
        timeout: seconds(&mut inner, "timeoutSeconds").unwrap_or(TIMEOUT),
        ready_statuses: read_statuses(&mut inner),
        preserve_last_response: inner.flag("preserveLastResponse").unwrap_or_default(),
    };
    inner.finish();
    Some(check)
}

fn read_statuses(fields: &mut Fields) -> Vec<u16> {
    const NAME: &str = "httpStatusCodesForReady";
    let Some(items) = fields.list(NAME) else { return vec![200] };
    if items.is_empty() {
        fields.json_error(NAME, "error.minLength");
    }
    let mut statuses = Vec::new();
    for item in items {
        let status = integer_at(item.value, &item.path, STATUS_CODES, fields.problems());
        if let Some(status) = status.and_then(|status| u16::try_from(status).ok())
            && !statuses.contains(&status)
        {
            statuses.push(status);
        }
    }
    statuses
}

pub(super) fn write(check: &ReadinessCheck) -> Value {
    let ReadinessCheck {
        name,
        is_https,
        path,
        port_name,
        interval,
        timeout,
        ready_statuses,
        preserve_last_response,
    } = check;
    json!({
        "name": name,
        "protocol": if *is_https { "HTTPS" } else { "HTTP" },
        "path": path,
        "portName": port_name,
        "intervalSeconds": interval.as_secs(),
        "timeoutSeconds": timeout.as_secs(),
        "httpStatusCodesForReady": ready_statuses,
        "preserveLastResponse": preserve_last_response,
    })
}

/// `readinessCheckResults` of an app: the results of its new instances. Empty unless a deployment is running.
pub fn readiness_results_json(state: &ClusterState, app: &AppId) -> Vec<Value> {
    let check = state.current(app).and_then(|app_version| app_version.spec.readiness_checks.first());
    let Some(check) = check.filter(|_| state.app_deployments(app).next().is_some()) else {
        return Vec::new();
    };
    let new = state.app_instances(app).filter(|row| !row.expunged && !state.is_outdated(row));
    let tasks = new.filter_map(|row| row.task.as_ref()).filter(|task| task.is_live());
    let results = tasks.filter_map(|task| Some((task, task.status.readiness.as_ref()?)));
    let to_json = results.map(|(task, result)| {
        let mut fields: Map<String, Value> =
            into_map(json!({"name": check.name, "taskId": task.id.as_str(), "ready": result.is_ready}));
        if let Some(response) = &result.last_response {
            let response = json!({
                "status": response.status,
                "contentType": response.content_type,
                "body": response.body,
            });
            fields.insert("lastResponse".to_owned(), response);
        }
        Value::Object(fields)
    });
    to_json.collect()
}
