//! Keeps a copy of the state from before the level rises, which the previous release can open.
//!
//! The copy is a directory with `log` and `snapshots`. To go back, an operator puts both on every master.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::timeout;

use super::snapshots::{self, Snapshots};
use super::types::Raft;
use super::wal;
use platformd_base::env::{self, fs};
use platformd_core::domain::Level;

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Added to the term in the copy. Agents ignore a leader whose term is below one that they have seen.
const TERMS_SKIPPED: u64 = 1_000_000;

/// Returns the directory of the copy.
pub(super) async fn keep(
    raft: &Raft,
    snapshots: &Snapshots,
    data_dir: &Path,
    level: Level,
) -> io::Result<PathBuf> {
    let mut metrics = raft.metrics();
    let applied = metrics.borrow_watched().last_applied;
    raft.trigger().snapshot().await.map_err(io::Error::other)?;
    let written = async {
        while metrics.borrow_watched().snapshot < applied {
            metrics.changed().await.map_err(|_| io::Error::other("raft stopped"))?;
        }
        io::Result::Ok(())
    };
    timeout(SNAPSHOT_TIMEOUT, written).await??;
    let snapshot = snapshots.latest()?.ok_or(io::ErrorKind::NotFound)?;
    let (data_dir, dir) = (data_dir.to_owned(), data_dir.join(format!("before-level-{level}")));
    env::blocking(move || {
        write_copy(&snapshot, &dir)?;
        fs::sync_dir(&data_dir)?;
        Ok(dir)
    })
    .await
}

fn write_copy(snapshot: &Path, dir: &Path) -> io::Result<()> {
    if fs::exists(dir) {
        fs::remove_dir_all(dir)?;
    }
    let (log, snapshots) = (dir.join("log"), dir.join("snapshots"));
    fs::create_private_dir(&snapshots)?;
    fs::copy_private(snapshot, &snapshots.join(snapshot.file_name().unwrap_or_default()))?;
    fs::sync_dir(&snapshots)?;

    // The log comes last, so that a copy with a log is complete.
    let last = snapshots::read_meta(snapshot)?.last;
    let term = last.map_or(0, |last| last.term) + TERMS_SKIPPED;
    fs::create_private_dir(&log)?;
    wal::create_after_snapshot(&log, last, term)?;
    fs::sync_dir(dir)
}
