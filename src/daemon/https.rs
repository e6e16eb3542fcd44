//! Opens the ports of a master's API, keeps the certificate of `--tls-cert` up to date, and reads `--acme-ca-file`.

use std::error::Error;
use std::time::Duration;

use super::authority::OwnCertificate;
use super::listen::{Bound, bind};
use crate::api::HttpsListener;
use crate::cli::{ExitError, exit_code};
use crate::domain::Timestamp;
use crate::env::net::TcpListener;
use crate::env::{self, Clock as _, SystemClock, private_file};
use crate::settings::{Address, CertificateFiles, HttpsSettings, ListenAddress};
use crate::transport::{
    CA_FILE_BYTES_MAX, HttpsAcceptor, HttpsConnector, ServerCertificate, decode_pem_file, read_pem_file,
};

const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A chain has a few KiB.
const CHAIN_BYTES_MAX: u64 = 64 << 10;

pub(super) struct ApiPorts {
    pub(super) http: Option<TcpListener>,
    pub(super) https: Option<HttpsListener>,
    /// `None` unless the cluster's authority has to issue the certificate.
    pub(super) certificate: Option<OwnCertificate>,
    /// See [`crate::store::Master::http`].
    pub(super) advertise: String,
    pub(super) advertise_https: Option<String>,
}

pub(super) async fn open(
    http: Option<&ListenAddress>,
    https: Option<&HttpsSettings>,
) -> Result<ApiPorts, ExitError> {
    let acceptor = HttpsAcceptor::default();
    if let Some(files) = https.and_then(|https| https.files.clone()) {
        follow_files(files, acceptor.clone())?;
    }
    let issued = https.filter(|https| https.files.is_none());
    let certificate = issued.map(|https| OwnCertificate::new(acceptor.clone(), &https.names));
    let (http, advertise_http) = listen("--http", http).await?.unzip();
    let (https, advertise_https) = listen("--https", https.map(|https| &https.address)).await?.unzip();
    // The first of them that other machines can reach, or else the first.
    let advertise = advertise_http.iter().chain(&advertise_https).min_by_key(|address| address.is_loopback());
    Ok(ApiPorts {
        http,
        https: https.map(|listener| HttpsListener { listener, acceptor }),
        certificate,
        advertise: advertise.map(Address::to_string).unwrap_or_default(),
        advertise_https: advertise_https.as_ref().map(Address::to_string),
    })
}

/// The content of `--acme-ca-file`.
pub(super) fn acme_certificates(file: &std::path::Path) -> Result<String, ExitError> {
    let pem = read_pem_file(file, CA_FILE_BYTES_MAX).map_err(std::io::Error::other);
    pem.and_then(|pem| HttpsConnector::trusting(&pem).map(|_| pem)).map_err(|error| {
        let problem = format!("--acme-ca-file {}: {error}; expected certificates in PEM", file.display());
        ExitError::new(exit_code::USAGE, problem)
    })
}

/// The socket and its advertised address.
async fn listen(
    flag: &str,
    address: Option<&ListenAddress>,
) -> Result<Option<(TcpListener, Address)>, ExitError> {
    let Some(ListenAddress { listen, advertise }) = address else { return Ok(None) };
    let bound: Bound = bind(flag, listen).await?;
    let advertise = bound.advertised(advertise);
    Ok(Some((bound.listener, advertise)))
}

/// The text of chain and key, or why they cannot be read.
type Contents = Result<(String, String), String>;

/// Uses the files now, and again whenever their content changes, until the process ends.
fn follow_files(files: CertificateFiles, acceptor: HttpsAcceptor) -> Result<(), ExitError> {
    let mut last = read(&files);
    // An expired certificate does not prevent the start, since the other masters may need this one's vote.
    let first = parse(&files, &last).and_then(|certificate| serve(&acceptor, &certificate));
    first.map_err(|problem| ExitError::new(exit_code::USAGE, problem))?;
    drop(env::spawn(async move {
        loop {
            tokio::time::sleep(FILE_CHECK_INTERVAL).await;
            let paths = files.clone();
            let contents = env::blocking(move || read(&paths)).await;
            if contents == last {
                continue;
            }
            last = contents;
            let replaced = parse(&files, &last).and_then(|certificate| match has_expired(&certificate) {
                true => Err(format!("--tls-cert {}: the certificate has expired", files.chain.display())),
                false => serve(&acceptor, &certificate),
            });
            if let Err(error) = replaced {
                tracing::error!(error, "failed to reload the certificate; the earlier one still applies");
            }
        }
    }));
    Ok(())
}

fn read(CertificateFiles { chain, key }: &CertificateFiles) -> Contents {
    let read_key =
        || -> Result<String, Box<dyn Error>> { Ok(decode_pem_file(&private_file::read_bytes(key)?)?) };
    Ok((
        read_pem_file(chain, CHAIN_BYTES_MAX)
            .map_err(|error| format!("--tls-cert {}: {error}", chain.display()))?,
        read_key().map_err(|error| format!("--tls-key {}: {error}", key.display()))?,
    ))
}

fn parse(files: &CertificateFiles, contents: &Contents) -> Result<ServerCertificate, String> {
    let (chain, key) = contents.as_ref().map_err(String::clone)?;
    let certificate = ServerCertificate::from_pem(chain, key).map_err(|error| {
        format!("--tls-cert {} and --tls-key {}: {error}", files.chain.display(), files.key.display())
    })?;
    let checked = crate::transport::CheckedChain::parse(chain, key, SystemClock.now_millis() / 1_000);
    if let Some(problem) = checked.map_or_else(|error| Some(error.to_string()), |checked| checked.warning) {
        tracing::warn!(file = %files.chain.display(), problem, "clients may refuse the chain of --tls-cert");
    }
    Ok(certificate)
}

fn expiry(certificate: &ServerCertificate) -> Timestamp {
    Timestamp::from_seconds(certificate.expires_at)
}

fn has_expired(certificate: &ServerCertificate) -> bool {
    expiry(certificate).as_millis() < SystemClock.now_millis()
}

pub(super) fn serve(acceptor: &HttpsAcceptor, certificate: &ServerCertificate) -> Result<(), String> {
    acceptor.set_certificate(certificate).map_err(|error| format!("cannot use the certificate: {error}"))?;
    let (starts, expires) = (Timestamp::from_seconds(certificate.starts_at), expiry(certificate));
    if has_expired(certificate) {
        tracing::error!(%expires, "loaded an expired certificate; replace --tls-cert");
    } else if starts.as_millis() > SystemClock.now_millis() {
        tracing::warn!(%starts, "loaded a certificate that is not valid yet; check --tls-cert and the clock");
    } else {
        tracing::info!(%expires, "certificate loaded");
    }
    Ok(())
}
