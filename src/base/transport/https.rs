//! TLS with X.509 certificates, for clients and servers of HTTP.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate::{ServerCertificate, to_pem};
use super::pem::{self, read_pem_file};
use super::trusted_leaf::TrustedLeaf;
use super::{Io, TLS_HANDSHAKE, connect_unverified, crypto_provider};
use crate::env::net::TcpStream;

/// The certificates of a system have about 200 KiB.
pub const CA_FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone)]
pub struct HttpsConnector(TlsConnector);

impl HttpsConnector {
    /// Trusts the certificates in `ca_file` (PEM), or else those of the system.
    ///
    /// # Errors
    /// If there are none.
    pub fn new(ca_file: Option<&Path>) -> io::Result<Self> {
        match ca_file {
            Some(file) => Self::trusting(&read_pem_file(file, CA_FILE_BYTES_MAX).map_err(io::Error::other)?),
            None => Self::with_roots(system_certificates()?),
        }
    }

    /// Trusts only the certificates in `pem`.
    pub fn trusting(pem: &str) -> io::Result<Self> {
        Self::with_roots(pem::certificates(pem).map_err(io::Error::other)?)
    }

    fn with_roots(certificates: Vec<CertificateDer<'static>>) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(certificates.iter().cloned()).0 == 0 {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no certificate found"));
        }
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(TrustedLeaf::new(roots, certificates)?))
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Completes the handshake with `host`, a name or an IP address.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.0.connect(name, stream).await
    }
}

#[cfg(not(target_os = "macos"))]
fn system_certificates() -> io::Result<Vec<CertificateDer<'static>>> {
    Ok(rustls_native_certs::load_native_certs().certs)
}

/// The file lacks what users have added to their keychains.
#[cfg(target_os = "macos")]
fn system_certificates() -> io::Result<Vec<CertificateDer<'static>>> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty());
    let file = named.as_ref().map_or(Path::new("/etc/ssl/cert.pem"), Path::new);
    let certificates = read_pem_file(file, CA_FILE_BYTES_MAX).and_then(|text| pem::certificates(&text));
    certificates.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
}

/// Why a client has ended a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeProblem {
    UnknownAuthority,
    OtherName,
    InvalidCertificate,
    NoTls,
}

impl HandshakeProblem {
    /// `None` for other errors, such as those of the network.
    pub fn of(error: &io::Error) -> Option<Self> {
        use rustls::CertificateError::{
            BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer,
        };
        match error.get_ref()?.downcast_ref()? {
            rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => Some(Self::UnknownAuthority),
            rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
                Some(Self::OtherName)
            }
            rustls::Error::InvalidCertificate(_) => Some(Self::InvalidCertificate),
            rustls::Error::InvalidMessage(_) => Some(Self::NoTls),
            _ => None,
        }
    }
}

/// The chain that a server presents, each certificate as PEM. Nothing is verified: anybody can present any certificate.
pub async fn presented_certificates(host: &str, stream: TcpStream) -> io::Result<Vec<String>> {
    let stream = connect_unverified(stream, host).await?;
    Ok(stream.get_ref().1.peer_certificates().unwrap_or_default().iter().map(to_pem).collect())
}

/// The server's side of handshakes. All clones share the certificate; at first there is none.
#[derive(Clone, Default)]
pub struct HttpsAcceptor(watch::Sender<Option<TlsAcceptor>>);

impl HttpsAcceptor {
    /// Whether a connection that starts with this byte uses TLS.
    pub fn is_handshake(first: u8) -> bool {
        first == TLS_HANDSHAKE
    }

    /// Applies to new connections.
    pub fn set_certificate(&self, certificate: &ServerCertificate) -> io::Result<()> {
        let mut config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&certificate.key))));
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        self.0.send_replace(Some(TlsAcceptor::from(Arc::new(config))));
        Ok(())
    }

    /// Waits for a certificate, and completes the handshake. The caller limits the time.
    pub async fn accept(&self, stream: impl Io + 'static) -> io::Result<Box<dyn Io>> {
        let mut current = self.0.subscribe();
        let acceptor = current.wait_for(Option::is_some).await.ok().and_then(|current| current.clone());
        let acceptor = acceptor.ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(acceptor.accept(stream).await?))
    }
}
