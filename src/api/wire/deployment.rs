//! Deployments, and responses to changes.

use serde_json::{Value, json};

use super::app::readiness_results_json;
use platformd_core::domain::{Action, AppId, DeploymentId, SpecVersion, Step};
use platformd_core::state::{ClusterState, DeploymentRow};

/// `<DEPLOYMENT_ID>` is sent as it is, and not replaced by an id.
const LOCKED: &str = "App is locked by one or more deployments. Override with the option '?force=true'. \
                      View details at '/v2/deployments/<DEPLOYMENT_ID>'.";

pub fn deployment_json(state: &ClusterState, row: &DeploymentRow) -> Value {
    let steps = &row.plan.steps;
    let done = usize::try_from(row.steps_done).unwrap_or(usize::MAX);
    let current: Vec<Value> = match steps.get(done) {
        Some(step) => step.actions.iter().map(|action| current_action(state, action)).collect(),
        None => Vec::new(),
    };
    let affected = row.plan.affected_apps();
    let (pods, apps): (Vec<&AppId>, Vec<&AppId>) = affected.iter().partition(|app| state.is_pod(app));
    let ids = |apps: Vec<&AppId>| apps.into_iter().map(|app| json!(app.as_str())).collect::<Vec<_>>();
    json!({
        "id": row.id.as_str(),
        "version": row.version.to_string(),
        "affectedApps": ids(apps),
        "affectedPods": ids(pods),
        "steps": steps.iter().map(|step| step_json(state, step)).collect::<Vec<_>>(),
        "currentActions": current,
        "currentStep": done.saturating_add(1).min(steps.len()),
        "totalSteps": steps.len(),
    })
}

pub fn step_json(state: &ClusterState, step: &Step) -> Value {
    json!({"actions": step.actions.iter().map(|action| action_json(state, action)).collect::<Vec<_>>()})
}

fn action_json(state: &ClusterState, action: &Action) -> Value {
    if state.is_pod(&action.app) {
        let kind = action.kind.as_str().replace("Application", "Pod");
        return json!({"action": kind, "pod": action.app.as_str()});
    }
    json!({"action": action.kind.as_str(), "app": action.app.as_str()})
}

fn current_action(state: &ClusterState, action: &Action) -> Value {
    let mut json = action_json(state, action);
    if let Some(fields) = json.as_object_mut() {
        let readiness = readiness_results_json(state, &action.app);
        fields.insert("readinessCheckResults".to_owned(), json!(readiness));
    }
    json
}

/// Response to a change that started a deployment.
pub fn result_json(version: SpecVersion, id: &DeploymentId) -> Value {
    json!({"version": version.to_string(), "deploymentId": id.as_str()})
}

/// Body of a 409, with the deployments that lock the app.
pub fn locked_json(ids: &[DeploymentId]) -> Value {
    let deployments: Vec<Value> = ids.iter().map(|id| json!({"id": id.as_str()})).collect();
    json!({"message": LOCKED, "deployments": deployments})
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use platformd_core::domain::{ActionKind, Plan, Timestamp};

    fn row(steps_done: u32) -> DeploymentRow {
        let step = |kind| {
            let app = AppId::parse("/foo").unwrap();
            Step { actions: vec![Action { app, kind, tasks_to_kill: Vec::new() }] }
        };
        DeploymentRow {
            id: DeploymentId::new("d1"),
            version: SpecVersion(Timestamp::from_millis(0)),
            plan: Arc::new(Plan { steps: vec![step(ActionKind::Start), step(ActionKind::Scale)] }),
            steps_done,
            changes: Vec::new(),
            started_at: Timestamp::from_millis(0),
            is_rollback: false,
            is_polled: false,
        }
    }

    #[test]
    fn renders_deployment_with_steps_and_current_actions() {
        let expected = json!({
            "id": "d1", "version": "1970-01-01T00:00:00.000Z", "affectedApps": ["/foo"], "affectedPods": [],
            "steps": [{"actions": [{"action": "StartApplication", "app": "/foo"}]},
                      {"actions": [{"action": "ScaleApplication", "app": "/foo"}]}],
            "currentActions": [{"action": "ScaleApplication", "app": "/foo", "readinessCheckResults": []}],
            "currentStep": 2, "totalSteps": 2,
        });
        assert_eq!(deployment_json(&ClusterState::default(), &row(1)), expected);
    }

    #[test]
    fn reports_last_step_of_finished_deployment() {
        let done = deployment_json(&ClusterState::default(), &row(2));
        assert_eq!((&done["currentStep"], &done["currentActions"]), (&json!(2), &json!([])));
        let empty =
            deployment_json(&ClusterState::default(), &DeploymentRow { plan: Arc::default(), ..row(0) });
        assert_eq!((&empty["currentStep"], &empty["totalSteps"]), (&json!(0), &json!(0)));
    }

    #[test]
    fn lists_blocking_deployments_in_lock_error() {
        let body = locked_json(&[DeploymentId::new("d1")]);
        assert_eq!(
            body["message"],
            "App is locked by one or more deployments. Override with the option '?force=true'. \
             View details at '/v2/deployments/<DEPLOYMENT_ID>'."
        );
        assert_eq!(body["deployments"], json!([{"id": "d1"}]));
    }
}
