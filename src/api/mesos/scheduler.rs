//! `POST /api/v1/scheduler`: the calls of frameworks, and their streams of events.
//!
//! A standby redirects SUBSCRIBE, and forwards all other calls: some clients do not follow a redirect for those.

mod calls;
mod container;
mod events;
mod tasks;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};

use super::master::redirect_to_leader;
use super::wire::{MesosError, accepted_encoding, master_info};
use crate::access::caller_of;
use crate::context::Context;
use crate::credentials::Credential;
use crate::extract::read_body;
use crate::http::compression::Streaming;
use crate::http::headers::VIA;
use crate::leader_proxy::forward_to_leader;
use crate::server::connections::Connection;
use platformd_base::env::random_uuid;
use platformd_core::domain::FrameworkId;
use platformd_core::mesos::Encoding;
use platformd_core::mesos::scheduler::{Call, CallType};
use platformd_master::frameworks::{CallError, CallOrigin, FrameworkCall};
use platformd_master::service::Caller;

const STREAM_ID: HeaderName = HeaderName::from_static("mesos-stream-id");

pub(super) async fn handle(State(context): State<Context>, request: Request) -> Result<Response, MesosError> {
    let (parts, body) = request.into_parts();
    let caller = caller_of(&parts)?;
    let content_type =
        parts.headers.get(header::CONTENT_TYPE).map(|value| value.to_str().unwrap_or_default());
    Encoding::from_content_type(content_type)?;
    let body = read_body(body).await?;
    let call: Call = Encoding::decode_call(content_type, &body)?;
    let kind = call.r#type.ok_or_else(|| calls::invalid("Expecting 'type' to be present"))?;
    if context.is_leader() || context.frameworks.is_serving() {
        return match kind {
            // Boxed, so that the future of the frequent calls stays small.
            CallType::Subscribe => Box::pin(subscribe(&context, &parts, &caller, call)).await,
            _ => carry_out(&context, &parts, &caller, kind, call).await,
        };
    }
    caller.note_unchanged();
    let leadership = context.leadership();
    let is_elected =
        leadership.leader.as_ref().is_some_and(|leader| leader.node == context.local_master.node);
    if is_elected || parts.headers.contains_key(VIA) {
        return Err(CallError::NotLeading.into());
    }
    if kind == CallType::Subscribe || leadership.leader.is_none() {
        return redirect_to_leader(&context, parts.uri.path_and_query().map_or("", |target| target.as_str()));
    }
    let response = forward_to_leader(&context, Request::from_parts(parts, Body::from(body))).await;
    // Clients repeat a call after 503, which is safe for all of them.
    response.map_err(|error| MesosError::new(StatusCode::SERVICE_UNAVAILABLE, error.message()))
}

/// The name of the user or token, if the request has credentials.
fn principal<'a>(parts: &Parts, caller: &'a Caller) -> Option<&'a str> {
    caller.user.as_deref().filter(|_| parts.extensions.get::<Credential>().is_some())
}

async fn subscribe(
    context: &Context,
    parts: &Parts,
    caller: &Caller,
    call: Call,
) -> Result<Response, MesosError> {
    let subscribe = call.subscribe.ok_or_else(|| calls::invalid("Expecting 'subscribe' to be present"))?;
    calls::check_identity(call.framework_id.as_ref(), &subscribe, principal(parts, caller))?;
    let encoding = accepted_encoding(&parts.headers)?;
    if parts.headers.contains_key(STREAM_ID) {
        return Err(MesosError::bad_request(
            "Subscribe calls should not include the 'Mesos-Stream-Id' header",
        ));
    }
    let open = parts.extensions.get::<Arc<Connection>>().map(Connection::open_stream);
    if matches!(open, Some(None)) {
        return Err(MesosError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "This master has too many open event streams",
        ));
    }
    let given = call.framework_id.map(|id| id.value).filter(|id| !id.is_empty());
    let id = FrameworkId::new(given.unwrap_or_else(|| format!("{}-0000", random_uuid())));
    caller.note_object(format!("framework {id}"));
    let state = context.store().snapshot();
    let subscribed =
        match calls::registration(&state, id.clone(), *subscribe, caller, principal(parts, caller)) {
            Ok(registration) => {
                let abilities = registration.info.abilities;
                context.frameworks.subscribe(registration).await.map(|stream| (stream, abilities))
            }
            Err(message) => Err(CallError::Refused(message)),
        };
    let (events, abilities) = match subscribed {
        Ok(subscribed) => subscribed,
        // As in Mesos, a refusal is a stream with one event.
        Err(CallError::Refused(message)) => {
            caller.notes.deny();
            tracing::warn!(
                framework = id.as_str().escape_default().to_string(),
                message,
                "refused a framework"
            );
            let error = Bytes::from(encoding.record(&events::error(message)));
            return Ok(stream_response(encoding, &random_uuid().to_string(), stream::iter([error])));
        }
        Err(error) => return Err(error.into()),
    };
    let stream_id = events.id().to_owned();
    let first =
        Bytes::from(encoding.record(&events::subscribed(&id, master_info(&context.local_master, &state))));
    let store = Arc::clone(context.store());
    let later = stream::unfold((events, open), async |(mut events, open)| {
        Some((events.next().await?, (events, open)))
    });
    let later = later.map(move |batch| {
        // UPDATE_FRAMEWORK may have changed them.
        let abilities = store.snapshot().frameworks.active(&id).map_or(abilities, |row| row.info.abilities);
        let messages = batch.into_iter().flat_map(|event| events::encode(event, abilities));
        let mut records = Vec::new();
        messages.for_each(|message| encoding.append_record(&message, &mut records));
        Bytes::from(records)
    });
    Ok(stream_response(encoding, &stream_id, stream::iter([first]).chain(later)))
}

fn stream_response(
    encoding: Encoding,
    stream_id: &str,
    records: impl futures_util::Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let body = Body::from_stream(records.map(Ok::<_, Infallible>));
    let mut response = ([(header::CONTENT_TYPE, encoding.media_type())], body).into_response();
    response.headers_mut().extend(HeaderValue::try_from(stream_id).map(|id| (STREAM_ID, id)));
    response.extensions_mut().insert(Streaming);
    response
}

async fn carry_out(
    context: &Context,
    parts: &Parts,
    caller: &Caller,
    kind: CallType,
    call: Call,
) -> Result<Response, MesosError> {
    let id =
        call.framework_id.as_ref().ok_or_else(|| calls::invalid("Expecting 'framework_id' to be present"))?;
    let (framework, principal) = (FrameworkId::new(id.value.as_str()), principal(parts, caller));
    let stream = parts.headers.get(STREAM_ID).map(|value| value.to_str().unwrap_or_default());
    let origin =
        CallOrigin { framework: &framework, stream, access: &caller.access, principal, notes: &caller.notes };
    let (frameworks, state) = (&context.frameworks, context.store().snapshot());
    caller.note_object(format!("framework {framework}: {}", kind.name()));
    if kind == CallType::UpdateFramework {
        let update = call
            .update_framework
            .ok_or_else(|| calls::invalid("Expecting 'update_framework' to be present"))?;
        calls::check_identity(Some(id), &update, principal)?;
        frameworks.call(origin, FrameworkCall::Nothing).await?;
        calls::check_unchanged(&state, &framework, &update)?;
        let registration = calls::registration(&state, framework.clone(), *update, caller, principal);
        let updated =
            Box::pin(frameworks.update(origin, registration.map_err(MesosError::bad_request)?)).await;
        if matches!(updated, Err(CallError::Refused(_))) {
            caller.notes.deny();
        }
        updated?;
        return Ok(StatusCode::OK.into_response());
    }
    let call = calls::decode(kind, call, state.frameworks.active(&framework))?;
    drop(state);
    let is_audited = match &call {
        FrameworkCall::Accept { tasks, .. } => !tasks.is_empty(),
        call => matches!(
            call,
            FrameworkCall::Kill { .. } | FrameworkCall::Shutdown { .. } | FrameworkCall::Teardown
        ),
    };
    if !is_audited {
        caller.note_unchanged();
    }
    frameworks.call(origin, call).await?;
    Ok(StatusCode::ACCEPTED.into_response())
}

impl From<CallError> for MesosError {
    fn from(error: CallError) -> Self {
        let status = match error {
            CallError::UnknownFramework
            | CallError::NoStreamId
            | CallError::OtherStreamId
            | CallError::Refused(_) => StatusCode::BAD_REQUEST,
            CallError::NotSubscribed => StatusCode::FORBIDDEN,
            CallError::Busy => StatusCode::TOO_MANY_REQUESTS,
            CallError::NotLeading => StatusCode::SERVICE_UNAVAILABLE,
            CallError::Service(error) => return error.into(),
        };
        Self::new(status, error.to_string())
    }
}
