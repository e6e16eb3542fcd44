//! The steps that every request to a master passes before and after its handler.

mod old_masters;

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::connections::Connection;
use super::context::Context;
use super::error::ApiError;
use super::extract::{self, BODY_BYTES_MAX, Query};
use super::{consul, cross_origin, headers, leader_proxy, response_memory, write_request};
use crate::service::ServiceError;

/// Responds to a request, and counts it.
pub(super) async fn handle(State(context): State<Context>, request: Request, handler: Next) -> Response {
    let started_at = Instant::now();
    let metrics = context.metrics.api();
    let _active = metrics.begin();
    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let is_consul = consul::is_consul_path(request.uri().path());
    let responding = AssertUnwindSafe(respond(&context, request, handler)).catch_unwind();
    let mut response = responding.await.unwrap_or_else(|cause| panicked(&*cause));
    if is_consul {
        headers::add_for_consul(response.headers_mut());
    } else {
        headers::add_for_marathon(&context, response.headers_mut());
    }
    let route = route.as_ref().map(MatchedPath::as_str);
    metrics.answered(method.as_str(), route, response.status().as_u16(), started_at.elapsed());
    response
}

async fn respond(context: &Context, request: Request, handler: Next) -> Response {
    if let Err(error) = check_head(&request) {
        return error.into_response();
    }
    if consul::is_consul_path(request.uri().path())
        && let Some(response) = consul::response_to_invalid_path(request.uri())
    {
        return response;
    }
    if consul::is_read(&request) {
        // Every master answers these, and the client chooses how long a blocking query waits.
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        return response_memory::limit(handler.run(request).await, connection, /* is_read */ true).await;
    }
    let locally = |request| respond_locally(context, request, handler.clone());
    // Boxed, since this future is large, and thousands of blocking queries would each hold its memory.
    Box::pin(leader_proxy::forward_unless_leader(context, request, locally)).await
}

fn check_head(request: &Request) -> Result<(), ApiError> {
    cross_origin::check_write(request)?;
    if extract::declared_length(request.headers()).is_some_and(|size| size > BODY_BYTES_MAX as u64) {
        return Err(extract::too_large());
    }
    write_request::check_dry_run(request)
}

/// Runs the handler within the limits of time and memory. Warns about boolean query parameters such as `force=1`, which
/// count as false.
async fn respond_locally(context: &Context, request: Request, handler: Next) -> Response {
    let is_consul = consul::is_consul_path(request.uri().path());
    let warnings = if is_consul { Vec::new() } else { Query::of(request.uri()).invalid_flags() };
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    let is_read = leader_proxy::is_read(&request);
    let responding = tokio::time::timeout(leader_proxy::WORK_TIMEOUT, handler.run(request));
    let response = responding.await.unwrap_or_else(|_| timed_out(is_read));
    let mut response = old_masters::name_in(context, response).await;
    write_request::warn(&mut response, &warnings);
    response_memory::limit(response, connection, is_read).await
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
