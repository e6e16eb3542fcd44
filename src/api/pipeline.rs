//! The steps that every request to a master passes before and after its handler.

mod old_masters;
mod wait;

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use tokio::time::Instant;

use crate::access::{self, AuditEntry, cross_origin};
use crate::context::Context;
use crate::credentials::Credential;
use crate::datacenters;
use crate::error::ApiError;
use crate::extract::{self, BODY_BYTES_MAX, Query};
use crate::http::headers::warn;
use crate::leader_proxy;
use crate::route::{Resolved, Route, ServedBy};
use crate::server::connections::Connection;
use crate::server::{response_memory, write_request};
use platformd_base::env::ClientSocket;
use platformd_master::service::ServiceError;

/// Responds to a request, and counts it under the `pattern` that its path has matched.
pub(crate) async fn handle(
    context: Context,
    pattern: Option<&'static str>,
    resolved: Resolved,
    request: Request,
) -> Response {
    let started_at = Instant::now();
    let metrics = context.metrics.api();
    let _active = metrics.begin();
    let (method, route) = (request.method().clone(), resolved.route);
    let socket = route
        .rules
        .keeps_open_after_accepted
        .then(|| request.extensions().get::<Arc<ClientSocket>>().cloned());
    let responding = AssertUnwindSafe(respond(&context, resolved, request)).catch_unwind();
    let mut response = responding.await.unwrap_or_else(|cause| panicked(&*cause));
    if route.rules.keeps_open_after_accepted && response.status() == StatusCode::ACCEPTED {
        // Schedulers send all their calls over one connection, however long it has been idle. The response is empty, so it
        // needs no headers for browsers and caches.
        socket.flatten().inspect(|socket| socket.keep_open());
    } else {
        (route.rules.add_headers)(&context, response.headers_mut());
    }
    metrics.answered(method.as_str(), pattern, response.status().as_u16(), started_at.elapsed());
    response
}

async fn respond(context: &Context, resolved: Resolved, mut request: Request) -> Response {
    let route = resolved.route;
    let admitted = access::admit(context, &resolved, &mut request).await;
    request.extensions_mut().insert(resolved);
    let context = &match admitted.and_then(|context| check_head(route, &request).map(|()| context)) {
        Ok(context) => context,
        Err(error) if error.is_refusal() => {
            let response = access::refusal(route, request.headers(), error);
            AuditEntry::end(AuditEntry::begin(context, &request), &response);
            return response;
        }
        Err(error) => return error.into_response(),
    };
    if let Some(response) = (route.rules.invalid_path)(request.uri()) {
        return response;
    }
    if let Some(name) = datacenters::other_datacenter(context, route, request.uri()) {
        return Box::pin(datacenters::forward(context, route, &name, request)).await;
    }
    if route.served_by == ServedBy::AnyMasterIfRead && route.is_read(request.method()) {
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        let entry = AuditEntry::begin(context, &request);
        let response = call_until_revoked(context, route, request).await;
        AuditEntry::end(entry, &response);
        return response_memory::limit(response, connection, /* is_read */ true).await;
    }
    let locally = |request| respond_locally(context, route, request);
    // Boxed, since these futures are large, and thousands of blocking queries would each hold their memory.
    if route.served_by == ServedBy::AnyMaster {
        return Box::pin(locally(request)).await;
    }
    let wait = match wait::Wait::of(route, &request) {
        Ok(wait) => wait,
        Err(error) => return error.into_response(),
    };
    let response = Box::pin(leader_proxy::forward_unless_leader(context, route, request, locally)).await;
    let Some(wait) = wait else { return response };
    Box::pin(wait.for_result(context, response)).await
}

/// For handlers that may take as long as the client wants.
async fn call_until_revoked(context: &Context, route: &'static Route, request: Request) -> Response {
    let credential = request.extensions().get::<Credential>().cloned();
    tokio::select! {
        biased;
        response = route.call(request, Arc::clone(context)) => response,
        rejection = access::revoked(Arc::clone(context), credential) => {
            access::refusal(route, &HeaderMap::new(), rejection.into())
        }
    }
}

fn check_head(route: &Route, request: &Request) -> Result<(), ApiError> {
    cross_origin::check_write(request)?;
    let is_too_large = |size| size > BODY_BYTES_MAX as u64;
    if !route.is_upload && extract::declared_length(request.headers()).is_some_and(is_too_large) {
        return Err(extract::too_large());
    }
    write_request::check_dry_run(route, request)
}

/// Runs the handler within the limits of time and memory. Warns about boolean query parameters such as `force=1`, which
/// count as false.
async fn respond_locally(context: &Context, route: &'static Route, request: Request) -> Response {
    let query = Query::of(request.uri());
    let warnings = if route.rules.warns_about_flags { query.invalid_flags() } else { Vec::new() };
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    let is_read = route.is_read(request.method());
    let may_stream = matches!(route.served_by, ServedBy::AnyMaster | ServedBy::LeaderUnlessStream);
    let credential = request.extensions().get::<Credential>().filter(|_| may_stream).cloned();
    let entry = AuditEntry::begin(context, &request);
    let response = match check_query(route, &query) {
        Err(error) => error.into_response(),
        Ok(()) if route.is_upload => call_until_revoked(context, route, request).await,
        Ok(()) => {
            let responding = route.call(request, Arc::clone(context));
            let response = tokio::time::timeout(leader_proxy::WORK_TIMEOUT, responding).await;
            response.unwrap_or_else(|_| timed_out(is_read))
        }
    };
    AuditEntry::end(entry, &response);
    let response = access::end_on_revocation(context, credential, response);
    let mut response = old_masters::name_in(context, response).await;
    warn(&mut response, &warnings);
    response_memory::limit(response, connection, is_read).await
}

/// Rejects unknown query parameters of platformd's own API. The other dialects ignore them, as their originals do.
fn check_query(route: &Route, query: &Query) -> Result<(), ApiError> {
    if !route.rules.rejects_unknown_parameters || route.is_refusal() {
        return Ok(());
    }
    let is_common = |name: &&str| ["dc", "accept"].contains(name) || route.has_wait_parameter(name);
    let Some(name) =
        query.names().find(|name| !is_common(name) && route.query.iter().all(|known| known != name))
    else {
        return Ok(());
    };
    let waits = ["wait", "waitSeconds"].into_iter().filter(|name| route.has_wait_parameter(name));
    let known = Vec::from_iter(route.query.iter().copied().chain(waits));
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    let message = format!("unknown query parameter '{name}'; expected: {known}");
    Err(ApiError::new(StatusCode::BAD_REQUEST, message))
}

fn timed_out(is_read: bool) -> Response {
    let waited = format!("no response within {} s", leader_proxy::WORK_TIMEOUT.as_secs());
    let error = if is_read {
        ServiceError::Unavailable(format!("{waited}; this master is overloaded"))
    } else {
        ServiceError::OutcomeUnknown(waited)
    };
    ApiError::from(error).into_response()
}

/// Responds with 500. Other requests are not affected.
fn panicked(cause: &(dyn Any + Send)) -> Response {
    let message = cause.downcast_ref::<&str>().copied();
    let message = message.or_else(|| cause.downcast_ref::<String>().map(String::as_str));
    tracing::error!(panic = message.unwrap_or_default(), "a request handler panicked; please report this");
    let message = "Internal error. Please report it with the master's log.";
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message).into_response()
}
