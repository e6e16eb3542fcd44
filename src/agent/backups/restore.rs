//! Creates a volume from a backup, completely or not at all.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use rustix::fs::FallocateFlags;

use super::restic::{Call, Restic, Snapshot};
use crate::driver::task_dir::{self, PRIVATE, walk};
use crate::driver::volume_archive::SET_ID_BITS;
use platformd_base::env;
use platformd_base::env::fs::{free_bytes, sync_dir};
use platformd_core::domain::{AppId, VOLUME_PATHS_MAX, VOLUME_RESERVE_BYTES, format_size};

/// Beside the volumes, the directory of an unfinished restore.
pub(super) const STAGING: &str = ".restore";

/// A volume gets holes if more than a tenth of it were holes.
const HOLES_DIVISOR: u64 = 10;
const HOLE_BYTES: usize = 64 << 10;

const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Restores the directories in `only`, or all if it is empty. Only one restore may run per parent of `dir`.
pub(super) async fn run(
    restic: &Restic<'_>,
    app: &AppId,
    id: &str,
    only: &[String],
    dir: &Path,
) -> Result<(), String> {
    let snapshots = restic.snapshots().await?.unwrap_or_default();
    let found: Vec<_> =
        snapshots.iter().filter_map(Snapshot::backup).filter(|it| it.id.starts_with(id)).collect();
    let [backup] = found.as_slice() else {
        return Err(format!("{app} has no backup '{id}'; 'platformd volumes backups {app}' lists them"));
    };
    let snapshot = snapshots.iter().find(|it| it.id == backup.id);
    let disk_bytes = snapshot.and_then(|it| it.value("disk-bytes")?.parse::<u64>().ok());
    // Otherwise zeros keep their space, which a database may have allocated on purpose.
    let sparse_bytes = disk_bytes.filter(|bytes| *bytes < backup.bytes - backup.bytes / HOLES_DIVISOR);
    // The flag exists from version 0.15 on.
    let writes_holes =
        sparse_bytes.is_some() && restic.find_fault(&["restore", "--sparse", "--help"]).await?.is_none();
    let needed = sparse_bytes.filter(|_| writes_holes).unwrap_or(backup.bytes);
    let parent = dir.parent().ok_or("invalid volume")?;
    let staging = std::path::absolute(parent.join(STAGING)).map_err(|error| error.to_string())?;
    let target = staging.to_str().ok_or("the path of the data directory is not UTF-8")?;
    let restored = async {
        remove(&staging).await?;
        let created = fs::DirBuilder::new().recursive(true).mode(0o711).create(parent);
        let created = created.and_then(|()| fs::DirBuilder::new().mode(PRIVATE).create(&staging));
        let free = created
            .and_then(|()| free_bytes(parent))
            .map_err(|error| format!("cannot create {target}: {error}"))?;
        if needed.saturating_add(VOLUME_RESERVE_BYTES) > free {
            let (needed, free) = (format_size(needed), format_size(free));
            return Err(no_room(&format!("the backup has {needed}, and the disk {free} free")));
        }
        // Without a lock, it works beside a backup, and after one that has left its lock behind.
        let mut arguments = vec!["restore", "--no-lock", "--verify", "--target", target, &backup.id];
        let includes: Vec<String> = only.iter().map(|name| format!("--include=/{name}")).collect();
        arguments.extend(includes.iter().map(String::as_str));
        arguments.extend(writes_holes.then_some("--sparse"));
        tokio::select! {
            result = restic.run(&arguments, Call::default()) => result?,
            error = wait_until_full(parent) => return Err(error),
        }
        check_reserve(parent)?;
        if let Some(lacking) = only.iter().find(|name| !staging.join(name).is_dir()) {
            return Err(format!("the backup has no directory '{lacking}'; choose another with --backup"));
        }
        let (staging, dir) = (staging.clone(), dir.to_owned());
        env::blocking(move || finish(&staging, &dir, sparse_bytes.is_some() && !writes_holes))
            .await
            .map_err(|error| error.to_string())
    };
    let restored = restored.await;
    if restored.is_err() {
        let _repeated_by_the_next = remove(&staging).await;
    }
    restored
}

fn no_room(problem: &str) -> String {
    let reserve = format_size(VOLUME_RESERVE_BYTES);
    format!("{problem}, but {reserve} must remain to start tasks; free some space, or choose another agent")
}

fn check_reserve(dir: &Path) -> Result<(), String> {
    let is_full = free_bytes(dir).is_ok_and(|free| free < VOLUME_RESERVE_BYTES);
    if is_full { Err(no_room("the disk has become full")) } else { Ok(()) }
}

/// The space that sparse files and many small ones need is an estimate, and tasks write meanwhile.
async fn wait_until_full(dir: &Path) -> String {
    loop {
        if let Err(error) = check_reserve(dir) {
            return error;
        }
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
    }
}

fn punch_holes(path: &Path, metadata: &Metadata) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let (zeros, mut block, size) = (vec![0; HOLE_BYTES], vec![0; HOLE_BYTES], HOLE_BYTES as u64);
    for offset in (0..metadata.len() / size).map(|index| index * size) {
        file.read_exact_at(&mut block, offset)?;
        if block == zeros {
            rustix::fs::fallocate(
                &file,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                size,
            )?;
        }
    }
    file.set_modified(metadata.modified()?)
}

async fn remove(dir: &Path) -> Result<(), String> {
    let dir = dir.to_owned();
    env::blocking(move || task_dir::remove(&dir)).await.map_err(|error| error.to_string())
}

/// Applies the rules of an import, since any agent can write to the repository.
fn finish(staging: &Path, dir: &Path, lacks_holes: bool) -> io::Result<()> {
    let top: Vec<fs::FileType> =
        fs::read_dir(staging)?.map(|entry| entry?.file_type()).collect::<Result<_, _>>()?;
    if !(1..=VOLUME_PATHS_MAX).contains(&top.len()) || !top.iter().all(fs::FileType::is_dir) {
        return Err(io::Error::other(format!(
            "expected 1 to {VOLUME_PATHS_MAX} directories at the top of the backup"
        )));
    }
    walk(staging, |path, metadata| {
        let (kind, mode) = (metadata.file_type(), metadata.permissions().mode());
        if kind.is_block_device() || kind.is_char_device() {
            return fs::remove_file(path);
        }
        if kind.is_file() {
            if lacks_holes {
                let _only_saves_space = punch_holes(path, metadata);
            }
            let _usually_missing = rustix::fs::lremovexattr(path, "security.capability");
            if mode & SET_ID_BITS != 0 {
                fs::set_permissions(path, Permissions::from_mode(mode & !SET_ID_BITS))?;
            }
        }
        Ok(())
    })?;
    rustix::fs::syncfs(File::open(staging)?)?;
    fs::rename(staging, dir)?;
    sync_dir(dir.parent().unwrap_or(dir))
}
