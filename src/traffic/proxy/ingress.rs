//! The ingress as the workers see it: connections to the ports for host names, and the choice of an app for each request.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use hyper::header::{self, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Request, StatusCode};
use ipnet::IpNet;
use tokio::time::timeout;

use super::client::{self, Accepted, Destination, HANDSHAKE_TIMEOUT};
use super::preface::{HTTPS_PORT, Preface, ProxyHeader};
use super::reset::ResettingStream;
use super::response_body::Reply;
use super::router::{Router, host_name};
use super::service::Service;
use super::slots::{Slot, Slots};
use super::{headers, tunnel};
use platformd_base::transport::{AcceptedStream, Io, SniAcceptor};
use platformd_core::protocol::SharedPort;

const HTTP_PORT: u16 = 80;
/// For the checks of load balancers, under any host name.
const READY_PATH: &str = "/.well-known/platformd/ready";
/// Explains a loop of redirects.
const HTTPS_NOTE: &str = "use HTTPS; if a load balancer has ended it, name that in the setting trusted-proxies, or in the agents' --trusted-proxies\n";

pub struct Ingress {
    pub router: Arc<Router>,
    pub http_port: AtomicU16,
    /// 0 if this proxy serves no HTTPS.
    pub https_port: AtomicU16,
    tls: SniAcceptor,
    trusted_proxies: Vec<IpNet>,
    slots: Arc<Slots>,
}

/// The part of a client's connection that only the ingress has.
pub struct IngressConnection {
    ingress: Arc<Ingress>,
    is_tls: bool,
    /// Whether the client is a proxy whose forwarding headers are kept.
    pub is_trusted: bool,
    /// Set if a header of the PROXY protocol has named the client: whether that has used TLS.
    has_outer_tls: Option<bool>,
    pub slot: Slot,
}

/// A connection after its handshake.
enum Opened {
    Http {
        stream: AcceptedStream,
        is_trusted: bool,
        has_outer_tls: Option<bool>,
    },
    /// For the default route, which has its own certificates.
    Encrypted(Box<dyn Io>, Arc<Service>),
}

impl Ingress {
    pub fn new(trusted_proxies: Vec<IpNet>, connections_max: usize) -> io::Result<Self> {
        let router = Arc::<Router>::default();
        let names = Arc::clone(&router);
        let tls = SniAcceptor::new(move |name| names.server_certificate(name))?;
        // The rest is for connections that are being closed.
        let slots = Slots::new(connections_max - connections_max / 8);
        Ok(Self {
            router,
            http_port: AtomicU16::new(0),
            https_port: AtomicU16::new(0),
            tls,
            trusted_proxies,
            slots,
        })
    }

    /// Serves a connection until it ends.
    pub async fn serve(self: Arc<Self>, stream: ResettingStream, mut accepted: Accepted, is_tls: bool) {
        let slot = self.slots.take();
        let evicted = slot.evicted();
        let serve = async {
            let closed = accepted.shared.closed.child_token();
            // Boxed, so that open connections do not keep the memory of their handshakes.
            let handshake = Box::pin(self.handshake(stream, &mut accepted.address, is_tls));
            let opened = closed.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, handshake)).await;
            // Errors affect only this client, so they are not logged.
            let Some(Ok(Ok(opened))) = opened else { return };
            match opened {
                Opened::Http { stream, is_trusted, has_outer_tls } => {
                    let connection =
                        IngressConnection { ingress: self, is_tls, is_trusted, has_outer_tls, slot };
                    client::serve(stream, accepted, Destination::Ingress(connection)).await;
                }
                Opened::Encrypted(_, service) if !service.admits_unread(accepted.address) => {}
                Opened::Encrypted(stream, service) => {
                    slot.assign(service.port);
                    Box::pin(tunnel::forward_connection(stream, &accepted.reset, &service)).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = serve => {}
            () = evicted => {}
        }
    }

    /// Replaces `client` by the address in a header of the PROXY protocol.
    async fn handshake(
        &self,
        stream: ResettingStream,
        client: &mut IpAddr,
        is_tls: bool,
    ) -> io::Result<Opened> {
        let (mut preface, mut has_outer_tls) = (Preface::new(stream), None);
        // A proxy that uses the PROXY protocol passes the headers of its clients on, unchecked.
        let is_trusted = self.is_trusted(*client)
            && match preface.read_proxy_header().await? {
                ProxyHeader::Absent => true,
                ProxyHeader::Anonymous => false,
                ProxyHeader::Client { address, has_tls } => {
                    (*client, has_outer_tls) = (address, Some(has_tls));
                    self.is_trusted(address)
                }
            };
        let default = is_tls.then(|| self.router.read().default_route(SharedPort::Https)).flatten();
        if let Some(service) = default {
            let name = preface.named_host().await?;
            if !name.as_deref().and_then(host_name).is_some_and(|host| self.router.read().has_host(&host)) {
                return Ok(Opened::Encrypted(preface.into_stream(), service));
            }
        }
        let stream = if is_tls {
            self.tls.accept(preface.into_stream()).await
        } else {
            preface.detect_version().await
        };
        Ok(Opened::Http { stream: stream?, is_trusted, has_outer_tls })
    }

    fn is_trusted(&self, address: IpAddr) -> bool {
        let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&address));
        match self.trusted_proxies.as_slice() {
            [] => is_in(&self.router.read().trusted_proxies),
            of_flag => is_in(of_flag),
        }
    }
}

impl IngressConnection {
    /// Whether a connection in HTTP/2 is likely to be used for gRPC. Browsers speak it only with TLS.
    pub fn expects_calls(&self, server_name: Option<&str>) -> bool {
        server_name.and_then(host_name).is_none_or(|host| self.ingress.router.read().has_grpc(&host))
    }

    /// Whether the client has used HTTPS, here or at a trusted proxy.
    pub fn is_https(&self, headers: &HeaderMap) -> bool {
        let stated = self.is_trusted.then(|| headers::is_forwarded_https(headers)).flatten();
        stated.unwrap_or(self.is_tls || self.has_outer_tls == Some(true))
    }

    /// The client behind all trusted proxies.
    pub fn forwarded_client(&self, headers: &HeaderMap) -> Option<IpAddr> {
        headers::forwarded_client(headers, |address| self.ingress.is_trusted(address))
    }

    /// Chooses the app for a request that has its forwarding headers, or else the proxy's own response.
    pub fn route<B>(&self, request: &Request<B>) -> Result<Arc<Service>, Reply> {
        let (names, path) = (self.ingress.router.read(), request.uri().path());
        if let Some(key_authorization) = names.key_authorization(path) {
            return Err(Reply::Text(key_authorization.to_owned()));
        }
        if path == READY_PATH && names.load_balancing.is_draining {
            return Err(Reply::error(StatusCode::SERVICE_UNAVAILABLE, "this machine is draining"));
        }
        if path == READY_PATH && names.has_table {
            return Err(Reply::Text("ready\n".to_owned()));
        }
        let host = request.headers().get(header::HOST).and_then(|host| host_name(host.to_str().ok()?));
        let Some((found, host)) = host.and_then(|host| Some((names.route(&host, path)?, host))) else {
            if let Some(service) = names.default_route(SharedPort::Http).filter(|_| !self.is_tls) {
                return Ok(service);
            }
            return Err(if names.has_table {
                Reply::error(StatusCode::NOT_FOUND, "no app has this host name and path")
            } else {
                Reply::error(StatusCode::SERVICE_UNAVAILABLE, "this host has no routing table yet")
            });
        };
        let (is_https, target) = (self.is_https(request.headers()), found.target.as_deref());
        let needs_https = !is_https && !found.service.routes().keeps_plain_http && {
            let has_https = self.ingress.https_port.load(Ordering::Relaxed) != 0;
            let certificate = names.certificate(target.unwrap_or(&host));
            found.redirects || has_https && certificate.is_some_and(|it| it.source.redirects)
        };
        if !needs_https && target.is_none() {
            return Ok(found.service);
        }
        let port = self.client_port(request.headers());
        let (port, note) = if needs_https { (self.public_https_port(port), HTTPS_NOTE) } else { (port, "") };
        let origin = (is_https || needs_https, target.unwrap_or(&host), port);
        Err(redirect(origin, request.uri().path_and_query(), note))
    }

    /// The port in the client's URL. nginx is often set to leave it out of `Host`.
    fn client_port(&self, headers: &HeaderMap) -> Option<u16> {
        let of_host =
            headers.get(header::HOST).and_then(|host| host.to_str().ok()?.split_once(':')?.1.parse().ok());
        of_host.or_else(|| {
            headers::forwarded_port(headers).filter(|port| ![HTTP_PORT, HTTPS_PORT].contains(port))
        })
    }

    /// The port for HTTPS of a client that has reached plain HTTP at `port`. If that was forwarded to another one, the
    /// port on which this proxy listens is probably closed to the client.
    fn public_https_port(&self, port: Option<u16>) -> Option<u16> {
        let (port, own) = (port.unwrap_or(HTTP_PORT), self.ingress.http_port.load(Ordering::Relaxed));
        let is_forwarded =
            port != own && (port == HTTP_PORT || self.is_trusted || self.has_outer_tls.is_some());
        Some(self.ingress.https_port.load(Ordering::Relaxed)).filter(|port| *port != 0 && !is_forwarded)
    }
}

fn redirect(
    (is_https, host, port): (bool, &str, Option<u16>),
    path: Option<&PathAndQuery>,
    note: &'static str,
) -> Reply {
    let path = path.map(PathAndQuery::as_str).filter(|path| path.starts_with('/')).unwrap_or("/");
    let (scheme, usual) = if is_https { ("https", HTTPS_PORT) } else { ("http", HTTP_PORT) };
    let port = port.filter(|port| *port != usual).map(|port| format!(":{port}")).unwrap_or_default();
    match HeaderValue::try_from(format!("{scheme}://{host}{port}{path}")) {
        Ok(location) => Reply::Redirect(location, note),
        Err(_) => Reply::error(StatusCode::BAD_REQUEST, "the path of the request is invalid"),
    }
}
