//! Lets each master issue its own certificate from the cluster's authority, which a controller creates.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::env::{self, Clock, fs};
use crate::keyring::{Keyring, KeyringError};
use crate::state::{AuthorityRow, ClusterState};
use crate::store::StateStore;
use crate::transport::{Authority, CertificateError, Fingerprint, HttpsAcceptor};

const LIFETIME: Duration = Duration::from_secs(7 * 86_400);

/// Age at which a certificate is replaced.
const RENEWAL_AGE: Duration = Duration::from_secs(86_400);

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The same while this master has no certificate.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A problem is logged when it has lasted for this number of checks. Most end by themselves while a cluster forms.
const CHECKS_BEFORE_WARNING: u32 = 30;

/// A copy of the authority's certificate in the data directory, for the first login.
const CERTIFICATE_FILE: &str = "ca.pem";

/// Names of every master.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("the cluster has no certificate authority yet; a majority of masters must run")]
    NoAuthority,
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("{0}")]
    Other(String),
}

/// The certificate of a master with `--https` and without `--tls-cert`.
pub(super) struct OwnCertificate {
    acceptor: HttpsAcceptor,
    names: Vec<String>,
    /// The authority's certificate, and the time of issue.
    issued: Option<(String, Duration)>,
}

impl OwnCertificate {
    pub(super) fn new(acceptor: HttpsAcceptor, names: &[String]) -> Self {
        let hostname = crate::env::net::machine_name();
        let all = names.iter().map(String::as_str).chain([hostname.as_str()]).chain(LOOPBACK);
        let all = all.map(|name| name.trim_end_matches('.').to_ascii_lowercase());
        let mut names: Vec<String> = all.filter(|name| !name.is_empty() && name.is_ascii()).collect();
        names.sort();
        names.dedup();
        Self { acceptor, names, issued: None }
    }

    /// Also after the clock was set back.
    fn is_due(&self, authority: &AuthorityRow, now: Duration) -> bool {
        !self.issued.as_ref().is_some_and(|(issuer, at)| {
            *issuer == authority.certificate && now.checked_sub(*at).is_some_and(|age| age < RENEWAL_AGE)
        })
    }

    /// Needs only this master's copy of the state, and no quorum.
    fn renew(&mut self, state: &ClusterState, keyring: &Keyring, now: Duration) -> Result<(), Problem> {
        let row = state.authority().ok_or(Problem::NoAuthority)?;
        if !self.is_due(row, now) {
            return Ok(());
        }
        let key = keyring.open(state, AuthorityRow::KEY_NAME, &row.key)?.expose().to_vec();
        let certificate =
            Authority { certificate: row.certificate.clone(), key }.issue(&self.names, now, LIFETIME)?;
        super::https::serve(&self.acceptor, &certificate).map_err(Problem::Other)?;
        self.issued = Some((row.certificate.clone(), now));
        Ok(())
    }
}

pub(super) struct Certificates {
    pub(super) store: Arc<dyn StateStore>,
    pub(super) keyring: Keyring,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) data_dir: PathBuf,
    pub(super) own: Option<OwnCertificate>,
}

impl Certificates {
    pub(super) async fn run(mut self, shutdown: CancellationToken) {
        let (mut failed_checks, mut published) = (0_u32, None);
        while !shutdown.is_cancelled() {
            let state = self.store.snapshot();
            let now = Duration::from_millis(u64::try_from(self.clock.now_millis()).unwrap_or(0));
            let renewed = self.own.as_mut().map_or(Ok(()), |own| own.renew(&state, &self.keyring, now));
            let authority = state.authority().map(|row| row.certificate.clone());
            drop(state);
            if let Some(certificate) = authority.filter(|certificate| published.as_ref() != Some(certificate))
            {
                self.publish(certificate.clone()).await;
                published = Some(certificate);
            }
            let problem = renewed.err();
            failed_checks = if problem.is_some() { failed_checks.saturating_add(1) } else { 0 };
            if let Some(error) = problem.filter(|_| failed_checks == CHECKS_BEFORE_WARNING) {
                tracing::error!(%error, "failed to get a certificate for HTTPS");
            }
            let is_waiting = self.own.as_ref().is_some_and(|own| own.issued.is_none());
            tokio::time::sleep(if is_waiting { FIRST_CHECK_INTERVAL } else { CHECK_INTERVAL }).await;
        }
    }

    async fn publish(&self, certificate: String) {
        let file = self.data_dir.join(CERTIFICATE_FILE);
        let fingerprint =
            Fingerprint::of_pem(&certificate).map(|found| found.to_string()).unwrap_or_default();
        let path = file.clone();
        if let Err(error) = env::blocking(move || fs::write_atomic(&path, certificate.as_bytes())).await {
            tracing::warn!(%error, file = %file.display(), "failed to write the certificate of the authority");
        }
        tracing::info!(%fingerprint, file = %file.display(), "certificate authority loaded");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::next_authority;
    use crate::state::{Command, LogEntry, apply};

    fn record(state: &mut ClusterState, command: Command) {
        let (index, entry) = (state.index + 1, LogEntry { at: state.now, commands: vec![command] });
        apply(state, index, &entry);
    }

    #[test]
    fn renews_certificate_daily_and_after_clock_is_set_back() {
        let (mut state, keyring) = (ClusterState::default(), Keyring::default());
        let command = next_authority(&state, &keyring).unwrap().unwrap();
        record(&mut state, command);
        assert!(next_authority(&state, &keyring).unwrap().is_none());

        let mut own = OwnCertificate::new(HttpsAcceptor::default(), &[]);
        let hours = |count: u64| Duration::from_secs(count * 3_600);
        for (now, issued) in [(1_000, 1_000), (1_023, 1_000), (1_024, 1_024), (500, 500)] {
            own.renew(&state, &keyring, hours(now)).unwrap();
            assert_eq!(own.issued.as_ref().unwrap().1, hours(issued));
        }
    }
}
