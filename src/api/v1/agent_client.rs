//! Sends requests from this master to the HTTP servers of agents.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{sleep, timeout};

use crate::access::master_access::{AGENT_DIGEST, EXCHANGE_TIMEOUT, MASTER_PATH, MASTER_PROTOCOL};
use crate::context::Context;
use crate::credentials::Presented;
use crate::error::ApiError;
use platformd_base::env::net::TcpStream;
use platformd_base::transport::{Io, send_http};
use platformd_core::domain::{AgentInfo, Level, TaskId};
use platformd_core::state::{AgentAvailability, ClusterState};
use platformd_master::service::{Caller, authorize_output, authorize_task};

/// Longest wait for the agent to respond.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for this master's copy of the state to include a new task.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of agents that are asked for the output of a task that the state no longer contains.
const AGENTS_ASKED_MAX: usize = 200;
/// Maximum size of an error message from an agent.
const MESSAGE_BYTES_MAX: usize = 4096;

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
    client_headers: &HeaderMap,
    upgrade: Option<&str>,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let mut request = Request::builder().method(method).uri(path);
    // Older agents do not recognize masters, and have the same users. No agent may learn a token.
    let is_password = |it: Presented| matches!(it, Presented::Password(_)) && it.token().is_none();
    let is_passed_on =
        !knows_masters(agent) && Presented::in_headers(client_headers).is_some_and(is_password);
    if let Some(authorization) = client_headers.get(header::AUTHORIZATION).filter(|_| is_passed_on) {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    if let Some(protocol) = upgrade {
        request = request.header(header::CONNECTION, "upgrade").header(header::UPGRADE, protocol);
    }
    let request = request.body(Body::empty()).map_err(|error| unreachable(agent, &error))?;
    send(context, agent, request, AGENT_TIMEOUT).await
}

/// Sends a request to an agent, and returns its successful response, which must start within `response_timeout`. Its body
/// may continue for [`EXCHANGE_TIMEOUT`].
pub(super) async fn send(
    context: &Context,
    agent: &AgentInfo,
    request: Request<Body>,
    response_timeout: Duration,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let stream = within(AGENT_TIMEOUT, agent, connect(context, agent)).await?;
    let response = within(response_timeout, agent, exchange(stream, agent, request)).await?;
    let status = response.status();
    if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
        Ok(response)
    } else {
        Err(response_error(agent, response).await)
    }
}

fn knows_masters(agent: &AgentInfo) -> bool {
    agent.level >= Level::RECOVERY
}

/// Opens a connection, and authenticates on it if the agent supports that. See `master_access`.
async fn connect(context: &Context, agent: &AgentInfo) -> Result<Box<dyn Io>, ApiError> {
    let failed = |error: std::io::Error| unreachable(agent, &error);
    let stream = TcpStream::connect(http_address(agent).as_str()).await.map_err(failed)?;
    // Interactive commands send single keystrokes, which must not be delayed.
    let _ = stream.set_nodelay(true);
    if !knows_masters(agent) {
        return Ok(Box::new(stream));
    }
    let mut request = Request::post(MASTER_PATH)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, MASTER_PROTOCOL);
    if let Some(digest) =
        context.store().snapshot().agents.get(&agent.id).and_then(|row| row.identity_token.as_deref())
    {
        request = request.header(AGENT_DIGEST, digest);
    }
    let request = request.body(Body::empty()).map_err(|error| unreachable(agent, &error))?;
    let response = exchange(stream, agent, request).await?;
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => {}
        StatusCode::SERVICE_UNAVAILABLE => return Err(response_error(agent, response).await),
        status => return Err(refused(agent, &status)),
    }
    let stream = hyper::upgrade::on(response).await.map_err(|error| refused(agent, &error))?;
    let connection = authenticate(context, agent, stream).await;
    Ok(connection.map_err(|error| refused(agent, &error))?.into_stream())
}

/// An agent with a key of its own must prove that key.
pub(super) async fn authenticate(
    context: &Context,
    agent: &AgentInfo,
    stream: hyper::upgrade::Upgraded,
) -> std::io::Result<platformd_base::transport::Connection> {
    let own_key = context.store().snapshot().joins.public_key(&agent.id).map(str::parse).transpose();
    context.security.authenticate_agent(TokioIo::new(stream), own_key.map_err(std::io::Error::other)?).await
}

async fn exchange(
    stream: impl Io + 'static,
    agent: &AgentInfo,
    mut request: Request<Body>,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let host = HeaderValue::try_from(http_address(agent)).map_err(|error| unreachable(agent, &error))?;
    request.headers_mut().insert(header::HOST, host);
    send_http(stream, request, sleep(EXCHANGE_TIMEOUT)).await.map_err(|error| unreachable(agent, &error))
}

async fn within<T>(
    limit: Duration,
    agent: &AgentInfo,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let late = |_| unreachable(agent, &format!("no response within {} s", limit.as_secs()));
    timeout(limit, work).await.map_err(late)?
}

fn unreachable(agent: &AgentInfo, why: &dyn Display) -> ApiError {
    let message = format!(
        "Cannot reach agent {} at {}: {why}. Check that it is running, and that its --http is an address that \
         masters can connect to.",
        agent.hostname,
        http_address(agent)
    );
    ApiError::new(StatusCode::BAD_GATEWAY, message)
}

fn refused(agent: &AgentInfo, why: &dyn Display) -> ApiError {
    let message = format!(
        "The server at {} did not accept this master as a master of agent {}: {why}. Check that this agent listens \
         there, and that it has the secret of this cluster.",
        http_address(agent),
        agent.hostname
    );
    ApiError::new(StatusCode::BAD_GATEWAY, message)
}

async fn response_error(agent: &AgentInfo, response: hyper::Response<Incoming>) -> ApiError {
    let status = response.status();
    let text = match Limited::new(response.into_body(), MESSAGE_BYTES_MAX).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).trim().to_owned(),
        Err(_) => status.to_string(),
    };
    match status {
        StatusCode::UNAUTHORIZED => {
            let message = format!(
                "Agent {} refused the user of this request. Upgrade it, or give it the same --http-credentials as masters.",
                agent.hostname
            );
            ApiError::new(StatusCode::BAD_GATEWAY, message)
        }
        _ => ApiError::new(status, format!("Agent {}: {text}", agent.hostname)),
    }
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
    client_headers: &HeaderMap,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let find = |state: &ClusterState| match task_agent(state, task) {
        None if !is_replaced(state, task) => None,
        agent => Some(agent),
    };
    let known = past_task_agent(&*context.read(/* stale */ true).await?, task);
    let agent = if known.is_some() { known } else { wait_for(context, find).await?.flatten() };
    if let Some(agent) = agent {
        return request(context, &agent, Method::GET, path, client_headers, None).await;
    }
    let view = context.read(/* stale */ true).await?;
    let reachable = view.agents.values().filter(|row| row.availability == AgentAvailability::Registered);
    let agents: Vec<_> = reachable.take(AGENTS_ASKED_MAX).map(|row| Arc::clone(&row.info)).collect();
    drop(view);
    let requests =
        agents.iter().map(|agent| request(context, agent, Method::GET, path, client_headers, None));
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

/// Address of the agent's HTTP server. An agent that listens on all interfaces is reached by its host name.
pub(super) fn http_address(agent: &AgentInfo) -> String {
    match agent.http.rsplit_once(':') {
        Some(("0.0.0.0" | "[::]", port)) if agent.hostname.contains(':') => {
            format!("[{}]:{port}", agent.hostname)
        }
        Some(("0.0.0.0" | "[::]", port)) => format!("{}:{port}", agent.hostname),
        _ => agent.http.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::testkit::an_agent;

    #[test]
    fn reaches_agent_on_all_interfaces_by_host_name() {
        let address = |http: &str| {
            http_address(&AgentInfo {
                http: http.to_owned(),
                hostname: "h1".to_owned(),
                ..an_agent("a").info()
            })
        };
        assert_eq!(address("0.0.0.0:5051"), "h1:5051");
        assert_eq!(address("[::]:5051"), "h1:5051");
        assert_eq!(address("10.0.0.1:5051"), "10.0.0.1:5051");
    }
}
