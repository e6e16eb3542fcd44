//! The files of blobs. A file gets its name only after its content was checked and synced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_base::transport::GzipDigest;
use platformd_core::domain::{Digest, format_size};

/// Images leave this much of the disk to the Raft log and its snapshots.
const FREE_BYTES_MIN: u64 = 2 << 30;
const WRITE_BYTES: usize = 256 << 10;
/// A sync of much more data would delay those of the Raft log on the same disk.
const SYNC_BYTES: u64 = 4 << 20;
const PARTIAL_DIR: &str = "partial";

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("the data is not the complete gzip of a content with the digest {0}")]
    WrongContent(Digest),
    #[error("unfinished pushes would take more than {}", format_size(*.0))]
    TooLarge(u64),
    #[error("the disk has {} free, and images must leave {} to the Raft log", format_size(*.0), format_size(FREE_BYTES_MIN))]
    DiskFull(u64),
    #[error("a file cannot be written: {0}")]
    Io(#[from] io::Error),
}

pub(super) struct BlobFiles {
    dir: PathBuf,
    /// Keeps a file from being deleted for its age while it is renewed.
    ages: Mutex<()>,
}

impl BlobFiles {
    pub(super) fn open(dir: PathBuf) -> Self {
        let _may_not_exist = fs::remove_dir_all(dir.join(PARTIAL_DIR));
        Self { dir, ages: Mutex::default() }
    }

    pub(super) fn path(&self, digest: Digest) -> PathBuf {
        self.dir.join(format!("{}.gz", digest.hex()))
    }

    /// The size of each blob. A file that cannot be listed counts as missing.
    pub(super) async fn list(self: &Arc<Self>) -> BTreeMap<Digest, u64> {
        let dir = self.dir.clone();
        let read = |entry: fs::DirEntry| {
            let digest = Digest::from_hex(entry.file_name().to_str()?.strip_suffix(".gz")?)?;
            Some((digest, entry.metadata().ok()?.len()))
        };
        env::blocking(move || fs::read_dir(dir).into_iter().flatten().flatten().filter_map(read).collect())
            .await
    }

    /// Sets the age of these blobs to zero, and returns the sizes of those that exist.
    pub(super) async fn renew(self: &Arc<Self>, digests: BTreeSet<Digest>) -> BTreeMap<Digest, u64> {
        let files = Arc::clone(self);
        env::blocking(move || {
            let _ages = files.ages.lock();
            let renew = |digest| {
                let file = File::open(files.path(digest)).ok()?;
                file.set_modified(UNIX_EPOCH + since_epoch()).ok()?;
                Some((digest, file.metadata().ok()?.len()))
            };
            digests.into_iter().filter_map(renew).collect()
        })
        .await
    }

    /// Deletes a blob unless it was written or renewed within `age`.
    pub(super) async fn remove_if_older(self: &Arc<Self>, digest: Digest, age: Duration) {
        let files = Arc::clone(self);
        env::blocking(move || {
            let (_ages, path) = (files.ages.lock(), files.path(digest));
            let modified = fs::metadata(&path).and_then(|it| it.modified()).ok();
            let modified = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            if modified.is_some_and(|time| since_epoch().saturating_sub(time) >= age) {
                match fs::remove_file(path) {
                    Ok(()) => tracing::info!(%digest, "deleted unused layer"),
                    Err(error) => tracing::warn!(%digest, %error, "failed to delete unused layer"),
                }
            }
        })
        .await;
    }

    /// Deletes a blob if its content does not have its digest.
    pub(super) async fn remove_if_damaged(self: &Arc<Self>, digest: Digest) {
        let path = self.path(digest);
        env::blocking(move || {
            let Ok(mut file) = File::open(&path) else { return };
            let mut content = GzipDigest::default();
            if io::copy(&mut file, &mut content).is_err() || content.finish() != Some(digest.0) {
                let outcome = fs::remove_file(&path);
                tracing::warn!(%digest, ?outcome, "deleted damaged layer; it is copied from another master");
            }
        })
        .await;
    }

    /// Fails unless the Raft log keeps its space after `bytes` more.
    pub(super) fn check_disk(&self, bytes: u64) -> Result<(), WriteError> {
        let free = env::fs::free_bytes(if self.dir.exists() { &self.dir } else { self.parent() })?;
        if free.saturating_sub(bytes) < FREE_BYTES_MIN { Err(WriteError::DiskFull(free)) } else { Ok(()) }
    }

    fn parent(&self) -> &std::path::Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    pub(super) async fn create(
        self: &Arc<Self>,
        digest: Digest,
        bytes_max: u64,
    ) -> Result<Upload, WriteError> {
        let files = Arc::clone(self);
        env::blocking(move || {
            let dir = files.dir.join(PARTIAL_DIR);
            env::fs::create_private_dir(&files.dir)?;
            env::fs::create_private_dir(&dir)?;
            let path = PartialPath(dir.join(env::random_uuid().to_string()));
            let (file, content) = (File::create_new(&path.0)?, GzipDigest::default());
            let writer = Writer { files, digest, path, file, content, bytes: 0, synced_bytes: 0, bytes_max };
            Ok(Upload { writer: Some(Box::new(writer)), buffer: Vec::new(), permit: None })
        })
        .await
    }
}

fn since_epoch() -> Duration {
    Duration::from_millis(SystemClock.now_millis().try_into().unwrap_or(0))
}

/// A blob that is being written. Dropping it deletes what was written.
pub struct Upload {
    /// `None` after an error.
    writer: Option<Box<Writer>>,
    buffer: Vec<u8>,
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

impl Upload {
    /// # Errors
    /// [`WriteError`], after which the upload cannot go on.
    pub async fn write(&mut self, data: &[u8]) -> Result<(), WriteError> {
        self.buffer.extend_from_slice(data);
        if self.buffer.len() >= WRITE_BYTES {
            self.writer = Some(self.flush().await?);
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<Box<Writer>, WriteError> {
        let mut writer = self.writer.take().ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?;
        let data = std::mem::take(&mut self.buffer);
        env::blocking(move || writer.write(&data).map(|()| writer)).await
    }

    pub(super) async fn finish(mut self) -> Result<Digest, WriteError> {
        let writer = self.flush().await?;
        env::blocking(move || writer.finish()).await
    }
}

struct PartialPath(PathBuf);

impl Drop for PartialPath {
    fn drop(&mut self) {
        let _may_be_renamed = fs::remove_file(&self.0);
    }
}

struct Writer {
    files: Arc<BlobFiles>,
    digest: Digest,
    path: PartialPath,
    file: File,
    content: GzipDigest,
    bytes: u64,
    synced_bytes: u64,
    bytes_max: u64,
}

impl Writer {
    fn write(&mut self, data: &[u8]) -> Result<(), WriteError> {
        self.bytes += data.len() as u64;
        if self.bytes > self.bytes_max {
            return Err(WriteError::TooLarge(self.bytes_max));
        }
        self.files.check_disk(data.len() as u64)?;
        self.content.write_all(data).map_err(|_| WriteError::WrongContent(self.digest))?;
        self.file.write_all(data)?;
        if self.bytes - self.synced_bytes >= SYNC_BYTES {
            self.synced_bytes = self.bytes;
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn finish(self) -> Result<Digest, WriteError> {
        let Self { files, digest, path, file, content, .. } = self;
        if content.finish() != Some(digest.0) {
            return Err(WriteError::WrongContent(digest));
        }
        file.sync_all()?;
        // An existing file stays, so that no caller can change the size of another's layer.
        if !files.path(digest).exists() {
            fs::rename(&path.0, files.path(digest))?;
        }
        File::open(&files.dir)?.sync_all()?;
        File::open(files.parent())?.sync_all()?;
        Ok(digest)
    }
}
