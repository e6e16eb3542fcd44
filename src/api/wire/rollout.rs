//! Deployments as `/v1/deployments` shows them: the progress of each upgrade.

use serde_json::{Map, Value, json};

use super::decode::into_map;
use crate::domain::{Action, AppVersion, Goal, Timestamp};
use crate::service::{rollback_target, rollout_progress, traffic_share_of_current_version};
use crate::state::{
    AppChangeRecord, ClusterState, DeploymentOutcome, DeploymentRow, EndedDeployment, InstanceRow,
};

/// Maximum number of instances that are listed per version.
const LISTED_MAX: usize = 200;

/// A deployment that is in progress.
pub fn running_json(state: &ClusterState, row: &DeploymentRow, now: Timestamp) -> Value {
    let step = usize::try_from(row.steps_done).ok().and_then(|at| row.plan.steps.get(at));
    let actions = step.into_iter().flat_map(|step| &step.actions);
    let mut body = common_fields(row, "running");
    let target = rollback_target(state, row).map(|version| version.to_string());
    body.insert("rollsBackTo".into(), json!(target));
    body.insert("apps".into(), actions.map(|action| app_json(state, row, action, now)).collect());
    Value::Object(body)
}

/// A deployment that has ended.
pub fn ended_json(ended: &EndedDeployment) -> Value {
    let (status, reason) = match &ended.outcome {
        DeploymentOutcome::Succeeded => ("succeeded", None),
        DeploymentOutcome::Cancelled => ("cancelled", None),
        DeploymentOutcome::Failed { reason } => ("failed", Some(reason)),
    };
    let mut body = common_fields(&ended.deployment, status);
    body.insert("endedAt".into(), json!(ended.at.to_string()));
    body.insert("reason".into(), json!(reason));
    body.insert("replacedBy".into(), json!(ended.replaced_by.as_ref().map(ToString::to_string)));
    Value::Object(body)
}

fn common_fields(row: &DeploymentRow, status: &str) -> Map<String, Value> {
    let steps = row.plan.steps.len();
    let step = usize::try_from(row.steps_done).unwrap_or(usize::MAX).saturating_add(1).min(steps);
    let change = |change: &AppChangeRecord| {
        let [before, after] = [change.before, change.after].map(|version| version.map(|it| it.to_string()));
        json!({ "app": change.app.as_str(), "from": before, "to": after })
    };
    let fields = [
        ("id", json!(row.id.as_str())),
        ("version", json!(row.version.to_string())),
        ("status", json!(status)),
        ("startedAt", json!(row.started_at.to_string())),
        ("isRollback", json!(row.is_rollback)),
        ("currentStep", json!(step)),
        ("totalSteps", json!(steps)),
        ("changes", row.changes.iter().map(change).collect()),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn app_json(state: &ClusterState, deployment: &DeploymentRow, action: &Action, now: Timestamp) -> Value {
    let app = &action.app;
    let (old, new): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
        state.app_instances(app).filter(|row| !row.expunged).partition(|row| state.is_outdated(row));
    let current = state.current(app);
    let before = deployment.changes.iter().find(|change| change.app == *app).and_then(|change| change.before);
    let before = before.and_then(|version| state.versions.get(&(app.clone(), version)));
    let share = traffic_share_of_current_version(state, app);
    let mut body = into_map(json!({
        "app": app.as_str(),
        "action": action.kind.as_str(),
        "old": version_json(state, before.map(|it| &**it), &old, 1.0 - share),
        "new": version_json(state, current, &new, share),
    }));
    if let Some(progress) = rollout_progress(state, deployment, app, now) {
        body.extend(into_map(json!({
            "phase": progress.phase.as_str(),
            "isBlueGreen": progress.is_blue_green,
            "note": progress.note,
            "pausedSince": progress.paused.as_ref().map(|pause| pause.since.to_string()),
            "pausedBy": progress.paused.as_ref().and_then(|pause| pause.by.as_deref()),
            "waitsFor": progress.waits_for,
            "phaseEndsInSeconds": progress.phase_ends_in.map(|time| time.as_secs()),
            "failsInSeconds": progress.fails_in.map(|time| time.as_secs()),
            "problem": progress.problem,
            "failureCount": progress.failures,
        })));
    }
    Value::Object(body)
}

fn version_json(
    state: &ClusterState,
    app_version: Option<&AppVersion>,
    rows: &[&InstanceRow],
    share: f64,
) -> Value {
    let is_running = |row: &&&InstanceRow| row.goal == Goal::Running && row.is_live();
    let instances = rows.iter().filter_map(|row| {
        Some(json!({ "id": row.id.as_str(), "state": state.instance_state(row)?.as_str() }))
    });
    json!({
        "version": app_version.map(|it| it.last_scaling.max(it.last_config_change).to_string()),
        "image": app_version.and_then(|it| it.spec.image()),
        "desired": app_version.map(|it| it.spec.instances),
        "running": rows.iter().filter(is_running).count(),
        "ready": rows.iter().filter(|row| row.is_ready()).count(),
        "share": share,
        "instances": instances.take(LISTED_MAX).collect::<Vec<_>>(),
    })
}
