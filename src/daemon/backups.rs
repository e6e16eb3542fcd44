//! Encodes backups for the API, and keeps the scheduled ones in their directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api;
use crate::controllers::{BackupDirectory, StateEncoder};
use crate::domain::{BackupSettings, ClusterId, Level, Timestamp};
use crate::env::{self, Clock, fs};
use crate::keyring::Keyring;
use crate::planner::scheduled_backups::{file_name, newest_first};
use crate::raft::backup;
use crate::store::{StateStore, View};
use crate::telemetry::{Samples, metrics};

/// A directory that takes longer needs attention. A network file system can block forever.
const WRITE_TIME_MAX: Duration = Duration::from_secs(300);

pub struct Backups {
    store: Arc<dyn StateStore>,
    clock: Arc<dyn Clock>,
    keyring: Keyring,
    /// One backup is encoded at a time, which limits memory and CPU time.
    encoding: Arc<tokio::sync::Mutex<()>>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// When the latest backup that was read back intact was taken.
    latest: Option<Timestamp>,
    /// Why the latest attempt failed.
    failure: Option<String>,
    /// Since when this master waits for the directory.
    busy_since: Option<Instant>,
    failures: u64,
}

impl Backups {
    pub(super) fn new(store: Arc<dyn StateStore>, clock: Arc<dyn Clock>, keyring: Keyring) -> Self {
        Self { store, clock, keyring, encoding: Arc::default(), progress: Mutex::default() }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.clock.now_millis())
    }

    pub(super) fn sample(&self, samples: &mut Samples) {
        let progress = self.progress.lock();
        samples.set_count(&metrics::BACKUP_FAILURES, &[], progress.failures);
        if let Some(latest) = progress.latest {
            samples.set(&metrics::BACKUP_AGE, &[], self.now().since(latest).as_secs_f64());
        }
    }

    async fn write_and_expire(&self, settings: &BackupSettings, cluster: &ClusterId) -> io::Result<()> {
        let now = self.now();
        let bytes = self.encode_at(self.store.snapshot(), now).await?;
        let (dir, path) = (settings.dir.clone(), settings.dir.join(file_name(cluster, now)));
        self.in_directory(move || write_and_check(&dir, &path, &bytes)).await?;
        self.progress.lock().latest = Some(now);
        let (settings, cluster) = (settings.clone(), cluster.clone());
        self.in_directory(move || delete_oldest(&settings, &cluster, now)).await
    }

    async fn in_directory<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.progress.lock().busy_since = Some(Instant::now());
        let result = env::blocking(work).await;
        self.progress.lock().busy_since = None;
        result
    }

    async fn encode_at(&self, view: View, now: Timestamp) -> io::Result<Vec<u8>> {
        let turn = Arc::clone(&self.encoding).lock_owned().await;
        let keyring = self.keyring.clone();
        env::blocking(move || {
            // The work continues if the client leaves.
            let _turn = turn;
            // Without a recovery key, the loss of the masters' disks would take the only key with it.
            if !view.has_recovery_key() || view.level() < Level::V0_5 {
                return backup::encode(&view, now);
            }
            backup::encode_encrypted(&view, now, |bytes| {
                keyring.encrypt_backup(&view, bytes).map_err(io::Error::other)
            })
        })
        .await
    }
}

impl BackupDirectory for Backups {
    fn open(&self, dir: PathBuf, cluster: ClusterId) -> BoxFuture<'_, ()> {
        let now = self.now();
        Box::pin(async move {
            let latest = self.in_directory(move || latest_intact(&dir, &cluster, now)).await;
            self.progress.lock().latest = latest;
        })
    }

    fn latest(&self) -> Option<Timestamp> {
        self.progress.lock().latest
    }

    fn write(&self, settings: BackupSettings, cluster: ClusterId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let written = self.write_and_expire(&settings, &cluster).await;
            let mut progress = self.progress.lock();
            progress.failure = written.as_ref().err().map(ToString::to_string);
            progress.failures += u64::from(written.is_err());
            written
        })
    }

    fn close(&self) {
        let mut progress = self.progress.lock();
        *progress = Progress { failures: progress.failures, ..Progress::default() };
    }
}

impl StateEncoder for Backups {
    fn encode_state(&self, state: View) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        Box::pin(self.encode_at(state, self.now()))
    }
}

impl api::Backups for Backups {
    fn encode(&self, view: View) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        self.encode_state(view)
    }

    fn problem(&self) -> Option<String> {
        let progress = self.progress.lock();
        let is_stuck = progress.busy_since.is_some_and(|since| since.elapsed() > WRITE_TIME_MAX);
        let why = if is_stuck { "the directory does not respond" } else { progress.failure.as_deref()? };
        let latest = progress
            .latest
            .map_or("there is no good one".to_owned(), |at| format!("the last good one is of {at}"));
        Some(format!("scheduled backups fail: {why}; {latest}; check backup-dir"))
    }
}

fn list(dir: &Path, cluster: &ClusterId, now: Timestamp) -> io::Result<Vec<(Timestamp, String)>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    Ok(newest_first(cluster, names.collect::<io::Result<_>>()?, now))
}

/// When the newest backup was taken, if it is intact and this release can restore it.
fn latest_intact(dir: &Path, cluster: &ClusterId, now: Timestamp) -> Option<Timestamp> {
    let (at, name) = list(dir, cluster, now).ok()?.into_iter().next()?;
    backup::open(&backup::read(&dir.join(name)).ok()?).ok().map(|_| at)
}

fn write_and_check(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let named = |what: &str, error: &dyn std::fmt::Display| {
        io::Error::other(format!("{what} '{}': {error}", dir.display()))
    };
    if !fs::exists(dir) {
        fs::create_private_dir(dir).map_err(|error| named("cannot create", &error))?;
    }
    backup::write(path, bytes).map_err(io::Error::other)?;
    if backup::read(path).map_err(io::Error::other)? != bytes {
        let _ = fs::remove_file(path);
        return Err(named("cannot rely on", &"a file read back differs from what was written"));
    }
    tracing::info!(file = %path.display(), bytes = bytes.len(), "backup written");
    Ok(())
}

fn delete_oldest(settings: &BackupSettings, cluster: &ClusterId, now: Timestamp) -> io::Result<()> {
    let delete = || {
        let mut expired = list(&settings.dir, cluster, now)?.into_iter().skip(settings.keep);
        expired.try_for_each(|(_, name)| fs::remove_file(settings.dir.join(name)))
    };
    delete().map_err(|error| {
        io::Error::other(format!("cannot delete old backups in '{}': {error}", settings.dir.display()))
    })
}
