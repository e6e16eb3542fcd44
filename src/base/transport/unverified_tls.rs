//! TLS to servers whose certificates are not checked, for health checks of apps.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::env::net::TcpStream;

static CONNECTOR: LazyLock<Result<TlsConnector, rustls::Error>> = LazyLock::new(|| {
    let provider = Arc::new(default_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAll(provider)))
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
});

/// Encrypts a connection without checking who the server is.
///
/// # Errors
/// If the handshake fails.
pub async fn connect_unverified(stream: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
    let connector = CONNECTOR.as_ref().map_err(|error| io::Error::other(error.clone()))?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    connector.connect(name, stream).await
}

#[derive(Debug)]
struct AcceptAll(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAll {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// A TLS server for tests. Its certificate is self-signed, expired and for another host.
#[cfg(all(any(test, feature = "testkit"), not(feature = "sim")))]
#[expect(clippy::unwrap_used, reason = "tests")]
pub mod test_server {
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;
    use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ServerConfig, SupportedProtocolVersion};
    use tokio_rustls::TlsAcceptor;

    use super::*;

    const CERTIFICATE: &str = "MIIBhDCCASugAwIBAgIUWFa36gBXjgZbIpfnMCLsmWSiQhswCgYIKoZIzj0EAwIwGDEWMBQGA1UEAwwNb3RoZXIuZX\
     hhbXBsZTAeFw0yNjEyMjQwNzE2MjZaFw0yNjEyMjUwNzE2MjZaMBgxFjAUBgNVBAMMDW90aGVyLmV4YW1wbGUwWTAT\
     BgcqhkjOPQIBBggqhkjOPQMBBwNCAAR5Nfm7ecg20LVyhy4jTsXumcbS02mSsnr9hD73WEj6h6ZUU/Jzn+oPl8N8rY\
     mLUxeE5zxSQmiMU7W/f2D+ZyRAo1MwUTAdBgNVHQ4EFgQUf2DJnfBOvMkcULbbuMY7yW3wLhwwHwYDVR0jBBgwFoAU\
     f2DJnfBOvMkcULbbuMY7yW3wLhwwDwYDVR0TAQH/BAUwAwEB/zAKBggqhkjOPQQDAgNHADBEAiB5FYNvEKq3Rxoy62\
     i+uN/sEkpQlm2XPuRB5Rzg2UZ1KgIgUw5FDzhjtIX9xyTIEf0dO2krSlYC1coJiIEg8mwbK0c=";
    const KEY: &str = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgCWLcZ0llDXSjlVfj2XUo1BikXvkEtP+t8dDqdkzkJI\
     qhRANCAAR5Nfm7ecg20LVyhy4jTsXumcbS02mSsnr9hD73WEj6h6ZUU/Jzn+oPl8N8rYmLUxeE5zxSQmiMU7W/f2D+\
     ZyRA";

    fn acceptor(version: &'static SupportedProtocolVersion) -> TlsAcceptor {
        let certificate = CertificateDer::from(BASE64_STANDARD.decode(CERTIFICATE).unwrap());
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(BASE64_STANDARD.decode(KEY).unwrap()));
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }

    /// One server that supports only TLS 1.2, and one that supports only 1.3.
    pub fn acceptors() -> [TlsAcceptor; 2] {
        [acceptor(&TLS12), acceptor(&TLS13)]
    }
}
