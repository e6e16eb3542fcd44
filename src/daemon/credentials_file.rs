//! Reads the file of `--http-credentials` again when it changes.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::secrets;
use crate::api::Credentials;
use crate::env;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Changes with the content and the mode of the file, and if a link points to another one. `None` if it is missing.
type FileVersion = Option<(u64, u64, i64, i64)>;

fn version(path: &Path) -> FileVersion {
    let file = std::fs::metadata(path).ok()?;
    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

/// Runs until the process ends. Reads the file only once it has stayed the same for one interval, since half of a line
/// would be a shorter password.
pub(super) async fn reload_on_change(path: PathBuf, credentials: Arc<Credentials>) {
    let mut loaded = version(&path);
    let mut previous = loaded;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (path, credentials) = (path.clone(), Arc::clone(&credentials));
        let check = move || {
            let current = version(&path);
            if current != previous || current == loaded {
                return (loaded, current);
            }
            reload(&path, &credentials);
            (current, current)
        };
        (loaded, previous) = env::blocking(check).await;
    }
}

/// A file that cannot be used changes nothing.
pub(super) fn reload(path: &Path, credentials: &Credentials) {
    match secrets::credentials(Some(path)) {
        Ok(loaded) => {
            let users = loaded.map(|loaded| credentials.replace_users(&loaded));
            tracing::info!(file = %path.display(), users, "credentials reloaded");
        }
        Err(error) => tracing::error!(%error, "failed to reload credentials; the earlier ones still apply"),
    }
}
