//! Puts the certificates that a user has joined into order, and finds out whether clients can follow them.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;

use super::certificate::{CertificateError, to_pem};
use super::{PemCertificate, pem};

/// Only so many certificates at the start of a file are tried as the server's, or as an issuer.
const CANDIDATES_MAX: usize = 16;
const NAME_CHARS_MAX: usize = 100;

pub struct CheckedChain {
    /// `not_after` is the first expiry on the path to the root.
    pub certificate: PemCertificate,
    /// About a chain that some clients cannot follow.
    pub warning: Option<String>,
}

impl CheckedChain {
    /// The certificates may be in any order. `now` is in seconds since the Unix epoch.
    ///
    /// # Errors
    /// As [`PemCertificate::parse`], and if the chain has issuers, but no valid one of the server's certificate.
    pub fn parse(chain: &str, key: &str, now: i64) -> Result<Self, CertificateError> {
        let all = pem::chain(chain).map_err(CertificateError::Chain)?;
        let with_key = |der| PemCertificate::parse(&to_pem(der), key);
        let mut tried = all.iter().take(CANDIDATES_MAX).map(with_key).enumerate();
        let found = tried.find(|(_, it)| !matches!(it, Err(CertificateError::Mismatch)));
        let (leaf, certificate) = found.ok_or(CertificateError::ForeignKey)?;
        let mut certificate = certificate?;
        let parsed: Vec<X509Certificate<'_>> = all.iter().filter_map(parse).collect();
        let path = path_from(leaf, &parsed, now);
        let order = path.iter().copied().chain((0..all.len()).filter(|at| !path.contains(at)));
        certificate.chain = order.filter_map(|at| all.get(at)).map(to_pem).collect();

        let path: Vec<&X509Certificate<'_>> = path.iter().filter_map(|at| parsed.get(*at)).collect();
        // Clients have their own copy of a root.
        let issuers = || path.iter().skip(1).filter(|it| !is_root(it));
        let expiries = issuers().map(|it| it.validity().not_after.timestamp()).filter(|at| *at > now);
        certificate.not_after = expiries.fold(certificate.not_after, i64::min);
        let warning = match (path.as_slice(), issuers().position(|it| !is_valid(it, now))) {
            ([leaf], _) if is_root(leaf) => None,
            ([leaf], _) if all.iter().all(|other| other.as_ref() == leaf.as_raw()) => Some(missing_issuer(leaf)),
            ([leaf], _) => return Err(CertificateError::WrongIssuer(issuer_name(leaf))),
            ([leaf, ..], Some(0)) => return Err(CertificateError::ExpiredIssuer(issuer_name(leaf))),
            // Chains have ended in expired cross-signatures that clients do not need.
            (_, Some(at)) => path.get(at).map(|signed| {
                let name = issuer_name(signed);
                format!("the certificate of the issuer '{name}' is not valid now, so clients that need it refuse the chain")
            }),
            (_, None) => None,
        };
        Ok(Self { certificate, warning })
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    Some(x509_parser::parse_x509_certificate(der).ok()?.1)
}

/// The positions of the certificate at `leaf` and of its issuers.
fn path_from(leaf: usize, all: &[X509Certificate<'_>], now: i64) -> Vec<usize> {
    let mut path = vec![leaf];
    while let Some(signed) = path.last().and_then(|at| all.get(*at)).filter(|it| !is_root(it)) {
        let others = all.iter().enumerate().take(CANDIDATES_MAX).filter(|(at, _)| !path.contains(at));
        let issuer = others.filter(|(_, it)| has_issued(it, signed)).min_by_key(|(_, it)| !is_valid(it, now));
        let Some((at, _)) = issuer else { break };
        path.push(at);
    }
    path
}

fn has_issued(issuer: &X509Certificate<'_>, signed: &X509Certificate<'_>) -> bool {
    match signed.verify_signature(Some(issuer.public_key())) {
        Ok(()) => true,
        // Clients know more algorithms.
        Err(X509Error::SignatureUnsupportedAlgorithm) => {
            issuer.subject().as_raw() == signed.issuer().as_raw()
        }
        Err(_) => false,
    }
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

fn is_valid(certificate: &X509Certificate<'_>, now: i64) -> bool {
    (certificate.validity().not_before.timestamp()..certificate.validity().not_after.timestamp())
        .contains(&now)
}

fn issuer_name(signed: &X509Certificate<'_>) -> String {
    signed.issuer().to_string().chars().take(NAME_CHARS_MAX).collect()
}

fn missing_issuer(leaf: &X509Certificate<'_>) -> String {
    format!(
        "the chain lacks the issuer '{}', so only clients that already have it accept the certificate; use the full chain, \
         often named fullchain.pem",
        issuer_name(leaf)
    )
}
