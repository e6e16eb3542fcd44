//! `POST /api/v1/executor`: Mesos' executor API.
//!
//! Executors have no passwords. One proves who it is with the token in its environment. Since some libraries do not send
//! that, the agent also accepts a connection that one of the executor's processes has opened.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use futures_util::stream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::core::executors::{ExecutorCall, reported_state};
use crate::executors::{EVENTS_MAX, EventStream, ExecutorHost, ExecutorRequest};
use crate::host::task_processes::find_client;
use crate::view::AgentView;
use platformd_base::env::{self, ClientSocket};
use platformd_core::domain::TaskId;
use platformd_core::domain::framework::{ENCODED_BYTES_MAX, MESSAGE_BYTES_MAX};
use platformd_core::mesos::executor::{Call, CallType, Event, EventType};
use platformd_core::mesos::{self, Encoding, RequestError, Source};

/// A subscription lists whole tasks.
const BODY_BYTES_MAX: usize = 8 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Source: Mesos.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// An executor may connect before its driver has reported its start.
const START_WAIT: Duration = Duration::from_secs(5);

struct Server {
    host: Arc<ExecutorHost>,
    view: Arc<AgentView>,
    requires_proof: bool,
    /// A search for the owner of a connection reads all of `/proc`.
    searches: Semaphore,
}

type Refusal = (StatusCode, String);

/// Without `requires_proof`, an executor is the one that its calls name.
pub fn executor_router(host: Arc<ExecutorHost>, view: Arc<AgentView>, requires_proof: bool) -> Router {
    let server = Arc::new(Server { host, view, requires_proof, searches: Semaphore::new(1) });
    Router::new()
        .route("/api/v1/executor", post(respond))
        .route("/slave(1)/api/v1/executor", post(respond))
        .with_state(server)
}

fn bad_request(problem: &str) -> Refusal {
    (StatusCode::BAD_REQUEST, format!("Failed to validate Executor::Call: {problem}"))
}

fn unreadable(error: &RequestError) -> Refusal {
    (StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST), error.to_string())
}

fn header_text(request: &Parts, name: HeaderName) -> Option<&str> {
    request.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

async fn respond(State(server): State<Arc<Server>>, request: Request) -> Result<Response, Refusal> {
    let (request, body) = request.into_parts();
    let proven = if server.requires_proof { Some(server.identify(&request).await?) } else { None };
    let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES_MAX)).await else {
        let text = format!("The body is incomplete, or larger than {BODY_BYTES_MAX} bytes");
        return Err((StatusCode::BAD_REQUEST, text));
    };
    let call: Call = Encoding::decode_call(header_text(&request, header::CONTENT_TYPE), &body)
        .map_err(|error| unreadable(&error))?;
    let named = server.view.find_executor(&call.framework_id.value, &call.executor_id.value);
    if proven.is_some() && proven != named {
        return Err((
            StatusCode::FORBIDDEN,
            "The call names another executor than the one that has sent it".to_owned(),
        ));
    }
    let unknown = || (StatusCode::BAD_REQUEST, "Executor cannot be found".to_owned());
    let executor = named.ok_or_else(unknown)?;
    if let Some(socket) = request.extensions.get::<Arc<ClientSocket>>() {
        socket.keep_open();
    }
    let Some(call) = validate(call)? else { return Ok(StatusCode::ACCEPTED.into_response()) };
    let (stream, response) = if matches!(call, ExecutorCall::Subscribe(_)) {
        let encoding = Encoding::from_accept(header_text(&request, header::ACCEPT))
            .map_err(|error| unreadable(&error))?;
        let (records, receiver) = mpsc::channel(EVENTS_MAX);
        (Some(EventStream { encoding, records }), events(encoding, receiver))
    } else {
        (None, StatusCode::ACCEPTED.into_response())
    };
    let (done, handled) = oneshot::channel();
    let _ = server.host.requests.send(ExecutorRequest { executor, call, stream, done }).await;
    match handled.await {
        Ok(()) => Ok(response),
        Err(_) if server.host.requests.is_closed() => {
            Err((StatusCode::SERVICE_UNAVAILABLE, "Agent is stopping".to_owned()))
        }
        Err(_) => Err(unknown()),
    }
}

fn events(encoding: Encoding, records: mpsc::Receiver<Vec<u8>>) -> Response {
    let records = stream::unfold(records, move |mut records| async move {
        let heartbeat = |_| Some(encoding.record(&Event::new(EventType::Heartbeat)));
        let record = timeout(HEARTBEAT_INTERVAL, records.recv()).await.unwrap_or_else(heartbeat)?;
        Some((Ok::<_, Infallible>(record), records))
    });
    ([(header::CONTENT_TYPE, encoding.media_type())], Body::from_stream(records)).into_response()
}

/// `None` for a call without an effect.
fn validate(call: Call) -> Result<Option<ExecutorCall>, Refusal> {
    let missing = |name: &str| bad_request(&format!("Expecting '{name}' to be present"));
    Ok(Some(match call.r#type.ok_or_else(|| missing("type"))? {
        CallType::Unknown => return Err((StatusCode::NOT_IMPLEMENTED, "Unknown type of call".to_owned())),
        CallType::Heartbeat => return Ok(None),
        CallType::Subscribe => {
            let subscribe = call.subscribe.ok_or_else(|| missing("subscribe"))?;
            subscribe
                .unacknowledged_updates
                .iter()
                .try_for_each(|update| validate_status(&update.status, &call.executor_id))?;
            ExecutorCall::Subscribe(subscribe)
        }
        CallType::Update => {
            let status = call.update.ok_or_else(|| missing("update"))?.status;
            validate_status(&status, &call.executor_id)?;
            ExecutorCall::Update(Box::new(status))
        }
        CallType::Message => {
            let data = call.message.ok_or_else(|| missing("message"))?.data;
            if data.len() > MESSAGE_BYTES_MAX {
                return Err(bad_request(&format!(
                    "A message must not have more than {MESSAGE_BYTES_MAX} bytes"
                )));
            }
            ExecutorCall::Message(data)
        }
    }))
}

fn validate_status(status: &mesos::TaskStatus, executor: &mesos::Id) -> Result<(), Refusal> {
    let problem = if status.uuid.as_ref().is_none_or(|uuid| uuid.len() != 16) {
        "Expecting 'uuid' to be present, with 16 bytes".to_owned()
    } else if status.executor_id.as_ref().is_some_and(|id| id != executor) {
        "ExecutorID in Call does not match ExecutorID in TaskStatus".to_owned()
    } else if status.source != Some(Source::Executor) {
        "Received Call from executor with invalid source, expecting SOURCE_EXECUTOR".to_owned()
    } else if reported_state(status.state).is_none() {
        format!("Received {} from executor, which is not allowed", status.state.name())
    } else if Encoding::Protobuf.encode(status).len() > ENCODED_BYTES_MAX {
        format!(
            "A status must not have more than {ENCODED_BYTES_MAX} bytes; send large results as messages, or store them"
        )
    } else {
        return Ok(());
    };
    Err(bad_request(&problem))
}

impl Server {
    async fn identify(&self, request: &Parts) -> Result<TaskId, Refusal> {
        let token =
            header_text(request, header::AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "));
        let mut executor = token.and_then(|token| self.host.verify(token));
        if let (None, Some(socket)) = (&executor, request.extensions.get::<Arc<ClientSocket>>()) {
            executor = self.owner_of(socket).await;
        }
        let text =
            "Only executors may call this; send 'Authorization: Bearer $MESOS_EXECUTOR_AUTHENTICATION_TOKEN'";
        executor.ok_or_else(|| (StatusCode::UNAUTHORIZED, text.to_owned()))
    }

    async fn owner_of(&self, socket: &ClientSocket) -> Option<TaskId> {
        if let Some(owner) = socket.owner.get() {
            return Some(TaskId::new(owner.as_str()));
        }
        let (peer, local) = (socket.peer, socket.local?);
        let mut changes = self.view.changes();
        let searching = async {
            loop {
                let (started, is_any_starting) = self.view.executor_handles();
                if !started.is_empty() {
                    let _permit = self.searches.acquire().await;
                    if let Some(owner) = env::blocking(move || find_client(peer, local, &started)).await {
                        return Some(owner);
                    }
                }
                if !is_any_starting {
                    return None;
                }
                timeout(START_WAIT, changes.changed()).await.ok()?.ok()?;
            }
        };
        let owner = timeout(BODY_TIMEOUT, searching).await.ok()??;
        let _ = socket.owner.set(owner.to_string());
        Some(owner)
    }
}
