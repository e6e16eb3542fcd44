//! Events of the history as JSON, for `/v1/events`.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::app::canonical;
use platformd_core::domain::{AppId, AppVersion, EnvKey, KeyChangeAction, TaskState, name_for_address};
use platformd_core::state::event::{
    AgentChange, AgentEvent, AppEvent, AppEventKind, DeploymentChange, DeploymentEvent, InstanceChange,
    InstanceEvent, JobChange, JobEvent,
};
use platformd_core::state::{ClusterState, Event, PastEvent, ReleaseReason};

/// What an event is about, for filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A user changed an app.
    Change,
    Deployment,
    Instance,
    /// A run of a job started, ended or was skipped.
    Job,
    /// An instance has a problem, or a run of a job failed.
    Failure,
    Agent,
    Cluster,
}

impl EventKind {
    pub const ALL: [Self; 7] = [
        Self::Change,
        Self::Deployment,
        Self::Instance,
        Self::Job,
        Self::Failure,
        Self::Agent,
        Self::Cluster,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Change => "change",
            Self::Deployment => "deployment",
            Self::Instance => "instance",
            Self::Job => "job",
            Self::Failure => "failure",
            Self::Agent => "agent",
            Self::Cluster => "cluster",
        }
    }

    /// `None` for events that only matter inside of platformd.
    pub fn of(event: &Event) -> Option<Self> {
        Some(match event {
            Event::ClusterInitialized | Event::LeaderElected { .. } => Self::Cluster,
            Event::BrakeEngaged | Event::BrakeReleased { .. } => Self::Cluster,
            Event::Agent(agent) if agent.change == AgentChange::HeldPortsChanged => return None,
            Event::Agent(_) => Self::Agent,
            Event::TimeCorrected { .. } => Self::Cluster,
            Event::App(_) => Self::Change,
            Event::Deployment(_) => Self::Deployment,
            Event::Instance(instance) => match instance.change {
                InstanceChange::GoalChanged
                | InstanceChange::Removed
                | InstanceChange::CheckFailed { .. } => {
                    return None;
                }
                _ if instance.change.is_problem() => Self::Failure,
                _ => Self::Instance,
            },
            Event::Job(job) => match job.change {
                JobChange::Created | JobChange::Updated | JobChange::Deleted => Self::Change,
                JobChange::RunEnded { failure: Some(_), .. } => Self::Failure,
                _ => Self::Job,
            },
        })
    }
}

/// Whether an event is about `app`, or about an app in the group with that path. The job `a.b` counts as `/a/b`.
pub fn is_about(event: &Event, app: &AppId) -> bool {
    let is_in = |id: &AppId| {
        id == app || id.as_str().strip_prefix(app.as_str()).is_some_and(|rest| rest.starts_with('/'))
    };
    match event {
        Event::TimeCorrected { .. } => false,
        Event::App(event) => is_in(&event.app),
        Event::Deployment(event) => event.apps.iter().any(is_in),
        Event::Instance(event) => is_in(&event.app),
        Event::Job(event) => AppId::run_prefix(&event.job).starts_with(&format!("{app}/")),
        Event::ClusterInitialized | Event::LeaderElected { .. } | Event::Agent(_) => false,
        Event::BrakeEngaged | Event::BrakeReleased { .. } => false,
    }
}

/// `None` for events that only matter inside of platformd.
pub fn event_json(past: &PastEvent, state: &ClusterState) -> Option<Value> {
    let kind = EventKind::of(past.event)?;
    let (name, message, mut map) = match past.event {
        Event::ClusterInitialized => ("cluster_initialized", "was initialized".to_owned(), Map::new()),
        Event::LeaderElected { master, term } => {
            let mut map = Map::new();
            map.insert("member".to_owned(), json!(master));
            map.insert("term".to_owned(), json!(term));
            ("leader_elected", format!("became leader in term {term}"), map)
        }
        Event::BrakeEngaged => (
            "brake_engaged",
            "engaged the brake, because many agents were lost at once".to_owned(),
            Map::new(),
        ),
        Event::BrakeReleased { reason, .. } => {
            let message = match reason {
                ReleaseReason::User => "released the brake on request",
                ReleaseReason::AgentsReturned => "released the brake, because agents have returned",
                ReleaseReason::TimePassed => "released the brake, because --brake-time has passed",
            };
            ("brake_released", message.to_owned(), Map::new())
        }
        Event::Agent(event) => agent(event, state),
        Event::App(event) => app(event, state),
        Event::Deployment(event) => deployment(event),
        Event::Instance(event) => instance(event, state),
        Event::Job(event) => job(event),
        Event::TimeCorrected { from, to } => (
            "time_corrected",
            format!("time was set back from {from} to {to}, the leader's clock"),
            Map::new(),
        ),
    };
    if let Some(user) = user(past.event) {
        map.insert("user".to_owned(), json!(user));
    }
    map.insert("id".to_owned(), json!(past.id.to_string()));
    map.insert("kind".to_owned(), json!(kind.as_str()));
    map.insert("eventType".to_owned(), json!(name));
    map.insert("timestamp".to_owned(), json!(past.at.to_string()));
    map.insert("message".to_owned(), json!(message));
    Some(Value::Object(map))
}

fn user(event: &Event) -> Option<&Arc<str>> {
    match event {
        Event::ClusterInitialized | Event::LeaderElected { .. } | Event::BrakeEngaged => None,
        Event::BrakeReleased { user, .. } => user.as_ref(),
        Event::Agent(event) => event.user.as_ref(),
        Event::App(event) => event.user.as_ref(),
        Event::Deployment(event) => event.user.as_ref(),
        Event::Instance(event) => event.user.as_ref(),
        Event::Job(event) => event.user.as_ref(),
        Event::TimeCorrected { .. } => None,
    }
}

/// The `eventType`, the message and the other fields of an event.
type EventParts = (&'static str, String, Map<String, Value>);

fn by(user: Option<&Arc<str>>) -> String {
    user.map(|user| format!(" by {user}")).unwrap_or_default()
}

/// Appends a cause, if there is one.
fn with_cause(what: &str, cause: &str) -> String {
    if cause.is_empty() { what.to_owned() } else { format!("{what}: {cause}") }
}

fn agent(event: &AgentEvent, state: &ClusterState) -> EventParts {
    let by = by(event.user.as_ref());
    let (name, message) = match &event.change {
        AgentChange::Joined => ("agent_joined", "joined the cluster".to_owned()),
        AgentChange::Registered => ("agent_registered", "registered again".to_owned()),
        AgentChange::Unreachable => ("agent_unreachable", "is unreachable".to_owned()),
        AgentChange::HeldPortsChanged => ("agent_ports_changed", "has other free ports".to_owned()),
        AgentChange::ConditionsChanged(conditions) if conditions.is_empty() => {
            ("agent_condition", "has no problems any more".to_owned())
        }
        AgentChange::ConditionsChanged(conditions) => {
            let all: Vec<&str> = conditions.messages().map(String::as_str).collect();
            ("agent_condition", format!("reports: {}", all.join("; ")))
        }
        AgentChange::Draining { deadline: None } => ("agent_draining", format!("is being drained{by}")),
        AgentChange::Draining { deadline: Some(at) } => {
            ("agent_draining", format!("is being drained{by}, until {at} at the latest"))
        }
        AgentChange::Activated => ("agent_activated", format!("was activated{by}")),
        AgentChange::Removed => ("agent_removed", format!("was removed{by}")),
    };
    let mut map = Map::new();
    map.insert("agentId".to_owned(), json!(event.agent.as_str()));
    map.insert("host".to_owned(), json!(event.host));
    let machine =
        state.agents.get(&event.agent).and_then(|row| name_for_address(row.machine_name(), &event.host));
    map.extend(machine.map(|name| ("machine".to_owned(), json!(name))));
    (name, message, map)
}

/// The definitions before and after a change. `None` if they are no longer stored.
fn versions<'a>(event: &'a AppEvent, state: &'a ClusterState) -> Option<(&'a AppVersion, &'a AppVersion)> {
    let mut versions = state.app_versions(&event.app).take_while(|(version, _)| *version <= event.version);
    let (mut before, mut after) = (None, versions.next()?);
    for version in versions {
        before = Some(std::mem::replace(&mut after, version));
    }
    let (version, after) = after;
    let (_, before) = before.filter(|_| version == event.version)?;
    Some((before, after))
}

/// What an update changed, such as `image web:2, env`.
fn changed_fields(before: &AppVersion, after: &AppVersion) -> String {
    let image = after.spec.image().filter(|image| before.spec.image() != Some(*image));
    let (old, new) = (canonical(&before.spec), canonical(&after.spec));
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).map(String::as_str).collect();
    let is_changed = |name: &&str| *name != "instances" && old.get(*name) != new.get(*name);
    let changed = names.into_iter().filter(is_changed).map(|name| match image {
        Some(image) if name == "container" => format!("image {image}"),
        _ => name.to_owned(),
    });
    changed.collect::<Vec<_>>().join(", ")
}

/// Keys of the key/value store that the app uses and whose values differ between the two versions.
fn changed_keys<'a>(before: &AppVersion, after: &'a AppVersion) -> BTreeSet<&'a str> {
    let is_changed = |(name, source): &(&String, &EnvKey)| {
        let old = before.spec.env_keys.get(*name);
        old.is_some_and(|old| old.key == source.key && old.value != source.value)
    };
    let variables = after.spec.env_keys.iter().filter(is_changed).map(|(_, source)| source.key.as_str());
    let files = after.spec.file_keys().filter(|(_, file)| {
        before.spec.file_keys().any(|(_, old)| old.key == file.key && old.index != file.index)
    });
    variables.chain(files.map(|(_, file)| file.key.as_str())).collect()
}

fn update_message(event: &AppEvent, state: &ClusterState) -> String {
    if let Some(failure) = &event.failure {
        return format!("was rolled back automatically, because {failure}");
    }
    let by = by(event.user.as_ref());
    let Some((before, after)) = versions(event, state) else { return format!("was changed{by}") };
    let (fields, keys) = (changed_fields(before, after), changed_keys(before, after));
    let revisions = after.spec.secret_revisions.iter();
    let secrets =
        revisions.filter(|(name, revision)| before.spec.secret_revisions.get(*name) != Some(*revision));
    let secrets: BTreeSet<&str> = secrets.map(|(name, _)| name.as_str()).collect();
    if !fields.is_empty() || (keys.is_empty() && secrets.is_empty()) {
        return with_cause(&format!("was changed{by}"), &fields);
    }
    let is_signalled = after.spec.upgrade.options.on_key_change() == KeyChangeAction::Signal
        && before.spec.secret_revisions.len() == after.spec.secret_revisions.len();
    let what = if is_signalled { "got SIGHUP" } else { "restarted" };
    let lists = [("key", keys), ("secret", secrets)].into_iter().filter(|(_, names)| !names.is_empty());
    let lists = lists.map(|(noun, names)| {
        let plural = if names.len() > 1 { "s" } else { "" };
        format!("{noun}{plural} {}", Vec::from_iter(names).join(", "))
    });
    format!("{what}{by}, because {} changed", lists.collect::<Vec<_>>().join(" and "))
}

fn app(event: &AppEvent, state: &ClusterState) -> EventParts {
    let by = by(event.user.as_ref());
    let mut map = Map::new();
    let (name, message) = match event.change {
        AppEventKind::Created => ("app_created", format!("was created{by}")),
        AppEventKind::Updated => ("app_updated", update_message(event, state)),
        AppEventKind::Scaled { from, to } => {
            map.insert("from".to_owned(), json!(from));
            map.insert("to".to_owned(), json!(to));
            // A change that replaces no instance, such as that of a priority, is recorded as scaling.
            let is_other = from == to
                && versions(event, state).is_some_and(|(old, new)| !changed_fields(old, new).is_empty());
            let scaled = format!("was scaled from {from} to {to} instances{by}");
            ("app_scaled", if is_other { update_message(event, state) } else { scaled })
        }
        AppEventKind::Autoscaled { from, to, cause } => {
            map.extend([("from".to_owned(), json!(from)), ("to".to_owned(), json!(to))]);
            ("app_autoscaled", format!("was autoscaled from {from} to {to} instances: {cause}"))
        }
        AppEventKind::AutoscalingChanged(policy) => {
            let now = policy.map_or_else(|| "off".to_owned(), |policy| policy.to_string());
            ("app_autoscaling_changed", format!("had its autoscaling changed{by}: {now}"))
        }
        AppEventKind::Restarted => ("app_restarted", format!("was restarted{by}")),
        AppEventKind::Removed => ("app_deleted", format!("was deleted{by}")),
        AppEventKind::DelayReset => ("app_delay_reset", format!("starts without delay{by}")),
    };
    map.insert("appId".to_owned(), json!(event.app.as_str()));
    map.insert("version".to_owned(), json!(event.version.to_string()));
    (name, message, map)
}

fn job(event: &JobEvent) -> EventParts {
    let by = by(event.user.as_ref());
    let mut map = Map::new();
    map.insert("jobId".to_owned(), json!(event.job.as_str()));
    if let JobChange::RunStarted { run } | JobChange::RunEnded { run, .. } = &event.change {
        map.insert("runId".to_owned(), json!(run.as_str()));
    }
    let (name, message) = match &event.change {
        JobChange::Created => ("job_created", format!("was created{by}")),
        JobChange::Updated => ("job_updated", format!("was changed{by}")),
        JobChange::Deleted => ("job_deleted", format!("was deleted{by}")),
        JobChange::RunStarted { run } => ("run_started", format!("run {run} started{by}")),
        JobChange::RunSkipped { due, reason } => {
            ("run_skipped", with_cause(&format!("no run for {due}"), reason))
        }
        JobChange::RunEnded { run, failure: None } => ("run_succeeded", format!("run {run} succeeded")),
        JobChange::RunEnded { run, failure: Some(reason) } => {
            ("run_failed", with_cause(&format!("run {run} failed"), &format!("{reason}{by}")))
        }
    };
    (name, message, map)
}

fn deployment(event: &DeploymentEvent) -> EventParts {
    let mut map = Map::new();
    let (name, message) = match &event.change {
        DeploymentChange::Started => ("deployment_started", "deployment started".to_owned()),
        DeploymentChange::StepFinished(step) => {
            let number = step.saturating_add(1);
            map.insert("step".to_owned(), json!(number));
            ("deployment_step_finished", format!("step {number} of the deployment finished"))
        }
        DeploymentChange::Finished => ("deployment_finished", "deployment finished".to_owned()),
        DeploymentChange::Failed { reason } => {
            map.insert("reason".to_owned(), json!(reason));
            ("deployment_failed", format!("deployment is rolled back, because {reason}"))
        }
        DeploymentChange::PhaseBegan(phase) => {
            map.insert("phase".to_owned(), json!(phase.as_str()));
            ("deployment_phase_began", format!("phase {} of the upgrade began", phase.as_str()))
        }
        DeploymentChange::Paused => {
            ("deployment_paused", format!("upgrade was paused{}", by(event.user.as_ref())))
        }
        DeploymentChange::Resumed => {
            ("deployment_resumed", format!("upgrade was resumed{}", by(event.user.as_ref())))
        }
        DeploymentChange::Cancelled => {
            ("deployment_cancelled", format!("deployment was cancelled{}", by(event.user.as_ref())))
        }
    };
    map.insert("deploymentId".to_owned(), json!(event.deployment.as_str()));
    map.insert("version".to_owned(), json!(event.version.to_string()));
    if let [app] = event.apps.as_slice() {
        map.insert("appId".to_owned(), json!(app.as_str()));
    }
    map.insert("apps".to_owned(), json!(event.apps));
    (name, message, map)
}

fn instance(event: &InstanceEvent, state: &ClusterState) -> EventParts {
    let label = event.task.as_ref().map(|task| state.label_or(&task.agent, &task.host));
    let host = label.as_deref().unwrap_or("an agent");
    let by = by(event.user.as_ref());
    let (name, message) = match &event.change {
        InstanceChange::Created => ("instance_created", "instance created".to_owned()),
        InstanceChange::Launched => ("instance_placed", format!("instance placed on {host}")),
        InstanceChange::State { state, message, .. } => state_message(*state, host, message),
        InstanceChange::CheckFailed { cause, .. } => {
            ("instance_check_failed", with_cause("health check failed", cause))
        }
        InstanceChange::Healthy => ("instance_healthy", format!("instance on {host} is healthy")),
        InstanceChange::Unhealthy { cause } => {
            ("instance_unhealthy", with_cause(&format!("instance on {host} is unhealthy"), cause))
        }
        InstanceChange::Stopping { reason } => (
            "instance_stopping",
            with_cause(&format!("instance on {host} is stopping"), &format!("{reason}{by}")),
        ),
        InstanceChange::StoppedFor { app } => (
            "instance_preempted",
            format!("instance on {host} is stopped for {app}, which has a higher priority"),
        ),
        InstanceChange::StoppingUnhealthy { reason } => (
            "instance_replaced",
            with_cause(&format!("unhealthy instance on {host} is being replaced"), reason),
        ),
        InstanceChange::Drained => ("instance_drained", format!("instance on {host} has no open requests")),
        InstanceChange::ReturnedToService => {
            ("instance_returned", format!("instance on {host} is needed again"))
        }
        InstanceChange::Relocating { reason } => {
            ("instance_relocating", with_cause(&format!("instance on {host} is relocating"), reason))
        }
        InstanceChange::RelocationCancelled => {
            ("instance_relocation_cancelled", format!("instance stays on {host}"))
        }
        InstanceChange::Unreachable => {
            ("instance_unreachable", format!("instance is unreachable, like its agent {host}"))
        }
        InstanceChange::Reachable => ("instance_reachable", format!("instance on {host} is reachable again")),
        InstanceChange::Inactive => {
            ("instance_inactive", format!("instance on unreachable agent {host} is being replaced"))
        }
        InstanceChange::Restored => ("instance_restored", format!("instance on {host} is counted again")),
        InstanceChange::GoalChanged => ("instance_goal_changed", "instance has another goal".to_owned()),
        InstanceChange::Removed => ("instance_removed", "instance removed".to_owned()),
    };
    let mut map = Map::new();
    map.insert("appId".to_owned(), json!(event.app.as_str()));
    map.insert("instanceId".to_owned(), json!(event.instance.as_str()));
    map.insert("version".to_owned(), json!(event.version.to_string()));
    if let Some(task) = &event.task {
        map.insert("taskId".to_owned(), json!(task.id.as_str()));
        map.insert("agentId".to_owned(), json!(task.agent.as_str()));
        map.insert("host".to_owned(), json!(task.host));
    }
    (name, message, map)
}

fn state_message(state: TaskState, host: &str, message: &str) -> (&'static str, String) {
    let (name, what) = match state {
        TaskState::Staging => ("instance_staging", "is being prepared"),
        TaskState::Starting => ("instance_starting", "is starting"),
        TaskState::Running => ("instance_running", "is running"),
        TaskState::Killing => ("instance_stopping", "is stopping"),
        TaskState::Finished => ("instance_finished", "finished"),
        TaskState::Killed => ("instance_stopped", "was stopped"),
        TaskState::Failed => ("instance_failed", "failed"),
        TaskState::Error => ("instance_failed", "could not be started"),
        TaskState::Lost | TaskState::Gone | TaskState::Dropped => ("instance_failed", "was lost"),
    };
    (name, with_cause(&format!("instance on {host} {what}"), message))
}
