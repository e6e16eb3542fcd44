//! The Unix socket on which agents send routing tables and get reports.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};

use super::ProxyError;
use platformd_base::env;
use platformd_base::transport::Connection;
use platformd_core::protocol::{ProxyReport, Routes};

/// An agent that does not read a report within this time is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Listens on `path`, atomically replacing the socket of a previous proxy.
pub fn bind(path: &Path) -> Result<UnixListener, ProxyError> {
    let bind = || {
        let new = path.with_extension("new");
        match std::fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&new)?;
        std::fs::set_permissions(&new, Permissions::from_mode(0o600))?;
        std::fs::rename(new, path)?;
        Ok(listener)
    };
    bind().map_err(|source| ProxyError::Socket { path: path.to_owned(), source })
}

/// Device and inode. `None` if there is no file.
pub fn socket_id(path: &Path) -> Option<(u64, u64)> {
    let file = std::fs::symlink_metadata(path).ok()?;
    Some((file.dev(), file.ino()))
}

/// Whether the socket is still the one with this id. False if it was deleted or replaced by that of another proxy.
pub fn is_same_socket(path: &Path, id: Option<(u64, u64)>) -> bool {
    socket_id(path).is_some_and(|current| Some(current) == id)
}

/// Accepts agents until it is dropped. Several may be connected, for example during a restart.
pub async fn serve(
    listener: UnixListener,
    routes: mpsc::Sender<Routes>,
    reports: watch::Receiver<ProxyReport>,
) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let (routes, reports) = (routes.clone(), reports.clone());
                env::spawn(async move {
                    match exchange(Connection::local(stream), routes, reports).await {
                        Ok(()) => tracing::info!("agent disconnected"),
                        Err(error) => tracing::warn!(%error, "connection to agent failed"),
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept the agent's connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Receives tables and sends reports until the other side closes the connection.
pub async fn exchange(
    mut agent: Connection,
    routes: mpsc::Sender<Routes>,
    mut reports: watch::Receiver<ProxyReport>,
) -> io::Result<()> {
    reports.mark_changed();
    loop {
        tokio::select! {
            received = agent.receive() => {
                let Some(received) = received? else { return Ok(()) };
                if routes.send(received).await.is_err() {
                    return Ok(()); // The proxy is stopping.
                }
            }
            changed = reports.changed() => {
                if changed.is_err() {
                    return Ok(()); // The proxy is stopping.
                }
                let report = reports.borrow_and_update().clone();
                tokio::time::timeout(SEND_TIMEOUT, agent.send(&report)).await??;
            }
        }
    }
}
