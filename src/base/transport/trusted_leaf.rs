//! Accepts a server whose certificate is itself among the trusted ones, as curl does.
//!
//! `openssl req -x509` marks a self-signed certificate as an authority, and webpki refuses those as a server's.
//!
//! If only the authority of one cluster is trusted, it also accepts the masters of that cluster at any address.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::crypto_provider;

#[derive(Debug)]
pub(super) struct TrustedLeaf {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl TrustedLeaf {
    pub(super) fn new(roots: RootCertStore, trusted: Vec<CertificateDer<'static>>) -> io::Result<Self> {
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider()).build();
        Ok(Self { chains: chains.map_err(io::Error::other)?, trusted })
    }
}

/// Another authority may issue certificates for loopback to anybody.
fn is_cluster_authority(trusted: &[CertificateDer<'_>]) -> bool {
    let [only] = trusted else { return false };
    x509_parser::parse_x509_certificate(only).is_ok_and(|(_, parsed)| {
        parsed
            .subject()
            .iter_common_name()
            .any(|name| name.as_str().is_ok_and(|it| it.starts_with("platformd ")))
    })
}

impl ServerCertVerifier for TrustedLeaf {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trusted.iter().any(|trusted| trusted == leaf) {
            let verify = |name: &ServerName<'_>| {
                self.chains.verify_server_cert(leaf, intermediates, name, ocsp_response, now)
            };
            return match verify(name) {
                // A master does not know its address beyond a NAT. Its certificate names loopback, and that of an app cannot.
                Err(error) if is_cluster_authority(&self.trusted) => {
                    verify(&ServerName::IpAddress(Ipv4Addr::LOCALHOST.into())).map_err(|_| error)
                }
                result => result,
            };
        }
        let (_, parsed) =
            x509_parser::parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let (validity, now) = (parsed.validity(), i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
