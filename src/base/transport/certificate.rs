//! X.509 certificates: those that the cluster's own authority issues, and those in files.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::crypto_provider;
use super::pem::{self, PemError};

/// Certificates are valid this long before they are issued, for clients whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(86_400);

/// The first of January 9000, in seconds since the Unix epoch. X.509 has no dates after the year 9999.
const TIME_MAX: u64 = 221_845_392_000;

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("in the chain, {0}")]
    Chain(PemError),
    #[error("in the key, {0}")]
    Key(PemError),
    #[error("no valid certificate found; expected PEM with BEGIN CERTIFICATE")]
    NoCertificate,
    #[error(
        "this kind of key is not supported; use RSA with 2,048 to 4,096 bits, ECDSA on P-256 or P-384, or Ed25519"
    )]
    UnsupportedKey,
    #[error(
        "the key does not belong to the first certificate; use the key that the certificate was requested with, and in a \
         chain put the server's certificate first"
    )]
    Mismatch,
    #[error(
        "the key does not belong to any certificate of the chain; use the key that the certificate was requested with"
    )]
    ForeignKey,
    #[error(
        "the chain has other certificates, but not that of the issuer '{0}'; use the chain that came with the certificate"
    )]
    WrongIssuer(String),
    #[error(
        "the certificate of the issuer '{0}' has expired or is not valid yet; get the current chain from the authority"
    )]
    ExpiredIssuer(String),
    #[error("cannot create a certificate: {0}")]
    Create(#[from] rcgen::Error),
}

/// A certificate authority. It does not expire, so that clients never have to be told about another one.
pub struct Authority {
    /// PEM.
    pub certificate: String,
    /// PKCS #8.
    pub key: Vec<u8>,
}

impl Authority {
    /// `name` becomes the subject.
    pub fn create(name: &str) -> Result<Self, CertificateError> {
        let key = generate_key()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Independent of the clock, which may be wrong at this moment.
        (params.not_before, params.not_after) = (date_time_ymd(2000, 1, 1), date_time_ymd(9999, 12, 31));
        Ok(Self { certificate: params.self_signed(&key)?.pem(), key: key.serialize_der() })
    }

    /// Issues a certificate with a new key for `names`: host names, `*.DOMAIN` or IP addresses. `now` is the time since the
    /// Unix epoch. The chain ends with the authority, so that clients can pin its [`Fingerprint`].
    pub fn issue(
        &self,
        names: &[String],
        now: Duration,
        lifetime: Duration,
    ) -> Result<ServerCertificate, CertificateError> {
        let (issued, key) = self.sign(names, now, lifetime)?;
        ServerCertificate::new(vec![issued.into(), self.der()?], key.into())
    }

    fn der(&self) -> Result<CertificateDer<'static>, CertificateError> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes())
            .map_err(|_| CertificateError::NoCertificate)
    }

    pub(super) fn sign(
        &self,
        names: &[String],
        now: Duration,
        lifetime: Duration,
    ) -> Result<(rcgen::Certificate, KeyPair), CertificateError> {
        let issuer = Issuer::from_ca_cert_der(&self.der()?, KeyPair::try_from(self.key.as_slice())?)?;
        let at =
            |time: Duration| date_time_ymd(1970, 1, 1) + Duration::from_secs(time.as_secs().min(TIME_MAX));
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = subject("platformd");
        (params.not_before, params.not_after) =
            (at(now.saturating_sub(BACKDATING)), at(now.saturating_add(lifetime)));
        // Strict clients, such as Python 3.13, require the key identifiers that the next two lines add.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = generate_key()?;
        Ok((params.signed_by(&key, &issuer)?, key))
    }
}

/// Every client supports this curve, and its signatures are the cheapest.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// A request for a certificate with a new key: the request in DER, and the key in PEM.
pub(super) fn signing_request(host: &str) -> Result<(Vec<u8>, String), CertificateError> {
    let (key, mut params) = (generate_key()?, CertificateParams::new([host.to_owned()])?);
    params.distinguished_name = DistinguishedName::new();
    Ok((params.serialize_request(&key)?.der().to_vec(), key.serialize_pem()))
}

fn subject(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

/// A chain of certificates, with the private key of the first.
#[derive(Clone)]
pub struct ServerCertificate {
    pub(super) key: Arc<CertifiedKey>,
    /// Seconds since the Unix epoch.
    pub starts_at: i64,
    pub expires_at: i64,
}

impl ServerCertificate {
    pub fn from_pem(chain: &str, key: &str) -> Result<Self, CertificateError> {
        let chain = pem::chain(chain).map_err(CertificateError::Chain)?;
        Self::new(chain, pem::private_key(key).map_err(CertificateError::Key)?)
    }

    fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, CertificateError> {
        let first = chain.first().and_then(|first| x509_parser::parse_x509_certificate(first).ok());
        let validity = first.ok_or(CertificateError::NoCertificate)?.1.validity().clone();
        let (starts_at, expires_at) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        let key = CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => CertificateError::Mismatch,
            rustls::Error::InvalidCertificate(_) => CertificateError::NoCertificate,
            _ => CertificateError::UnsupportedKey,
        })?;
        Ok(Self { key: Arc::new(key), starts_at, expires_at })
    }
}

pub(super) fn to_pem(certificate: &CertificateDer<'_>) -> String {
    encode_pem("CERTIFICATE", certificate)
}

pub(super) fn encode_pem(label: &str, der: &[u8]) -> String {
    use base64::Engine as _;
    // 48 bytes make a line of 64 characters.
    let lines: Vec<String> =
        der.chunks(48).map(|part| base64::prelude::BASE64_STANDARD.encode(part)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// SHA-256 of a certificate, as `openssl x509 -fingerprint -sha256` computes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Of the first certificate.
    pub fn of_pem(pem: &str) -> Option<Self> {
        digest(&SHA256, pem::certificates(pem).ok()?.first()?).as_ref().try_into().ok().map(Self)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", hex::encode(self.0))
    }
}

impl FromStr for Fingerprint {
    type Err = &'static str;

    /// Also accepts capitals and colons, and no prefix.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().to_ascii_lowercase();
        let digits = text.strip_prefix("sha256:").unwrap_or(&text).replace(':', "");
        hex::FromHex::from_hex(digits)
            .ok()
            .map(Self)
            .ok_or("expected sha256: and 64 hexadecimal digits, as 'platformd ca --fingerprint' prints")
    }
}
