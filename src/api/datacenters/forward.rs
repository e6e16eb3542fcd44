//! Passes a request with `?dc=NAME` on to that datacenter.
//!
//! A request is sent once, and over one link only. It ends when the link is found to be down, so a blocking query or a stream
//! does not wait in silence.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::access;
use crate::context::Context;
use crate::credentials::Credential;
use crate::error::ApiError;
use crate::extract::Query;
use crate::http::headers::VIA;
use crate::leader_proxy::{RESPONSE_TIMEOUT, copy_if_repeatable, end_to_end, latest_view};
use crate::route::{LinkFailure, Permission, Route};
use crate::server::connections::{Connection, OpenStream};
use crate::server::response_memory;
use platformd_base::env;
use platformd_core::api_types::error::ErrorCode;
use platformd_core::endpoints::Catalog;
use platformd_master::links::{Delegation, Link, is_delegated, link_refusal};
use platformd_master::service::{Caller, token_digest};

/// Longest wait for a response, beyond the time that the other side may take.
const RESPONSE_MARGIN: Duration = Duration::from_secs(15);

/// Longer than the longest `wait` with its jitter.
const BLOCKING_QUERY_TIMEOUT: Duration = Duration::from_secs(11 * 60);

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// No other header of the client is passed on, so none of its credentials is.
const PASSED_HEADERS: [HeaderName; 8] = [
    header::ACCEPT,
    header::ACCEPT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_TYPE,
    header::IF_NONE_MATCH,
    header::UPGRADE,
    HeaderName::from_static("last-event-id"),
    HeaderName::from_static("mesos-stream-id"),
];

/// The extension of a read of the catalog that could not be passed on.
#[derive(Clone)]
pub(crate) struct LastCopy {
    pub(crate) catalog: Arc<Catalog>,
    /// When the request arrived.
    pub(crate) asked_at: Instant,
    link: Arc<Link>,
}

impl LastCopy {
    pub(crate) fn age(&self) -> Duration {
        self.link.contact().map_or(Duration::MAX, |(at, _)| at.elapsed())
    }

    /// Completes when the link is worth another try.
    pub(crate) async fn link_recovered(&self) {
        self.link.recovered().await;
    }
}

/// The value of `dc`, unless the request is for this datacenter.
pub(crate) fn other_datacenter(context: &Context, route: &Route, uri: &Uri) -> Option<String> {
    // The caller of a public route is not identified.
    if uri.query().is_none() || route.permission == Permission::Public || route.ignores_datacenter {
        return None;
    }
    let query = Query::of(uri);
    let name = query.get("dc").filter(|name| !name.is_empty())?;
    let is_own = name.eq_ignore_ascii_case(context.store().snapshot().datacenters.name().as_str());
    (!is_own).then(|| name.to_owned())
}

/// The caller must have passed the checks of this datacenter.
pub(crate) async fn forward(
    context: &Context,
    route: &'static Route,
    name: &str,
    request: Request,
) -> Response {
    if is_delegated(request.headers()) || request.headers().contains_key(VIA) {
        let message = "The request was already passed on, but not to the datacenter that it is for.";
        return error(StatusCode::BAD_REQUEST, ErrorCode::UnknownDatacenter, message);
    }
    let Some(link) = find_link(context, name).await else {
        return respond_to(route, name, LinkFailure::Unknown);
    };
    let (asked_at, credential) = (Instant::now(), request.extensions().get::<Credential>().cloned());
    let repeated = if (route.rules.reads_catalog)(route) { copy_if_repeatable(&request) } else { None };
    let responding = async {
        let failure = match send(context, route, &link, request).await {
            Ok(response) => return access::end_on_revocation(context, credential.clone(), response),
            Err(failure) => failure,
        };
        let (LinkFailure::Unreachable(_), Some(mut request), Some(catalog)) =
            (&failure, repeated, context.links.last_copy(&link.name))
        else {
            return respond_to(route, name, failure);
        };
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        request.extensions_mut().insert(LastCopy { catalog, asked_at, link: Arc::clone(&link) });
        let response = route.call(request, Arc::clone(context)).await;
        response_memory::limit(response, connection, /* is_read */ true).await
    };
    tokio::select! {
        biased;
        response = responding => response,
        rejection = access::revoked(Arc::clone(context), credential.clone()) => {
            access::refusal(route, &HeaderMap::new(), rejection.into())
        }
    }
}

async fn find_link(context: &Context, name: &str) -> Option<Arc<Link>> {
    if let Some(link) = context.links.get(&context.service, name) {
        return Some(link);
    }
    // The link may be newer than this master's copy of the state.
    Box::pin(latest_view(context, None)).await.ok()?;
    context.links.get(&context.service, name)
}

async fn send(
    context: &Context,
    route: &Route,
    link: &Arc<Link>,
    mut request: Request,
) -> Result<Response, LinkFailure> {
    let is_read = route.is_read(request.method());
    let is_blocking = is_read && route.rules.has_blocking_queries && Query::of(request.uri()).has("index");
    let incoming = request.extensions().get::<Arc<Connection>>().cloned();
    let credential = request.extensions().get::<Credential>().cloned();
    // A write may finish while this master stops.
    let shutdown =
        request.extensions().get::<CancellationToken>().filter(|_| is_read).cloned().unwrap_or_default();
    let problem = || link.problem().unwrap_or_else(|| "the connection was closed".to_owned());

    let (client, first) = link.client().await.map_err(LinkFailure::Unreachable)?;
    let permit = Arc::clone(&context.links.requests).try_acquire_owned();
    let permit = Arc::new(permit.map_err(|_| LinkFailure::TooManyRequests)?);
    let blocking = incoming.as_ref().filter(|_| is_blocking).map(Connection::begin_blocking_query);
    let _blocking = blocking.map(|guard| guard.ok_or(LinkFailure::TooManyRequests)).transpose()?;
    let connection = tokio::select! {
        biased;
        connection = Box::pin(client.connect_any(first)) => connection.map_err(LinkFailure::Unreachable)?,
        () = link.lost(|_| true) => return Err(LinkFailure::Unreachable(problem())),
    };
    let (url, aborted) = (connection.url, CancellationToken::new());
    let until_lost = || {
        let (link, permit) = (Arc::clone(link), Arc::clone(&permit));
        let (shutdown, aborted) = (shutdown.clone(), aborted.clone());
        async move {
            shutdown.run_until_cancelled(link.lost(|now| now == first || now == url)).await;
            aborted.cancel();
            drop(permit);
        }
    };
    let upgrade = hyper::upgrade::on(&mut request);
    let limit = match () {
        () if route.is_upload => Duration::MAX,
        () if is_blocking => BLOCKING_QUERY_TIMEOUT,
        () => RESPONSE_TIMEOUT + RESPONSE_MARGIN,
    };
    let lost = if is_read { LinkFailure::Unreachable } else { LinkFailure::OutcomeUnknown };
    let request = link_request(context, request).ok_or(LinkFailure::Unknown)?;
    let mut response = match timeout(limit, connection.send(request, until_lost())).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => return Err(lost(problem())),
        Err(_) => return Err(lost(format!("no response within {} s", limit.as_secs()))),
    };
    if let Some(problem) = link_refusal(&response) {
        return Err(LinkFailure::Unreachable(client.at_url(url, problem)));
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let tunnel = tunnel(upgrade, hyper::upgrade::on(&mut response));
        let (lost, revoked) = (until_lost(), access::revoked(Arc::clone(context), credential));
        env::spawn(async move {
            tokio::select! {
                biased;
                _ = tunnel => {}
                () = lost => {}
                _ = revoked => {}
            }
        });
        return Ok((StatusCode::SWITCHING_PROTOCOLS, response.headers().clone()).into_response());
    }
    let (parts, body) = response.into_parts();
    let body = match Body::new(body) {
        body if body.size_hint().exact().is_some() => body,
        body => streamed(body, incoming.as_ref().and_then(Connection::open_stream), aborted),
    };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (parts.status, end_to_end(parts.headers));
    Ok(response)
}

/// Keeps `dc` in the query, so that a master of any other datacenter refuses the request.
fn link_request(context: &Context, request: Request) -> Option<Request> {
    let (parts, body) = request.into_parts();
    let caller = parts.extensions.get::<Caller>()?;
    let is_token = |pair: &str| form_urlencoded::parse(pair.as_bytes()).any(|(name, _)| name == "token");
    let query: Vec<&str> = parts.uri.query()?.split('&').filter(|pair| !is_token(pair)).collect();
    let target = format!("{}?{}", parts.uri.path(), query.join("&"));
    let mut outgoing = Request::builder().method(&parts.method).uri(target).body(body).ok()?;
    let headers = outgoing.headers_mut();
    for name in &PASSED_HEADERS {
        headers.extend(parts.headers.get_all(name).iter().map(|value| (name.clone(), value.clone())));
    }
    if headers.contains_key(header::UPGRADE) {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
    let user = caller.user.as_deref().map(str::to_owned);
    // Over there, all callers have the same token, and would share their keys.
    if let Some(key) = parts.headers.get(IDEMPOTENCY_KEY) {
        headers.insert(IDEMPOTENCY_KEY, token_digest(&format!("{user:?} {key:?}")).parse().ok()?);
    }
    let datacenter = context.store().snapshot().datacenters.name().clone();
    Delegation { datacenter, user, access: caller.access.clone() }.add_to(headers);
    Some(outgoing)
}

/// Breaks the body off if the link is lost, so that the client cannot take it for complete.
fn streamed(body: Body, open: Option<OpenStream>, aborted: CancellationToken) -> Body {
    let end = stream::once(async move {
        drop(open);
        stream::iter(aborted.is_cancelled().then(|| Err(axum::Error::new("the link is down"))))
    });
    Body::from_stream(body.into_data_stream().chain(end.flatten()))
}

async fn tunnel(client: OnUpgrade, remote: OnUpgrade) -> Option<()> {
    let (mut client, mut remote) = (TokioIo::new(client.await.ok()?), TokioIo::new(remote.await.ok()?));
    tokio::io::copy_bidirectional(&mut client, &mut remote).await.ok().map(drop)
}

fn respond_to(route: &Route, name: &str, failure: LinkFailure) -> Response {
    if let Some(respond) = route.rules.link_failure {
        return respond(&failure);
    }
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    match failure {
        LinkFailure::TooManyRequests => {
            ApiError::new(unavailable, LinkFailure::TOO_MANY_REQUESTS).into_response()
        }
        LinkFailure::Unknown => {
            let message =
                "There is no link to this datacenter. 'platformd datacenters list' shows the names.";
            error(StatusCode::BAD_REQUEST, ErrorCode::UnknownDatacenter, message)
        }
        LinkFailure::Unreachable(problem) => {
            let message = format!("No path to datacenter {name}: {problem}.");
            error(unavailable, ErrorCode::DatacenterUnreachable, &message)
        }
        LinkFailure::OutcomeUnknown(problem) => {
            let message = format!(
                "No path to datacenter {name}: {problem}. The change may or may not have happened; check before you retry."
            );
            ApiError::new(unavailable, message).with_code(ErrorCode::OutcomeUnknown).into_response()
        }
    }
}

fn error(status: StatusCode, code: ErrorCode, message: &str) -> Response {
    ApiError::with_body(status, json!({ "message": message, "code": code })).with_code(code).into_response()
}
