//! Reads the files with passwords and the cluster secret again at SIGHUP, and reopens the audit log.
//!
//! A file that cannot be used changes nothing. Other settings need a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::credentials_file;
use crate::api::{AuditLog, Credentials};
use crate::cli::{ExitError, exit_code};
use crate::env;
use crate::transport::Security;

/// Signals that arrive before [`Hangups::reload`] wait for it.
pub(super) struct Hangups(Signal);

pub(super) struct ReloadedFiles {
    pub(super) credentials: Option<(PathBuf, Arc<Credentials>)>,
    pub(super) audit_log: Option<Arc<AuditLog>>,
    pub(super) secret: Option<(PathBuf, Security)>,
    pub(super) load_secret: fn(Option<&Path>) -> Result<Security, ExitError>,
}

impl Hangups {
    /// From now on, SIGHUP does not end the process.
    pub(super) fn listen() -> Result<Self, ExitError> {
        signal(SignalKind::hangup()).map(Self).map_err(|error| {
            ExitError::new(
                exit_code::FAILED,
                format!("cannot handle SIGHUP: {error}; raise the limit of open files"),
            )
        })
    }

    /// Reloads `files` at each signal, and the credentials also when they change, until the process ends.
    pub(super) fn reload(mut self, files: ReloadedFiles) {
        if let Some((path, credentials)) = files.credentials.clone() {
            drop(env::spawn(credentials_file::reload_on_change(path, credentials)));
        }
        let files = Arc::new(files);
        drop(env::spawn(async move {
            while self.0.recv().await.is_some() {
                let files = Arc::clone(&files);
                env::blocking(move || files.reload()).await;
            }
        }));
    }
}

impl ReloadedFiles {
    fn reload(&self) {
        tracing::info!(
            "received SIGHUP; it reloads only --http-credentials and --cluster-secret-file, and reopens --audit-log"
        );
        if let Some((path, credentials)) = &self.credentials {
            credentials_file::reload(path, credentials);
        }
        if let Some(log) = &self.audit_log {
            let file = log.path().display();
            match log.reopen() {
                Ok(()) => tracing::info!(%file, "audit log reopened"),
                Err(error) => {
                    tracing::error!(%error, %file, "failed to reopen the audit log; the earlier file stays in use");
                }
            }
        }
        if let Some((path, security)) = &self.secret {
            match (self.load_secret)(Some(path)) {
                Ok(loaded) => {
                    security.replace_keys(&loaded);
                    tracing::info!(file = %path.display(), "cluster secret reloaded for new connections");
                }
                Err(error) => {
                    tracing::error!(%error, "failed to reload the cluster secret; the earlier one still applies");
                }
            }
        }
    }
}
