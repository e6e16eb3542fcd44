//! Fills an empty directory of a project's volume with the files that the image has at its path, as Docker does for a
//! named volume, or with those that an earlier task had in a `VOLUME` there.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::StreamExt as _;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tar::{Archive, EntryType};

use super::DockerDriver;
use super::engine::{CallError, within};
use super::image_mounts::{DataDirectory, volume_mount};
use crate::driver::tar_format;
use platformd_base::env;
use platformd_core::domain::TaskLaunch;

/// Longest time for the files of one directory.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
const LINKS_MAX: usize = 8;

impl DockerDriver {
    /// Whether the agent can give files the owners that they have in a container.
    pub(super) async fn keeps_owners(&self) -> Result<bool, CallError> {
        Ok(!self.engine_info().await?.maps_users && rustix::process::geteuid().is_root())
    }

    /// `container` is the task's, and has not run yet.
    pub(super) async fn fill_empty_directories(
        &self,
        container: &str,
        launch: &TaskLaunch,
        dirs: &[DataDirectory],
    ) -> Result<(), CallError> {
        let (empty, with_files): (Vec<_>, Vec<_>) = dirs.iter().partition(|dir| dir.is_empty());
        if let Some(dir) = with_files.iter().find(|dir| dir.earlier_volume.is_some()) {
            return Err(refused(&dir.container_path, &io::ErrorKind::DirectoryNotEmpty.into()));
        }
        if empty.is_empty() {
            return Ok(());
        }
        // In the task's container, the mounts hide the image's files. This one is never started.
        let name = format!("pd-files-{}", launch.task);
        let earlier = empty
            .iter()
            .filter_map(|dir| Some(volume_mount(dir.earlier_volume.as_ref()?, &dir.container_path)));
        let mounts: Vec<_> = earlier.collect();
        // Podman would delete the earlier volumes with the container.
        let remove = async || {
            if mounts.is_empty() {
                self.engine.remove(&name, true).await
            } else {
                self.engine.remove_without_volumes(&name, true).await
            }
        };
        let body = ContainerCreateBody {
            image: self.engine.inspect(container).await?.inspect.image,
            entrypoint: Some(vec!["true".to_owned()]),
            host_config: Some(HostConfig {
                network_mode: Some("none".to_owned()),
                mounts: Some(mounts.clone()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let _may_not_exist = remove().await;
        let keeps_owners = self.keeps_owners().await?;
        let source = self.engine.create(&name, body).await?;
        let work_dir = self.settings.tasks.join(launch.task.as_str());
        let fill_all = async {
            for mount in empty {
                mount.create()?;
                let archive = self.download_target(&source, &mount.container_path, &work_dir).await?;
                let dir = mount.path.clone();
                env::blocking(move || fill(&dir, archive.as_deref(), keeps_owners))
                    .await
                    .map_err(|error| refused(&mount.container_path, &error))?;
                if let Some(volume) = &mount.earlier_volume {
                    let dir = mount.path.clone();
                    let synced =
                        env::blocking(move || io::Result::Ok(rustix::fs::syncfs(File::open(dir)?)?)).await;
                    synced.map_err(|error| refused(&mount.container_path, &error))?;
                    self.record_copy(volume).await?;
                }
            }
            Ok(())
        };
        let filled = fill_all.await;
        let _best_effort = remove().await;
        filled
    }

    /// As [`Self::download`], but follows links, as the engine does for the mount.
    async fn download_target(
        &self,
        container: &str,
        path: &str,
        dir: &Path,
    ) -> Result<Option<PathBuf>, CallError> {
        let mut path = PathBuf::from(path);
        for _ in 0..LINKS_MAX {
            let archive = self.download(container, &path.to_string_lossy(), dir).await?;
            let Some(target) = archive.as_deref().and_then(link_target) else { return Ok(archive) };
            path.pop();
            path.push(target);
        }
        Ok(None)
    }

    /// Writes an archive of `path` into `dir`. `None` if the image has no such path.
    async fn download(&self, container: &str, path: &str, dir: &Path) -> Result<Option<PathBuf>, CallError> {
        let options = DownloadFromContainerOptionsBuilder::default().path(path.trim_end_matches('/')).build();
        let mut parts = self.engine.docker()?.download_from_container(container, Some(options));
        let archive = dir.join("image-files.tar");
        let write = async {
            let mut file = File::create(&archive).map_err(|error| refused(path, &error))?;
            while let Some(part) = parts.next().await {
                let part = part?;
                file = env::blocking(move || file.write_all(&part).map(|()| file))
                    .await
                    .map_err(|error| refused(path, &error))?;
            }
            Ok::<(), CallError>(())
        };
        match within(COPY_TIMEOUT, write).await {
            Ok(()) => Ok(Some(archive)),
            Err(CallError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn link_target(archive: &Path) -> Option<PathBuf> {
    let mut archive = Archive::new(File::open(archive).ok()?);
    let top = archive.entries().ok()?.next()?.ok()?;
    Some(top.link_name().ok()??.into_owned())
}

fn refused(path: &str, error: &io::Error) -> CallError {
    CallError::Refused(format!("cannot copy the image's files at {path} into the volume: {error}"))
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// Another container may have mounted `dir`, so the directory itself stays. Without `keeps_owners`, the ids that users of
/// containers have on the host are unknown, and all may write.
fn fill(dir: &Path, archive: Option<&Path>, keeps_owners: bool) -> io::Result<()> {
    if !keeps_owners && dir.metadata()?.uid() == rustix::process::geteuid().as_raw() {
        fs::set_permissions(dir, Permissions::from_mode(0o777))?;
    }
    let Some(archive) = archive else { return Ok(()) };
    // Beside the directory, so that it is on the same file system. No container can reach it.
    let task = archive.parent().and_then(Path::file_name).unwrap_or_default();
    let unpacked = dir.with_file_name(format!(".{}", task.display()));
    let _may_not_exist = fs::remove_dir_all(&unpacked);
    fs::create_dir(&unpacked)?;
    let filled =
        unpack(archive, &unpacked, keeps_owners).and_then(|()| move_content(&unpacked, dir, keeps_owners));
    let _best_effort = (fs::remove_dir_all(&unpacked), fs::remove_file(archive));
    filled
}

/// Creates no device, and nothing outside of `dir`.
fn unpack(archive: &Path, dir: &Path, keeps_owners: bool) -> io::Result<()> {
    let mut archive = Archive::new(File::open(archive)?);
    archive.set_preserve_permissions(keeps_owners);
    archive.set_preserve_ownerships(keeps_owners);
    for entry in archive.entries()? {
        let mut entry = entry?;
        tar_format::expect_plain(&mut entry)?;
        if !matches!(entry.header().entry_type(), EntryType::Char | EntryType::Block | EntryType::Fifo) {
            entry.unpack_in(dir)?;
        }
    }
    // The engine has sent its status before the first file, so an error only ends the archive early.
    if tar_format::read_end(archive.into_inner())? { Ok(()) } else { Err(tar_format::incomplete()) }
}

/// Moves the content of the one directory in `unpacked` to `dir`, and gives `dir` its owner and mode.
fn move_content(unpacked: &Path, dir: &Path, keeps_owners: bool) -> io::Result<()> {
    let Some(top) = fs::read_dir(unpacked)?.next().transpose()? else { return Ok(()) };
    let metadata = top.metadata()?;
    if !metadata.is_dir() || !is_empty(dir) {
        return Ok(());
    }
    if keeps_owners {
        chown(dir, Some(metadata.uid()), Some(metadata.gid()))?;
        fs::set_permissions(dir, metadata.permissions())?;
    }
    for entry in fs::read_dir(top.path())? {
        let entry = entry?;
        match renameat_with(CWD, entry.path(), CWD, dir.join(entry.file_name()), RenameFlags::NOREPLACE) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_an_archive_that_ends_between_two_files() {
        let dir = tempfile::tempdir().unwrap();
        let whole = super::super::archive::of_empty_files(&["a".into(), "b".into()]).unwrap();
        let archive = dir.path().join("archive");
        for (length, is_valid) in [(512, false), (whole.len(), true)] {
            fs::write(&archive, &whole[..length]).unwrap();
            assert_eq!(unpack(&archive, dir.path(), false).is_ok(), is_valid, "{length}");
        }
    }
}
