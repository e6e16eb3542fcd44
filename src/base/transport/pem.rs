//! Reads certificates and keys from PEM.
//!
//! Errors never quote the text, which may contain a key.

use std::path::Path;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::env::text::{self, TextError};

#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error(transparent)]
    Text(#[from] TextError),
    #[error("the file is binary; convert it to PEM with openssl")]
    Binary,
    #[error("a block is damaged or incomplete; copy it again, with its BEGIN and END lines")]
    Damaged,
    #[error("no valid certificate found; expected PEM with BEGIN CERTIFICATE")]
    NoCertificate,
    #[error("no usable private key found; expected PEM with an unencrypted RSA, ECDSA or Ed25519 key")]
    NoKey,
}

/// # Errors
/// If the file cannot be read, and as [`decode_pem_file`].
pub fn read_pem_file(path: &Path, bytes_max: u64) -> Result<String, PemError> {
    decode_pem_file(&text::read_file(path, bytes_max)?)
}

/// The text of a file. Bytes outside of the blocks may be in any encoding; inside, they make the block invalid.
///
/// # Errors
/// If the file has a binary format.
pub fn decode_pem_file(bytes: &[u8]) -> Result<String, PemError> {
    let (pem, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors && !pem.contains("-----BEGIN ") {
        return Err(PemError::Binary);
    }
    Ok(text::clean(pem.as_bytes())?)
}

/// Gives each BEGIN and END a line of its own, as the parser needs it. Settings, links and logins store certificates as
/// users have pasted them: also joined, indented or in one line.
fn break_lines(pem: &str) -> String {
    let lines = pem.lines().filter(|line| !line.trim_start().starts_with('#'));
    let joined = lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    let joined = joined.replace("\\r", "").replace("\\n", " ");
    let is_marker = |part: &str| part.starts_with("BEGIN ") || part.starts_with("END ");
    let line = |part| if is_marker(part) { format!("-----{part}-----\n") } else { format!("{part}\n") };
    joined.split("-----").map(line).collect()
}

/// Certificates to trust. The caller skips those that it cannot parse, since bundles have some.
pub(super) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let pem = break_lines(pem);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    // The parser skips a certificate whose BEGIN or END is damaged.
    let count = pem.matches("BEGIN CERTIFICATE-").count().max(pem.matches("END CERTIFICATE-").count());
    found.ok().filter(|found| found.len() == count).ok_or(PemError::Damaged)
}

/// The certificates of a server: at least one, and all intact.
pub(super) fn chain(pem: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let chain = certificates(pem)?;
    if chain.iter().any(|der| x509_parser::parse_x509_certificate(der).is_err()) {
        return Err(PemError::Damaged);
    }
    if chain.is_empty() { Err(PemError::NoCertificate) } else { Ok(chain) }
}

pub(super) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(break_lines(pem).as_bytes()).map_err(|_| PemError::NoKey)
}
