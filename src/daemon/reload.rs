//! Reads the files with passwords and the cluster secret again at SIGHUP.
//!
//! A file that cannot be used changes nothing. Other settings need a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::secrets;
use crate::api::Credentials;
use crate::cli::{ExitError, exit_code};
use crate::env;
use crate::transport::Security;

/// Signals that arrive before [`Hangups::reload`] wait for it.
pub(super) struct Hangups(Signal);

pub(super) struct ReloadedFiles {
    pub(super) credentials: Option<(PathBuf, Arc<Credentials>)>,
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

    /// Reloads `files` at each signal, until the process ends.
    pub(super) fn reload(mut self, files: ReloadedFiles) {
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
        tracing::info!("received SIGHUP; it reloads only --http-credentials and --cluster-secret-file");
        if let Some((path, credentials)) = &self.credentials {
            match secrets::credentials(Some(path)) {
                Ok(loaded) => {
                    let users = loaded.map(|loaded| credentials.replace_users(&loaded));
                    tracing::info!(file = %path.display(), users, "credentials reloaded");
                }
                Err(error) => {
                    tracing::error!(%error, "failed to reload credentials; the earlier ones still apply");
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
