//! Finds the agent of a task, and passes the requests of clients on to it.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request, StatusCode, header};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;

use crate::context::Context;
use crate::error::ApiError;
use platformd_core::domain::{AgentInfo, TaskId};
use platformd_core::state::{AgentAvailability, ClusterState};
use platformd_master::agent_client::AGENT_TIMEOUT;
use platformd_master::service::{Caller, authorize_output, authorize_task};

/// Longest wait for this master's copy of the state to include a new task.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of agents that are asked for the output of a task that the state no longer contains.
pub(super) const AGENTS_ASKED_MAX: usize = 200;

/// Path of a resource of a task on its agent.
pub(super) fn task_path(task: &TaskId, resource: &str) -> String {
    format!("/v1/tasks/{}/{resource}", utf8_percent_encode(task.as_str(), NON_ALPHANUMERIC))
}

/// Sends a request without a body to an agent, and returns its successful response. If `upgrade` is set, asks the agent to
/// upgrade the connection to that protocol.
pub(super) async fn request(
    context: &Context,
    agent: &AgentInfo,
    method: Method,
    path: &str,
    upgrade: Option<&str>,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let mut request = Request::builder().method(method).uri(path);
    if let Some(protocol) = upgrade {
        request = request.header(header::CONNECTION, "upgrade").header(header::UPGRADE, protocol);
    }
    let request = request.body(Body::empty());
    let request = request.map_err(|error| ApiError::new(StatusCode::BAD_GATEWAY, error.to_string()))?;
    Ok(context.agents().send(agent, request, AGENT_TIMEOUT).await?)
}

/// The agent of a task, live or ended, whose sandbox the caller wants to access.
pub(super) async fn find_agent(
    context: &Context,
    caller: &Caller,
    task: &TaskId,
) -> Result<Arc<AgentInfo>, ApiError> {
    caller.note_object(task.as_str());
    authorize_output(&caller.access, task)?;
    let find = |state: &ClusterState| {
        let agent = task_agent(state, task)?;
        Some(authorize_task(&caller.access, state, task).map(|()| agent))
    };
    Ok(wait_for(context, find)
        .await?
        .ok_or_else(|| ApiError::missing(format!("Task '{task}' does not exist")))??)
}

/// `task` may also be the id of a container of a pod.
fn task_agent(state: &ClusterState, task: &TaskId) -> Option<Arc<AgentInfo>> {
    let task = &task.without_container();
    let agent = match state.task(task) {
        Some((_, row)) => &row.agent,
        // Falls back to the latest failed task of each app, which may have been replaced since, and to ended job tasks.
        None => {
            let mut failures = state.apps.values().filter_map(|row| row.last_failure.as_ref());
            let failure = failures.find(|failure| failure.task == *task).map(|failure| &failure.agent);
            let failure = failure.or_else(|| state.agent_of_ended_framework_task(task));
            failure.or_else(|| state.ended_run_task(task).map(|task| &task.agent))?
        }
    };
    state.agents.get(agent).map(|agent| Arc::clone(&agent.info))
}

/// Whether a later task of the same instance exists. The state then never contains this one again.
fn is_replaced(state: &ClusterState, task: &TaskId) -> bool {
    let Some((instance, attempt)) = task.parts() else { return false };
    let latest = state.instances.get(&instance).and_then(|row| row.task.as_ref());
    latest.is_some_and(|latest| latest.attempt > attempt)
}

/// Like [`task_agent`], but also for a removed task that the history of events still names.
fn past_task_agent(state: &ClusterState, task: &TaskId) -> Option<Arc<AgentInfo>> {
    task_agent(state, task).or_else(|| {
        let agent = state.history.agent_of_task(&task.without_container())?;
        state.agents.get(agent).map(|agent| Arc::clone(&agent.info))
    })
}

/// Sends a GET request about a task to its agent. If this master has forgotten the task, asks all agents: one of them
/// may still have its output.
pub(super) async fn get_task_resource(
    context: &Context,
    task: &TaskId,
    path: &str,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let find = |state: &ClusterState| match task_agent(state, task) {
        None if !is_replaced(state, task) => None,
        agent => Some(agent),
    };
    let known = past_task_agent(&*context.read(/* stale */ true).await?, task);
    let agent = if known.is_some() { known } else { wait_for(context, find).await?.flatten() };
    if let Some(agent) = agent {
        return request(context, &agent, Method::GET, path, None).await;
    }
    let view = context.read(/* stale */ true).await?;
    let reachable = view.agents.values().filter(|row| row.availability == AgentAvailability::Registered);
    let agents: Vec<_> = reachable.take(AGENTS_ASKED_MAX).map(|row| Arc::clone(&row.info)).collect();
    drop(view);
    let requests = agents.iter().map(|agent| request(context, agent, Method::GET, path, None));
    let mut responses = requests.collect::<FuturesUnordered<_>>();
    while let Some(response) = responses.next().await {
        if response.is_ok() {
            return response;
        }
    }
    Err(ApiError::missing(format!("Task '{task}' does not exist, and no agent has its output")))
}

/// Waits up to [`REPLICATION_TIMEOUT`] until `find` finds something in this master's copy of the state.
pub(super) async fn wait_for<T>(
    context: &Context,
    find: impl Fn(&ClusterState) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    let mut applied = context.store().applied_index();
    let search = async {
        loop {
            if let Some(found) = find(&*context.read(/* stale */ true).await?) {
                return Ok(Some(found));
            }
            if applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    timeout(REPLICATION_TIMEOUT, search).await.unwrap_or(Ok(None))
}
