//! Reads files of a task's sandbox for clients.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};
use serde::Serialize;

use platformd_base::env;
use platformd_core::domain::Timestamp;

/// Maximum number of entries in a directory listing.
const ENTRIES_MAX: usize = 10_000;
const PART_BYTES: usize = 64 << 10;

pub(crate) enum SandboxFile {
    /// Sorted by name.
    Directory(Vec<Entry>),
    File {
        name: String,
        bytes: u64,
        content: BoxStream<'static, io::Result<Bytes>>,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entry {
    pub(super) name: String,
    pub(super) is_directory: bool,
    pub(super) bytes: u64,
    pub(super) modified_at: String,
}

/// Opens `path` within `sandbox`. The kernel rejects paths that lead out of it, also through symbolic links.
pub(crate) async fn open(sandbox: &Path, path: &str) -> io::Result<SandboxFile> {
    let (sandbox, path) = (sandbox.to_owned(), path.trim_start_matches('/').to_owned());
    env::blocking(move || open_blocking(&sandbox, &path)).await
}

pub(super) fn open_beneath(sandbox: &Path, path: &str) -> io::Result<File> {
    let path = if path.is_empty() { "." } else { path };
    let root = openat(CWD, sandbox, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    // Without NONBLOCK, a named pipe would wait for a writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    Ok(File::from(openat2(&root, path, flags, Mode::empty(), resolve)?))
}

fn open_blocking(sandbox: &Path, path: &str) -> io::Result<SandboxFile> {
    let file = open_beneath(sandbox, path)?;
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Ok(SandboxFile::Directory(list(&file)?));
    }
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "neither a file nor a directory"));
    }
    let name = Path::new(path).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let bytes = metadata.len();
    // Sends at most `bytes`, even if the file grows meanwhile.
    let parts = stream::try_unfold(file.take(bytes), |mut file| async move {
        let (part, file) = env::blocking(move || {
            let mut part = Vec::with_capacity(PART_BYTES);
            let read = (&mut file).take(PART_BYTES as u64).read_to_end(&mut part);
            (read.map(|_| part), file)
        })
        .await;
        let part = part?;
        Ok((!part.is_empty()).then(|| (Bytes::from(part), file)))
    });
    Ok(SandboxFile::File { name, bytes, content: parts.boxed() })
}

fn list(directory: &File) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in rustix::fs::Dir::read_from(directory)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name == "." || name == ".." || entries.len() >= ENTRIES_MAX {
            continue;
        }
        // Does not follow links. The entry may have been deleted meanwhile.
        let Ok(stat) = rustix::fs::statat(directory, name, rustix::fs::AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        entries.push(Entry {
            name: name.to_string_lossy().into_owned(),
            is_directory: rustix::fs::FileType::from_raw_mode(stat.st_mode)
                == rustix::fs::FileType::Directory,
            bytes: stat.st_size.cast_unsigned(),
            modified_at: Timestamp::from_millis(stat.st_mtime.saturating_mul(1000)).to_string(),
        });
    }
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}

#[cfg(all(test, not(feature = "sim")))]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    async fn read(sandbox: &Path, path: &str) -> io::Result<String> {
        Ok(match open(sandbox, path).await? {
            SandboxFile::Directory(entries) => {
                let names = entries.iter().map(|entry| format!("{}:{}", entry.name, entry.is_directory));
                names.collect::<Vec<_>>().join(" ")
            }
            SandboxFile::File { bytes, content, .. } => {
                let parts: Vec<Bytes> = content.map(Result::unwrap).collect().await;
                assert_eq!(parts.concat().len() as u64, bytes);
                String::from_utf8(parts.concat()).unwrap()
            }
        })
    }

    #[tokio::test]
    async fn reads_sandbox_but_nothing_outside() {
        let dir = tempfile::tempdir().unwrap();
        let sandbox = dir.path().join("sandbox");
        std::fs::create_dir_all(sandbox.join("logs")).unwrap();
        std::fs::write(dir.path().join("launch"), "secret").unwrap();
        std::fs::write(sandbox.join("logs/today"), "x".repeat(200_000)).unwrap();
        let link = |to: &str, name: &str| std::os::unix::fs::symlink(to, sandbox.join(name)).unwrap();
        link("logs/today", "latest");
        link("../launch", "up");
        link("/etc", "etc");
        assert_eq!(read(&sandbox, "").await.unwrap(), "etc:false latest:false logs:true up:false");
        assert_eq!(read(&sandbox, "/logs").await.unwrap(), "today:false");
        for path in ["logs/today", "/logs/../logs//today", "latest"] {
            assert_eq!(read(&sandbox, path).await.unwrap().len(), 200_000, "{path}");
        }
        for path in ["..", "../launch", "logs/../../launch", "up", "etc", "etc/passwd", "missing"] {
            let Err(error) = read(&sandbox, path).await else { panic!("{path} was read") };
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
