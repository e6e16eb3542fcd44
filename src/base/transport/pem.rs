//! Reads certificates and keys from PEM as people save and paste it, and says what a file holds instead.
//!
//! Errors never quote the text, which may contain a key.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::env::text::{self, TextError};

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";

#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error(transparent)]
    Text(#[from] TextError),
    #[error(
        "this is DER; convert it with 'openssl x509 -inform der -in FILE', or for a key 'openssl pkey -inform der -in FILE'"
    )]
    Der,
    #[error("this is PKCS #12; convert it with 'openssl pkcs12 -nodes -in FILE'")]
    Pkcs12,
    #[error("this is PEM that was encoded in Base64 again; decode it with 'base64 -d FILE'")]
    Base64,
    #[error("the block at line {0} is damaged or incomplete; copy it again, with its BEGIN and END lines")]
    Damaged(usize),
    #[error("no valid certificate found{0}")]
    NoCertificate(&'static str),
    #[error("no usable private key found{0}")]
    NoKey(&'static str),
}

struct Block {
    line: usize,
    label: String,
    /// `None` unless the content is Base64.
    der: Option<Vec<u8>>,
}

/// # Errors
/// If the file cannot be read, and as [`decode_pem_file`].
pub fn read_pem_file(path: &Path, bytes_max: u64) -> Result<String, PemError> {
    decode_pem_file(&text::read_file(path, bytes_max)?)
}

/// The text of a file. Bytes outside of the blocks may be in any encoding.
///
/// # Errors
/// If the file has a binary format.
pub fn decode_pem_file(bytes: &[u8]) -> Result<String, PemError> {
    let has_block = bytes.windows(BEGIN.len()).any(|part| part == BEGIN.as_bytes());
    match bytes {
        _ if has_block => Ok(text::clean(String::from_utf8_lossy(bytes).as_bytes())?),
        // A sequence that starts with the version 3.
        [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] => Err(PemError::Pkcs12),
        [0x30, 0x80..=0x83, ..] | [0x30, _, 2, 1, ..] => Err(PemError::Der),
        _ => Ok(text::clean(bytes)?),
    }
}

/// Line breaks do not matter, so blocks may be joined, indented or in one line.
fn blocks(pem: &str) -> Result<Vec<Block>, PemError> {
    let lines: Vec<&str> =
        pem.lines().map(|line| if line.trim_start().starts_with('#') { "" } else { line }).collect();
    let pem = lines.join("\n").replace("\\r", "").replace("\\n", " ");
    let (mut blocks, mut rest, mut line) = (Vec::new(), pem.as_str(), 1);
    loop {
        let (before, after) =
            rest.split_once(BEGIN).map_or((rest, None), |(before, after)| (before, Some(after)));
        // A block that has lost its first line, or a dash of it.
        if let Some(at) = before.lines().position(|it| it.contains("--BEGIN ") || it.contains("--END ")) {
            return Err(PemError::Damaged(line + at));
        }
        line += before.matches('\n').count();
        let Some(after) = after else { break };
        let (label, after) = after.split_once(DASHES).ok_or(PemError::Damaged(line))?;
        let end = after.split_once(&format!("{DASHES}END {label}{DASHES}"));
        let (content, after) =
            end.filter(|(content, _)| !content.contains(DASHES)).ok_or(PemError::Damaged(line))?;
        let label = if content.contains("ENCRYPTED") { "ENCRYPTED PRIVATE KEY" } else { label };
        let der = BASE64_STANDARD.decode(content.split_whitespace().collect::<String>()).ok();
        blocks.push(Block { line, label: label.to_owned(), der });
        (rest, line) = (after, line + content.matches('\n').count());
    }
    // These are the first dashes in Base64.
    if blocks.is_empty() && pem.trim_start().starts_with("LS0tLS1") {
        Err(PemError::Base64)
    } else {
        Ok(blocks)
    }
}

/// Certificates to trust. The caller skips those that it cannot parse, since bundles have some.
pub(super) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let blocks = blocks(pem)?.into_iter().filter(|block| block.label == "CERTIFICATE");
    blocks.map(|block| block.der.map(CertificateDer::from).ok_or(PemError::Damaged(block.line))).collect()
}

/// The certificates of a server: at least one, and all intact.
pub(super) fn chain(pem: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let (chain, others): (Vec<Block>, Vec<Block>) =
        blocks(pem)?.into_iter().partition(|it| it.label == "CERTIFICATE");
    let is_leaf = |block: &Block| chain.first().is_none_or(|first| block.line < first.line);
    if others.iter().any(|block| block.label == "TRUSTED CERTIFICATE" && is_leaf(block)) {
        return Err(PemError::NoCertificate(
            ", but a TRUSTED CERTIFICATE; convert it with 'openssl x509 -clrtrust -in FILE'",
        ));
    }
    if chain.is_empty() {
        return Err(PemError::NoCertificate(match others.first().map_or("", |block| block.label.as_str()) {
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
                ", but a request for one; use the file that the authority has sent"
            }
            "PKCS7" => ", but PKCS #7; convert it with 'openssl pkcs7 -print_certs -in FILE'",
            label if label.ends_with("PRIVATE KEY") => {
                ", but a private key; swap the files of the key and the chain"
            }
            _ => "; expected PEM with BEGIN CERTIFICATE",
        }));
    }
    let intact = |block: Block| {
        let der = block.der.filter(|der| x509_parser::parse_x509_certificate(der).is_ok());
        der.map(CertificateDer::from).ok_or(PemError::Damaged(block.line))
    };
    chain.into_iter().map(intact).collect()
}

pub(super) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    let blocks = blocks(pem)?;
    let has_certificate = blocks.iter().any(|block| block.label == "CERTIFICATE");
    let Some(Block { line, label, der }) = blocks.into_iter().find(|it| it.label.ends_with("PRIVATE KEY"))
    else {
        return Err(PemError::NoKey(match has_certificate {
            true => ", but a certificate; name the file of the key",
            false => "; expected PEM with an unencrypted RSA, ECDSA or Ed25519 key",
        }));
    };
    match (label.as_str(), der) {
        ("ENCRYPTED PRIVATE KEY", _) => {
            Err(PemError::NoKey(", but an encrypted one; decrypt it with 'openssl pkey -in FILE'"))
        }
        ("RSA PRIVATE KEY", Some(der)) => Ok(PrivateKeyDer::Pkcs1(der.into())),
        ("EC PRIVATE KEY", Some(der)) => Ok(PrivateKeyDer::Sec1(der.into())),
        ("PRIVATE KEY", Some(der)) => Ok(PrivateKeyDer::Pkcs8(der.into())),
        (_, Some(_)) => Err(PemError::NoKey(
            ", but one of another kind, such as that of SSH; use the key of the certificate",
        )),
        (_, None) => Err(PemError::Damaged(line)),
    }
}
