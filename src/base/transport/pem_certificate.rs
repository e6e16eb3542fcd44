//! A checked certificate with its key as text, the form in which masters store it and proxies get it.

use std::time::Duration;

use rustls::pki_types::PrivateKeyDer;
use x509_parser::extensions::GeneralName;

use super::certificate::{Authority, CertificateError, ServerCertificate, encode_pem, to_pem};
use super::pem;

pub struct PemCertificate {
    /// Nothing but certificates, leaf first.
    pub chain: String,
    /// Nothing but the key.
    pub key: String,
    /// The host names and wildcards of the leaf, in lowercase.
    pub names: Vec<String>,
    /// Seconds since the Unix epoch.
    pub not_before: i64,
    pub not_after: i64,
}

impl PemCertificate {
    /// Both texts may have other content, so one file can hold chain and key.
    ///
    /// # Errors
    /// If a part is missing or damaged, or the key does not belong to the first certificate.
    pub fn parse(chain: &str, key: &str) -> Result<Self, CertificateError> {
        let certificates = pem::chain(chain).map_err(CertificateError::Chain)?;
        let parsed = certificates.iter().map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1));
        let parsed: Vec<_> = parsed.collect::<Option<_>>().unwrap_or_default();
        let leaf = parsed.first().ok_or(CertificateError::NoCertificate)?;
        let key = pem::private_key(key).map_err(CertificateError::Key)?;
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let chain: String = certificates.iter().map(to_pem).collect();
        let key = encode_pem(label, key.secret_der());
        ServerCertificate::from_pem(&chain, &key)?;
        let extension = leaf.subject_alternative_name().ok().flatten();
        let names = extension.iter().flat_map(|it| &it.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let (not_before, not_after) =
            (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
        Ok(Self { chain, key, names: names.collect(), not_before, not_after })
    }
}

impl Authority {
    /// Like [`Authority::issue`], but the chain omits the authority.
    pub fn issue_pem(
        &self,
        names: &[String],
        now: Duration,
        lifetime: Duration,
    ) -> Result<PemCertificate, CertificateError> {
        let (issued, key) = self.sign(names, now, lifetime)?;
        PemCertificate::parse(&issued.pem(), &key.serialize_pem())
    }
}
