//! Decides which certificates a new login trusts. Sends nothing but handshakes.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use tokio::time::timeout;

use crate::client::master_client::{CONNECT_TIMEOUT, MasterClient, Trust};
use crate::client::master_urls::{MasterUrl, MasterUrls};
use crate::output::print_note;
use crate::output::screen::confirm;
use crate::{ExitError, exit_code};
use platformd_base::env::net::TcpStream;
use platformd_base::transport::read_pem_file;
use platformd_base::transport::{CA_FILE_BYTES_MAX, Fingerprint, HandshakeProblem, presented_certificates};

/// The certificate (PEM) with the fingerprint `pinned`, from the chain of the first master in `urls` that answers.
///
/// Anybody can present it, so a master is genuine only if a client that trusts this certificate can connect.
pub async fn fetch_authority(urls: &str, pinned: Fingerprint) -> Result<String, ExitError> {
    pinned_certificate(&MasterUrls::parse(urls)?, pinned).await
}

pub(super) async fn pinned_certificate(urls: &MasterUrls, pinned: Fingerprint) -> Result<String, ExitError> {
    let (url, chain) = first_chain(urls).await?;
    chain.into_iter().find(|pem| Fingerprint::of_pem(pem) == Some(pinned)).ok_or_else(|| {
        failed(format!(
            "master {url} has no certificate with the fingerprint {pinned}; nothing was sent to it; check the \
             address and the fingerprint"
        ))
    })
}

pub(super) fn read_ca_file(urls: &MasterUrls, file: &Path) -> Result<String, ExitError> {
    MasterClient::with(urls.clone(), None, Trust::File(file))?;
    read_pem_file(file, CA_FILE_BYTES_MAX).map_err(|error| {
        ExitError::new(exit_code::USAGE, format!("cannot use --ca-file {}: {error}", file.display()))
    })
}

/// The certificates of an `earlier` login if they still apply, or `None` if those of the system do. Otherwise the user has to
/// confirm the authority that the master presents.
pub(super) async fn known_or_confirmed(
    urls: &MasterUrls,
    earlier: Option<&str>,
) -> Result<Option<String>, ExitError> {
    for known in earlier.map(Some).into_iter().chain([None]) {
        if is_issuer(urls, known.map_or(Trust::System, Trust::Pem)).await {
            return Ok(known.map(str::to_owned));
        }
    }
    let (url, mut chain) = first_chain(urls).await?;
    let authority = chain.pop().unwrap_or_default();
    let fingerprint = Fingerprint::of_pem(&authority).map(|found| found.to_string()).unwrap_or_default();
    if !is_issuer(urls, Trust::Pem(&authority)).await {
        return Err(failed(format!(
            "master {url} does not present the authority of its certificate; pass --ca-file"
        )));
    }
    let kind =
        if earlier.is_some() { "another authority than at the last login" } else { "an unknown authority" };
    let problem =
        format!("the certificate of master {url} is from {kind}, with the fingerprint {fingerprint}");
    let source = "the log of a master, or 'platformd ca --fingerprint'";
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Err(failed(format!("{problem}; pass --fingerprint with the value from {source}")));
    }
    print_note(&problem);
    confirm(&format!("Does {source} show the same fingerprint?"))?;
    Ok(Some(authority))
}

/// Whether `trust` covers the issuer of the first master that presents a certificate, which may have other faults.
async fn is_issuer(urls: &MasterUrls, trust: Trust<'_>) -> bool {
    let Ok(client) = MasterClient::with(urls.clone(), None, trust) else { return false };
    for url in urls.all() {
        match client.connect(url).await.map_err(|error| HandshakeProblem::of(&error)) {
            Err(None) => {}
            Err(Some(HandshakeProblem::UnknownAuthority)) => return false,
            Ok(_) | Err(Some(_)) => return true,
        }
    }
    false
}

/// The first master that completes a handshake, and its certificates.
async fn first_chain(urls: &MasterUrls) -> Result<(&str, Vec<String>), ExitError> {
    let mut problems = Vec::new();
    for url in urls.all() {
        match timeout(CONNECT_TIMEOUT, chain(url)).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(chain) => return Ok((&url.text, chain)),
            Err(error) => problems.push(format!("master {}: {error}", url.text)),
        }
    }
    let problems = problems.join("; nor with ");
    Err(failed(format!(
        "no TLS handshake with {problems}; check that it is running with --https at this address"
    )))
}

async fn chain(url: &MasterUrl) -> io::Result<Vec<String>> {
    let stream = TcpStream::connect((url.address.host(), url.address.port())).await?;
    presented_certificates(url.address.host(), stream).await
}

fn failed(text: String) -> ExitError {
    ExitError::new(exit_code::FAILED, text)
}
