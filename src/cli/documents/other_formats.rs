//! Recognizes files that are meant for another tool or another command.

use serde_json::Value;

pub(super) fn problem(value: &Value) -> Option<&'static str> {
    let has = |name: &str| value.get(name).is_some();
    if !value.is_object() {
        Some("expected a definition in JSON or YAML; 'platformd deploy --help' has an example")
    } else if has("apiVersion") && has("kind") {
        Some(
            "this is a Kubernetes manifest, which platformd does not read; write an app for each Deployment, as \
             'platformd deploy --help' shows",
        )
    } else if has("services") && !has("id") {
        Some(
            "this is a Compose file; pass it to 'platformd deploy' or 'platformd dev' as the first file or as '-', without \
             definitions of apps",
        )
    } else {
        None
    }
}

pub(super) fn job_problem(value: &Value) -> Option<&'static str> {
    let is_app = ["cmd", "args", "container", "containers"].iter().any(|name| value.get(name).is_some());
    let is_job = !is_app && value.get("run").is_some_and(Value::is_object);
    is_job.then_some("this is a job; use 'platformd job deploy'")
}
