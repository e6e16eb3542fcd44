//! The ingress as the workers see it: connections to the ports for host names, and the choice of an app for each request.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use hyper::header::{self, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, StatusCode};
use ipnet::IpNet;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{self, Accepted, Destination, HANDSHAKE_TIMEOUT};
use super::preface::{Preface, ProxyHeader};
use super::response_body::Reply;
use super::router::{Router, host_name};
use super::service::Service;
use super::slots::{Slot, Slots};
use super::{headers, tunnel};
use platformd_base::transport::{AcceptedStream, Io, SniAcceptor};
use platformd_core::protocol::SharedPort;

const HTTPS_PORT: u16 = 443;

pub struct Ingress {
    pub router: Arc<Router>,
    /// 0 if this proxy serves no HTTPS.
    pub https_port: AtomicU16,
    tls: SniAcceptor,
    trusted_proxies: Vec<IpNet>,
    slots: Arc<Slots>,
}

/// The part of a client's connection that only the ingress has.
pub struct IngressConnection {
    ingress: Arc<Ingress>,
    pub is_tls: bool,
    /// Whether the client is a proxy whose forwarding headers are kept.
    pub is_trusted: bool,
    pub slot: Slot,
}

/// A connection after its handshake.
enum Opened {
    Http {
        stream: AcceptedStream,
        is_trusted: bool,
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
        Ok(Self { router, https_port: AtomicU16::new(0), tls, trusted_proxies, slots })
    }

    /// Serves a connection until it ends.
    pub async fn serve(self: Arc<Self>, stream: TcpStream, mut accepted: Accepted, is_tls: bool) {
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
                Opened::Http { stream, is_trusted } => {
                    let connection = IngressConnection { ingress: self, is_tls, is_trusted, slot };
                    client::serve(stream, accepted, Destination::Ingress(connection)).await;
                }
                Opened::Encrypted(stream, service) => {
                    slot.assign(service.port);
                    Box::pin(tunnel::forward_connection(stream, &service)).await;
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
    async fn handshake(&self, stream: TcpStream, client: &mut IpAddr, is_tls: bool) -> io::Result<Opened> {
        let mut preface = Preface::new(stream);
        // A proxy that uses the PROXY protocol passes the headers of its clients on, unchecked.
        let is_trusted = self.is_trusted(*client)
            && match preface.read_proxy_header().await? {
                ProxyHeader::Absent => true,
                ProxyHeader::Anonymous => false,
                ProxyHeader::Client(address) => {
                    *client = address;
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
        Ok(Opened::Http { stream: stream?, is_trusted })
    }

    fn is_trusted(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&address))
    }
}

impl IngressConnection {
    /// Whether a connection in HTTP/2 is likely to be used for gRPC. Browsers speak it only with TLS.
    pub fn expects_calls(&self, server_name: Option<&str>) -> bool {
        server_name.and_then(host_name).is_none_or(|host| self.ingress.router.read().has_grpc(&host))
    }

    /// Chooses the app for a request that has its forwarding headers, or else the proxy's own response.
    pub fn route<B>(&self, request: &Request<B>) -> Result<Arc<Service>, Reply> {
        let (names, path) = (self.ingress.router.read(), request.uri().path());
        if let Some(key_authorization) = names.key_authorization(path) {
            return Err(Reply::Challenge(key_authorization.to_owned()));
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
        if self.is_tls || self.is_trusted && headers::is_forwarded_https(request.headers()) {
            return Ok(found.service);
        }
        let https_port = self.ingress.https_port.load(Ordering::Relaxed);
        if found.redirects
            || https_port != 0 && names.certificate(&host).is_some_and(|it| it.source.redirects)
        {
            return Err(redirect(&host, https_port, request.uri().path_and_query()));
        }
        Ok(found.service)
    }
}

fn redirect(host: &str, port: u16, target: Option<&PathAndQuery>) -> Reply {
    let target = target.map(PathAndQuery::as_str).filter(|target| target.starts_with('/')).unwrap_or("/");
    let port = if matches!(port, 0 | HTTPS_PORT) { String::new() } else { format!(":{port}") };
    match HeaderValue::try_from(format!("https://{host}{port}{target}")) {
        Ok(location) => Reply::Redirect(location),
        Err(_) => Reply::error(StatusCode::BAD_REQUEST, "the path of the request is invalid"),
    }
}
