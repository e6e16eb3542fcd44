//! TLS for many host names on one port: the name that the client asks for chooses the certificate.

use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fmt, io};

use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::{Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use super::{Authority, Io, ServerCertificate, crypto_provider};

const HTTP2: &[u8] = b"h2";

/// For load balancers that name no host, and verify nothing. That of an app would tell its name to anyone who connects.
static NAMELESS: LazyLock<Option<ServerCertificate>> = LazyLock::new(|| {
    let authority = Authority::create("platformd ingress").ok()?;
    // From 1970 on and for good, whatever the clock says.
    authority.issue(&["ingress.invalid".to_owned()], Duration::ZERO, Duration::MAX).ok()
});

pub struct SniAcceptor(TlsAcceptor);

/// A connection after its handshake.
pub struct AcceptedStream {
    pub stream: Box<dyn Io>,
    pub is_http2: bool,
    /// The host that the client has named in its handshake.
    pub server_name: Option<String>,
}

impl SniAcceptor {
    /// A handshake fails if `find` has no certificate for the host that the client names.
    pub fn new(find: impl Fn(&str) -> Option<ServerCertificate> + Send + Sync + 'static) -> io::Result<Self> {
        let mut config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(Resolver(find)));
        config.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        // With tickets, any number of clients can resume their sessions, at no cost in memory.
        config.ticketer = Ticketer::new().map_err(io::Error::other)?;
        config.send_tls13_tickets = 1;
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }

    /// Completes the handshake. The caller limits the time.
    pub async fn accept(&self, stream: Box<dyn Io>) -> io::Result<AcceptedStream> {
        let stream = self.0.accept(stream).await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(HTTP2);
        let server_name = stream.get_ref().1.server_name().map(str::to_owned);
        Ok(AcceptedStream { stream: Box::new(stream), is_http2, server_name })
    }
}

/// What the first bytes from a client say about the host that it wants.
pub enum NamedHost {
    Incomplete,
    /// The client names no host, or does not speak TLS.
    Absent,
    Name(String),
}

impl NamedHost {
    pub fn of(mut received: &[u8]) -> Self {
        let mut acceptor = Acceptor::default();
        while !received.is_empty() {
            if !acceptor.read_tls(&mut received).is_ok_and(|length| length > 0) {
                return Self::Absent;
            }
            match acceptor.accept() {
                Ok(None) => {}
                Ok(Some(accepted)) => {
                    return accepted
                        .client_hello()
                        .server_name()
                        .map_or(Self::Absent, |it| Self::Name(it.into()));
                }
                Err(_) => return Self::Absent,
            }
        }
        Self::Incomplete
    }
}

struct Resolver<F>(F);

impl<F> fmt::Debug for Resolver<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl<F: Fn(&str) -> Option<ServerCertificate> + Send + Sync> ResolvesServerCert for Resolver<F> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(hello.server_name().map_or_else(|| NAMELESS.clone(), &self.0)?.key)
    }
}
