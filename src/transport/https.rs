//! TLS connections to HTTP servers with a certificate, such as a load balancer in front of the masters.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::env::net::TcpStream;
use crate::env::text;

/// The certificates of a system have about 200 KiB.
const CA_FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone)]
pub struct HttpsConnector(TlsConnector);

impl HttpsConnector {
    /// Trusts the certificates in `ca_file` (PEM), or else those of the system.
    ///
    /// # Errors
    /// If there are none.
    pub fn new(ca_file: Option<&Path>) -> io::Result<Self> {
        let certificates = match ca_file {
            Some(file) => {
                let text = text::read(file, CA_FILE_BYTES_MAX).map_err(io::Error::other)?;
                let pem = text::lines(&text).map(|(_, line)| line).collect::<Vec<_>>().join("\n");
                let certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
                certificates.collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?
            }
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(certificates).0 == 0 {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no certificate found"));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Completes the handshake with `host`, a name or an IP address.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.0.connect(name, stream).await
    }
}
