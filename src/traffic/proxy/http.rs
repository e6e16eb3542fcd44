//! One request of a client: the proxy chooses an app and an instance for each request, not for each connection.

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;

use super::client::{ClientConnection, ClientRequest, Destination};
use super::failure::Failure;
use super::forward::{Exchange, forward};
use super::instance_stream::InstanceStream;
use super::outcome::Tally;
use super::request_log::{LoggedRequest, RequestEnd};
use super::response_body::{Content, Reply, ResponseBody};
use super::sticky::Session;
use super::upload::Upload;
use super::upstream::OpenRequest;
use super::{grpc, headers, tunnel};
use platformd_base::env;
use platformd_core::domain::request_log::LoggedRequests;
use platformd_core::protocol::{RequestResult, TrafficMode};

/// # Errors
/// The reason with which the stream of HTTP/2 is reset.
pub async fn respond(
    client: Arc<ClientConnection>,
    mut request: Request<Incoming>,
) -> Result<Response<ResponseBody>, h2::Error> {
    let mut open = ClientRequest::begin(client, !request.body().is_end_stream());
    let client = &open.client;
    let (is_head, is_http2) = (request.method() == Method::HEAD, request.version() == Version::HTTP_2);
    let has_chunks = request.version() != Version::HTTP_10;
    let result = 'result: {
        let upgrade = match prepare(&mut request, client) {
            Ok(upgrade) => upgrade,
            Err(reply) => break 'result Err(reply),
        };
        let (service, is_grpc) = match &client.destination {
            Destination::Port { port, is_grpc } => (Arc::clone(&port.service), *is_grpc),
            Destination::Ingress(connection) => {
                let routed = match connection.route(&request) {
                    Ok(service) => service,
                    Err(reply) => break 'result Err(reply),
                };
                if client.open_requests() > 1 {
                    open.slot = Some(connection.slot.take_another(routed.port));
                } else {
                    connection.slot.assign(routed.port);
                }
                let is_grpc = routed.mode() == TrafficMode::Grpc;
                (routed, is_grpc)
            }
        };
        let (guard, is_sticky, is_logged) = {
            let routes = service.routes();
            (routes.guard.clone(), routes.is_sticky, routes.logging.requests != LoggedRequests::None)
        };
        let logged = is_logged.then(|| LoggedRequest::begin(client, &mut request));
        if let Some(guard) = guard {
            let (uri, address) = (request.uri().clone(), client.origin(request.headers()));
            // Boxed, so that requests to other ports do not carry this future.
            if let Err(reply) = Box::pin(guard.admit(uri.path(), request.headers_mut(), address)).await {
                if let Some(logged) = logged {
                    let (result, status) =
                        (RequestResult::of_status(reply.status().as_u16()), Some(reply.status()));
                    logged.end(&service, RequestEnd { result, status, time: Duration::ZERO, task: None });
                }
                break 'result Err(reply);
            }
        }
        let session = is_sticky
            .then(|| Session::of(request.headers(), service.port, client.is_https(request.headers())));
        let is_call = is_grpc && grpc::is_call(request.headers());
        if is_call {
            client.has_calls.store(true, Ordering::Relaxed);
        }
        if is_grpc && grpc::prepare(&mut request).is_none() {
            break 'result Err(Reply::error(StatusCode::BAD_REQUEST, "expected a valid Host header"));
        }
        let mut tally = Tally::begin(service, logged);
        let request = request.map(|body| Upload::of(body, client));
        let exchange =
            forward(client, &mut tally, is_grpc, session.as_ref().and_then(|it| it.instance), request).await;
        let response = exchange.and_then(|mut exchange| {
            session
                .iter()
                .for_each(|session| session.keep(&exchange.upstream, exchange.response.headers_mut()));
            tally.service.response_times.record(tally.started_at.elapsed());
            pass_on(exchange, upgrade, client)
        });
        let failure = match response {
            Ok(response) => break 'result Ok(Content::counted(response, tally, is_call && is_http2)),
            Err(failure) => failure,
        };
        tally.set_status(failure.status());
        let is_clients_fault = matches!(failure, Failure::InvalidRequestBody);
        tally.end(if is_clients_fault { RequestResult::Cancelled } else { RequestResult::Failed });
        if is_http2 && matches!(failure, Failure::Refused) {
            // Clients repeat such a request.
            return Err(h2::Reason::REFUSED_STREAM.into());
        }
        let reason = failure.reason(&tally.service.routes().app);
        Err(if is_call { Reply::FailedCall(reason) } else { Reply::error(failure.status(), &reason) })
    };
    // In HTTP/2, hyper would send the body of a response to HEAD.
    let mut response = result.unwrap_or_else(|reply| reply.into_response(!(is_head && is_http2)));
    if !is_http2 && is_last(client, response.status()) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    if !has_chunks && !response.body().has_length() {
        // Only the end of the connection ends this body.
        client.accepted.reset.turn_on();
    }
    Ok(response.map(|content| ResponseBody::new(content, open)))
}

/// Whether to close the connection after this response: if a new proxy has taken over, so that the client reconnects to that
/// one, or if the response rejects a request whose body may never be read.
fn is_last(client: &ClientConnection, status: StatusCode) -> bool {
    let is_early = client.is_uploading.load(Ordering::Relaxed) && !status.is_success();
    (is_early || client.accepted.shared.is_replaced()) && status != StatusCode::SWITCHING_PROTOCOLS
}

/// Changes the head of a client's request to what the instance gets. Returns the client's side of an upgrade if the
/// request asks for one.
fn prepare(request: &mut Request<Incoming>, client: &ClientConnection) -> Result<Option<OnUpgrade>, Reply> {
    if request.method() == Method::CONNECT {
        return Err(Reply::error(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"));
    }
    let is_http2 = request.version() == Version::HTTP_2;
    let hosts = request.headers().get_all(header::HOST).iter().count();
    let needs_host = request.version() == Version::HTTP_11 || is_http2 && request.uri().authority().is_none();
    // Source: RFC 9112, section 3.2. Servers disagree about which of several hosts counts.
    if hosts > 1 || hosts == 0 && needs_host {
        return Err(Reply::error(StatusCode::BAD_REQUEST, "expected one Host header"));
    }
    let mut has_host = hosts == 1;
    // The host in an absolute URI, or in `:authority`, replaces the `Host` header. Source: RFC 9112, section 3.2.2.
    if let Some(authority) = request.uri().authority()
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        request.headers_mut().insert(header::HOST, host);
        has_host = true;
        let target = request.uri().path_and_query().cloned();
        *request.uri_mut() = target.map_or_else(Uri::default, Uri::from);
    }
    if has_host {
        *request.version_mut() = Version::HTTP_11;
    }
    if is_http2 {
        headers::join_cookies(request.headers_mut());
    }
    let protocol = headers::remove_hop_by_hop(request.headers_mut()).map_err(|_| {
        Reply::error(StatusCode::NOT_IMPLEMENTED, "expected no Transfer-Encoding other than chunked")
    })?;
    if request.body().size_hint().exact().is_none() && !request.body().is_end_stream() {
        // Without this header, hyper sends a GET request without its body.
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    if matches!(&client.destination, Destination::Ingress(connection) if !connection.is_trusted) {
        headers::remove_forwarded(request.headers_mut());
    }
    let is_https = client.is_https(request.headers());
    headers::add_forwarded(request.headers_mut(), &client.address, is_https);
    let Some(protocol) = protocol else { return Ok(None) };
    headers::set_upgrade(request.headers_mut(), protocol);
    Ok(Some(hyper::upgrade::on(request)))
}

/// Changes an instance's response to what the client gets.
fn pass_on(
    exchange: Exchange,
    upgrade: Option<OnUpgrade>,
    client: &Arc<ClientConnection>,
) -> Result<Response<Content>, Failure> {
    let Exchange { mut response, sender, upstream } = exchange;
    let protocol =
        headers::remove_hop_by_hop(response.headers_mut()).map_err(|_| Failure::UnsupportedCoding)?;
    let status = response.status();
    headers::mend_content_length(response.headers_mut(), status);
    // The instance's HTTP version does not apply to the client's connection.
    *response.version_mut() = Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|body| Content::forwarded(body, sender, upstream)));
    }
    let (client_side, protocol) = upgrade.zip(protocol).ok_or(Failure::UnrequestedUpgrade)?;
    headers::set_upgrade(response.headers_mut(), protocol);
    env::spawn(join(client_side, hyper::upgrade::on(&mut response), Arc::clone(client), upstream));
    Ok(response.map(|_| Content::text(String::new())))
}

/// Connects both sides of an upgrade. The request stays open until they end.
async fn join(
    client_side: OnUpgrade,
    instance_side: OnUpgrade,
    client: Arc<ClientConnection>,
    open: OpenRequest,
) {
    let copy = async {
        if let Ok((client_side, instance_side)) =
            futures_util::future::try_join(client_side, instance_side).await
            && let Ok(instance) = instance_side.downcast::<TokioIo<InstanceStream>>()
        {
            client.accepted.reset.turn_on();
            let (reader, writer) = tokio::io::split(instance.io.into_inner().for_tunnel());
            let instance_side = tokio::io::join(Cursor::new(instance.read_buf).chain(reader), writer);
            tunnel::copy(TokioIo::new(client_side), instance_side).await;
        }
    };
    let evicted = async {
        match &client.destination {
            Destination::Ingress(connection) => connection.slot.evicted().await,
            Destination::Port { .. } => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = copy => {}
        () = evicted => {}
    }
    drop(open);
}
