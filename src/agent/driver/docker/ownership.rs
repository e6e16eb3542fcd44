//! Gives the user of a container its sandbox, its persistent volumes, and the files of secrets that have a mode.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::StreamExt as _;

use super::engine::{CHANGE_TIMEOUT, CallError, within};
use super::{CreatedContainer, DockerDriver, archive};
use crate::driver::task_dir::{PRIVATE, SANDBOX, walk};
use platformd_base::env;
use platformd_core::domain::{LaunchVolume, TaskLaunch, VolumeSource};

/// Later entries of an image's `/etc/passwd` are not read.
const PASSWD_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) user: u32,
    /// `None` keeps the group of the files.
    pub(super) group: Option<u32>,
}

impl DockerDriver {
    /// The container must not run yet, so that it cannot replace files with links meanwhile.
    pub(super) async fn share_files(
        &self,
        CreatedContainer { id, user }: &CreatedContainer,
        launch: &TaskLaunch,
    ) -> Result<(), CallError> {
        let maps_users = self.engine_info().await?.maps_users;
        let owner = if maps_users { None } else { self.find_owner(id, user).await? };
        if owner.is_some_and(|owner| owner.user == 0) {
            return Ok(());
        }
        let sandbox = self.settings.tasks.join(launch.task.as_str()).join(SANDBOX);
        let volumes = sources(launch, |volume| volume.source == VolumeSource::Persistent);
        // Without root, the agent's files belong to the container's root.
        let is_root = ["", "0", "root"].contains(&user.split(':').next().unwrap_or_default());
        let secrets = sources(launch, |volume| volume.file_mode.is_some() && !is_root);
        let copies = sources(launch, |volume| {
            matches!(volume.source, VolumeSource::Archive(_) | VolumeSource::Image(_))
        });
        let share_all = move || {
            for (copy, owner) in
                copies.iter().filter(|copy| is_private(copy)).filter_map(|copy| Some((copy, owner?)))
            {
                let _needs_root = give(copy, owner);
            }
            secrets.iter().try_for_each(|file| give_secret(file, owner))?;
            share(&sandbox, owner, |sandbox| walk(sandbox, open_to_all))?;
            // The content of a volume was written by the container.
            volumes.iter().try_for_each(|volume| share(volume, owner, open_own_dir))
        };
        env::blocking(share_all).await.map_err(CallError::Refused)
    }

    /// `user` is `USER[:GROUP]`, each a name or a number. `None` if the image does not know the name.
    pub(super) async fn find_owner(&self, id: &str, user: &str) -> Result<Option<Owner>, CallError> {
        let (name, group) = user.split_once(':').unwrap_or((user, ""));
        let number = if ["", "root"].contains(&name) { Some(0) } else { name.parse().ok() };
        let owner = match number {
            Some(user) => Some(Owner { user, group: None }),
            None => find_in_passwd(&self.read_passwd(id).await?, name),
        };
        Ok(owner.map(|owner| Owner { group: group.parse().ok().or(owner.group), ..owner }))
    }

    async fn read_passwd(&self, id: &str) -> Result<String, CallError> {
        let options = DownloadFromContainerOptionsBuilder::default().path("/etc/passwd").build();
        let mut parts = self.engine.docker()?.download_from_container(id, Some(options));
        let read = async {
            let mut bytes = Vec::new();
            while bytes.len() < PASSWD_BYTES_MAX
                && let Some(part) = parts.next().await
            {
                bytes.extend(part?);
            }
            archive::first_text(&bytes).map_err(|error| CallError::Refused(error.to_string()))
        };
        match within(CHANGE_TIMEOUT, read).await {
            // The start fails with the engine's own message about the unknown user.
            Err(CallError::NotFound(_) | CallError::Refused(_)) => Ok(String::new()),
            result => result,
        }
    }
}

/// Source: passwd(5).
fn find_in_passwd(passwd: &str, name: &str) -> Option<Owner> {
    let line = passwd.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let mut ids = line.split(':').skip(1).map(|id| id.parse().ok());
    Some(Owner { user: ids.next()??, group: ids.next()? })
}

/// Whether a file or a tree has a part that only its owner or group can read.
fn is_private(path: &Path) -> bool {
    walk(path, |_, metadata| {
        if metadata.mode() & 0o004 == 0 { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    })
    .is_err()
}

fn give_secret(file: &Path, owner: Option<Owner>) -> Result<(), String> {
    let given = owner.ok_or_else(|| io::Error::other("its id on the host is unknown"));
    given.and_then(|owner| lchown(file, Some(owner.user), owner.group)).map_err(|error| {
        format!("cannot give the file of a secret to the container's user: {error}; remove its fileMode, or run the agent and the engine as root")
    })
}

/// The paths on the host of the chosen volumes.
fn sources(launch: &TaskLaunch, is_chosen: impl Fn(&&LaunchVolume) -> bool) -> Vec<PathBuf> {
    let source = |volume: &LaunchVolume| {
        let mount = launch.mounts.iter().find(|mount| mount.container_path == volume.container_path)?;
        Some(mount.source.clone())
    };
    launch.agent_volumes.iter().filter(is_chosen).filter_map(source).collect()
}

/// Changes the owner, since programs such as PostgreSQL require that. Without a known owner, or without the permission,
/// calls `open` instead. In both cases, other users of the host lose access to the parent directory.
fn share(dir: &Path, owner: Option<Owner>, open: impl Fn(&Path) -> io::Result<()>) -> Result<(), String> {
    let share = || {
        dir.parent().map_or(Ok(()), |parent| fs::set_permissions(parent, Permissions::from_mode(PRIVATE)))?;
        match owner.map(|owner| give(dir, owner)) {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None => open(dir),
        }
    };
    share().map_err(|error| format!("cannot give {} to the container's user: {error}", dir.display()))
}

/// Changes the directory itself last, so that an interrupted change is repeated.
fn give(dir: &Path, owner: Owner) -> io::Result<()> {
    if dir.metadata()?.uid() == owner.user {
        return Ok(());
    }
    let change = |path: &Path| lchown(path, Some(owner.user), owner.group);
    walk(dir, |path, _| if path == dir { Ok(()) } else { change(path) })?;
    change(dir)
}

fn open_own_dir(dir: &Path) -> io::Result<()> {
    open_to_all(dir, &dir.metadata()?)
}

/// Lets every user write to a directory or read a file, if it belongs to the agent.
fn open_to_all(path: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_symlink() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    let added = match metadata.mode() {
        _ if metadata.is_dir() => 0o777,
        mode if mode & 0o100 != 0 => 0o555,
        _ => 0o444,
    };
    fs::set_permissions(path, Permissions::from_mode(metadata.mode() | added))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_user_by_its_whole_name() {
        let passwd = "root:x:0:0::/root:/bin/sh\napp2:x:7:7::/:\napp:x:1001:1002::/:\nbroken:x\n";
        assert_eq!(find_in_passwd(passwd, "app"), Some(Owner { user: 1001, group: Some(1002) }));
        assert_eq!((find_in_passwd(passwd, "ap"), find_in_passwd(passwd, "broken")), (None, None));
    }
}
