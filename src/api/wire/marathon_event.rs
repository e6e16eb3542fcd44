//! Events of the history in Marathon's format, for `/v2/events`.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::app::{app_json, health_check_json};
use super::deployment::step_json;
use super::task::{ip_addresses, task_addresses};
use platformd_core::domain::{ActionKind, AppVersion, DeploymentId, Step, TaskState, Timestamp};
use platformd_core::state::event::{
    AppEvent, AppEventKind, DeploymentChange, DeploymentEvent, InstanceChange, InstanceEvent, TaskLocation,
};
use platformd_core::state::{ClusterState, Event, PastEvent};

/// One event in Marathon's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarathonEvent {
    pub name: &'static str,
    /// A JSON object in one line, with the fields in Marathon's order.
    pub data: String,
}

impl MarathonEvent {
    fn new(name: &'static str, at: Timestamp, fields: &[(&str, Value)]) -> Self {
        let mut data = "{".to_owned();
        for (key, value) in fields {
            let _ = write!(data, "\"{key}\":{value},");
        }
        let _ = write!(data, "\"eventType\":\"{name}\",\"timestamp\":\"{at}\"}}");
        Self { name, data }
    }

    pub fn has_plan(&self) -> bool {
        self.name.starts_with("deployment_")
    }

    /// The first event of each stream.
    pub fn stream_attached(at: Timestamp, remote_address: &str) -> Self {
        Self::new("event_stream_attached", at, &[("remoteAddress", json!(remote_address))])
    }
}

/// Converts an event of the history to zero or more Marathon events. `state` has the definitions of apps.
pub fn marathon_events(past: &PastEvent, state: &ClusterState, with_values: bool) -> Vec<MarathonEvent> {
    match past.event {
        Event::ClusterInitialized | Event::LeaderElected { .. } | Event::Agent(_) | Event::Job(_) => {
            Vec::new()
        }
        Event::BrakeEngaged | Event::BrakeReleased { .. } => Vec::new(),
        Event::App(event) => app(event, past.at, state, with_values),
        Event::Deployment(event) => deployment(event, past.at, state),
        Event::TimeCorrected { .. } => Vec::new(),
        Event::Instance(event) if !event.app.owner().is_visible_in_v2() => Vec::new(),
        Event::Instance(event) => instance(event, past.at, state),
    }
}

fn app(event: &AppEvent, at: Timestamp, state: &ClusterState, with_values: bool) -> Vec<MarathonEvent> {
    let (app, mut events) = (json!(event.app.as_str()), Vec::new());
    let is_pod = state.is_pod(&event.app);
    if let Some(origin) = event.origin.as_ref().filter(|_| is_pod)
        && let Some(uri) = &origin.app_uri
    {
        let name = match event.change {
            AppEventKind::Created => "pod_created_event",
            AppEventKind::Removed => "pod_deleted_event",
            _ => "pod_updated_event",
        };
        events.push(MarathonEvent::new(
            name,
            at,
            &[("clientIp", json!(origin.client_ip)), ("uri", json!(uri))],
        ));
    }
    let checks = |version: &AppVersion| version.spec.health_checks.clone();
    if event.change == AppEventKind::Removed {
        let last = state.app_versions(&event.app).map(|(_, version)| checks(version)).last();
        let removed = |_| MarathonEvent::new("remove_health_check_event", at, &[("appId", app.clone())]);
        events.extend(last.unwrap_or_default().iter().map(removed));
        return events;
    }
    let Some(app_version) = state.versions.get(&(event.app.clone(), event.version)) else { return events };
    if let Some(origin) = &event.origin
        && let Some(uri) = origin.app_uri.as_ref().filter(|_| !is_pod)
    {
        let hidden = (!with_values).then(|| app_version.without_values());
        let fields = [
            ("clientIp", json!(origin.client_ip)),
            ("uri", json!(uri)),
            ("appDefinition", Value::Object(app_json(&event.app, hidden.as_ref().unwrap_or(app_version)))),
        ];
        events.push(MarathonEvent::new("api_post_event", at, &fields));
    }
    if matches!(event.change, AppEventKind::Created | AppEventKind::Updated) {
        events.extend(checks(app_version).iter().map(|check| {
            let version = json!(event.version.to_string());
            let fields =
                [("appId", app.clone()), ("version", version), ("healthCheck", health_check_json(check))];
            MarathonEvent::new("add_health_check_event", at, &fields)
        }));
    }
    events
}

fn deployment(event: &DeploymentEvent, at: Timestamp, state: &ClusterState) -> Vec<MarathonEvent> {
    let steps = &event.plan.0.steps;
    let plan = json!({
        "id": event.deployment.as_str(),
        "version": event.version.to_string(),
        "steps": steps.iter().map(|step| step_json(state, step)).collect::<Vec<_>>(),
    });
    let step_event = |name, step: &Step| {
        MarathonEvent::new(name, at, &[("plan", plan.clone()), ("currentStep", step_json(state, step))])
    };
    let end = |name, id: &DeploymentId| {
        MarathonEvent::new(name, at, &[("id", json!(id.as_str())), ("plan", plan.clone())])
    };
    match &event.change {
        DeploymentChange::Started => {
            let group = match event.apps.as_slice() {
                [app] => app.parent(),
                _ => "/",
            };
            let fields = [("groupId", json!(group)), ("version", json!(event.version.to_string()))];
            let changed = MarathonEvent::new("group_change_success", at, &fields);
            let first = steps.first().map(|step| step_event("deployment_info", step));
            [changed].into_iter().chain(first).collect()
        }
        DeploymentChange::StepFinished(done) => {
            let mut steps_from_finished = steps.iter().skip(usize::try_from(*done).unwrap_or(usize::MAX));
            let Some(step) = steps_from_finished.next() else { return Vec::new() };
            let stopped = step.actions.iter().filter(|action| action.kind == ActionKind::Stop);
            let terminated = stopped.map(|action| {
                MarathonEvent::new("app_terminated_event", at, &[("appId", json!(action.app.as_str()))])
            });
            let next = steps_from_finished.next().map(|step| step_event("deployment_info", step));
            terminated.chain([step_event("deployment_step_success", step)]).chain(next).collect()
        }
        DeploymentChange::Finished => vec![end("deployment_success", &event.deployment)],
        DeploymentChange::Cancelled | DeploymentChange::Failed { .. } => {
            let mut ended = state.ended_deployments.iter().map(|(_, ended)| &ended.deployment);
            let row = ended.find(|row| row.id == event.deployment);
            let step = row.and_then(|row| steps.get(usize::try_from(row.steps_done).ok()?));
            let failure = step.map(|step| step_event("deployment_step_failure", step));
            failure.into_iter().chain([end("deployment_failed", &event.deployment)]).collect()
        }
        DeploymentChange::PhaseBegan(_) | DeploymentChange::Paused | DeploymentChange::Resumed => Vec::new(),
    }
}

/// Marathon's condition of an instance with a task in this state.
fn condition(state: TaskState) -> &'static str {
    match state {
        TaskState::Staging => "Staging",
        TaskState::Starting => "Starting",
        TaskState::Running => "Running",
        TaskState::Killing => "Killing",
        TaskState::Finished => "Finished",
        TaskState::Failed => "Failed",
        TaskState::Killed => "Killed",
        TaskState::Error => "Error",
        TaskState::Lost | TaskState::Gone => "Gone",
        TaskState::Dropped => "Dropped",
    }
}

fn instance(event: &InstanceEvent, at: Timestamp, state: &ClusterState) -> Vec<MarathonEvent> {
    let changed = |condition| instance_changed(event, at, condition);
    let task_and_instance_events = |status, message: &str, condition| {
        let status = event.task.as_ref().map(|task| status_update(event, task, at, status, message, state));
        status.into_iter().chain([changed(condition)]).collect()
    };
    match &event.change {
        InstanceChange::Created => vec![changed("Scheduled")],
        InstanceChange::Launched => vec![changed("Provisioned")],
        InstanceChange::StoppingUnhealthy { reason } => {
            let kill = event.task.as_ref().map(|task| unhealthy_kill(event, task, at, reason));
            let killing: Vec<_> = task_and_instance_events("TASK_KILLING", reason, "Killing");
            kill.into_iter().chain(killing).collect()
        }
        InstanceChange::State { state, message, .. } => {
            task_and_instance_events(state.as_str(), message, condition(*state))
        }
        InstanceChange::Stopping { reason } => task_and_instance_events("TASK_KILLING", reason, "Killing"),
        InstanceChange::Unreachable => task_and_instance_events("TASK_UNREACHABLE", "", "Unreachable"),
        InstanceChange::Reachable | InstanceChange::ReturnedToService => {
            task_and_instance_events("TASK_RUNNING", "", "Running")
        }
        InstanceChange::Inactive => vec![changed("UnreachableInactive")],
        InstanceChange::Healthy => health_changed(event, at, true),
        InstanceChange::Unhealthy { .. } => health_changed(event, at, false),
        InstanceChange::CheckFailed { check, .. } => {
            let version = state.versions.get(&(event.app.clone(), event.version));
            let position = usize::try_from(*check).unwrap_or(usize::MAX);
            let check = version.and_then(|version| version.spec.health_checks.get(position));
            let fields = [
                ("appId", json!(event.app.as_str())),
                ("taskId", json!(event.instance.as_str())),
                ("healthCheck", check.map(health_check_json).unwrap_or_default()),
            ];
            vec![MarathonEvent::new("failed_health_check_event", at, &fields)]
        }
        InstanceChange::Drained
        | InstanceChange::StoppedFor { .. }
        | InstanceChange::Relocating { .. }
        | InstanceChange::RelocationCancelled
        | InstanceChange::Restored
        | InstanceChange::GoalChanged
        | InstanceChange::Removed => Vec::new(),
    }
}

fn status_update(
    event: &InstanceEvent,
    task: &TaskLocation,
    at: Timestamp,
    status: &str,
    message: &str,
    state: &ClusterState,
) -> MarathonEvent {
    let spec = state.versions.get(&(event.app.clone(), event.version)).map(|version| &version.spec);
    let addresses = task_addresses(state, &task.agent, spec, &task.ip_addresses);
    let fields = [
        ("slaveId", json!(task.agent.as_str())),
        ("taskId", json!(task.id.as_str())),
        ("taskStatus", json!(status)),
        ("message", json!(message)),
        ("appId", json!(event.app.as_str())),
        ("host", json!(task.host)),
        ("ipAddresses", Value::Array(ip_addresses(addresses))),
        ("ports", json!(task.ports)),
        ("version", json!(event.version.to_string())),
    ];
    MarathonEvent::new("status_update_event", at, &fields)
}

fn instance_changed(event: &InstanceEvent, at: Timestamp, condition: &str) -> MarathonEvent {
    let task = event.task.as_ref();
    let fields = [
        ("instanceId", json!(event.instance.as_str())),
        ("condition", json!(condition)),
        ("runSpecId", json!(event.app.as_str())),
        ("agentId", json!(task.map(|task| task.agent.as_str()))),
        ("host", json!(task.map(|task| task.host.as_str()))),
        ("runSpecVersion", json!(event.version.to_string())),
    ];
    MarathonEvent::new("instance_changed_event", at, &fields)
}

/// `health_status_changed_event` also has `taskId`, which clients for Marathon before 1.5 read.
fn health_changed(event: &InstanceEvent, at: Timestamp, is_healthy: bool) -> Vec<MarathonEvent> {
    let (version, instance) = (json!(event.version.to_string()), json!(event.instance.as_str()));
    let status = [
        ("appId", json!(event.app.as_str())),
        ("taskId", json!(event.task.as_ref().map(|task| task.id.as_str()))),
        ("instanceId", instance.clone()),
        ("version", version.clone()),
        ("alive", json!(is_healthy)),
    ];
    let changed = [
        ("instanceId", instance),
        ("runSpecId", json!(event.app.as_str())),
        ("healthy", json!(is_healthy)),
        ("runSpecVersion", version),
    ];
    vec![
        MarathonEvent::new("health_status_changed_event", at, &status),
        MarathonEvent::new("instance_health_changed_event", at, &changed),
    ]
}

fn unhealthy_kill(event: &InstanceEvent, task: &TaskLocation, at: Timestamp, reason: &str) -> MarathonEvent {
    let fields = [
        ("appId", json!(event.app.as_str())),
        ("taskId", json!(task.id.as_str())),
        ("instanceId", json!(event.instance.as_str())),
        ("version", json!(event.version.to_string())),
        ("reason", json!(reason)),
        ("host", json!(task.host)),
        ("slaveId", json!(task.agent.as_str())),
    ];
    MarathonEvent::new("unhealthy_instance_kill_event", at, &fields)
}
