//! Gives a new directory of a project's volume its seed, once.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use super::CallError;
use super::{CreatedContainer, DockerDriver};
use crate::driver::volumes::{SEEDED_FILE, UNSEEDED};
use platformd_base::env;
use platformd_core::domain::container::seed::Seed;
use platformd_core::domain::{HostMount, TaskLaunch, VolumeSource};

/// A mount that has yet to get its seed, or a single file, whose type is checked at every start.
#[derive(Clone)]
pub(super) struct SeededMount {
    mount: HostMount,
    seed: Seed,
}

impl SeededMount {
    pub(super) fn all(launch: &TaskLaunch) -> Vec<Self> {
        let mounts = launch.agent_volumes.iter().filter_map(|volume| {
            let VolumeSource::Project { seed: Some(seed), .. } = &volume.source else { return None };
            let mount = launch.mounts.iter().find(|mount| mount.container_path == volume.container_path)?;
            Some(Self { mount: mount.clone(), seed: seed.clone() })
        });
        mounts.filter(|it| it.seed.is_file() || it.is_unseeded()).collect()
    }

    fn directory(&self) -> &Path {
        self.mount.source.parent().filter(|_| self.seed.is_file()).unwrap_or(&self.mount.source)
    }

    /// No container may run that can replace this path, and with it any other in the directory.
    pub(super) fn guarded_path(&self) -> PathBuf {
        self.directory().join(SEEDED_FILE)
    }

    fn is_unseeded(&self) -> bool {
        self.directory().metadata().is_ok_and(|it| it.permissions().mode() & 0o1777 == UNSEEDED)
    }

    /// Overwrites nothing, and follows no link. Without an `owner`, all may write.
    fn write(&self, owner: Option<(u32, u32)>) -> io::Result<()> {
        let top = &self.mount.source;
        check_type(top, self.seed.is_file())?;
        if !self.is_unseeded() {
            return Ok(());
        }
        let path_of = |name: &str| if name.is_empty() { top.clone() } else { top.join(name) };
        for (name, entry) in &self.seed.entries {
            let created = match &entry.text {
                Some(text) => {
                    File::create_new(path_of(name)).and_then(|mut file| file.write_all(text.as_bytes()))
                }
                None => fs::create_dir(path_of(name)),
            };
            match created {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    check_type(&path_of(name), entry.text.is_some())?;
                }
                other => other?,
            }
        }
        // The mode of the directory changes last, so that an interrupted run is repeated.
        for (name, entry) in self.seed.entries.iter().rev() {
            let open = if entry.text.is_some() { 0o666 } else { 0o777 };
            lchown(path_of(name), owner.map(|(uid, _)| uid), owner.map(|(_, gid)| gid))?;
            fs::set_permissions(
                path_of(name),
                Permissions::from_mode(entry.mode | owner.map_or(open, |_| 0)),
            )?;
        }
        if self.seed.is_file() {
            fs::set_permissions(self.directory(), Permissions::from_mode(0o755))?;
        }
        Ok(())
    }
}

fn check_type(path: &Path, is_file: bool) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    let (is_expected, kind) = if is_file { (found.is_file(), "file") } else { (found.is_dir(), "directory") };
    is_expected
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("{} is not a {kind}; remove it", path.display())))
}

impl DockerDriver {
    /// Call it while the [guarded paths](SeededMount::guarded_path) are stable.
    pub(super) async fn write_seeds(
        &self,
        container: &CreatedContainer,
        mounts: &[SeededMount],
    ) -> Result<(), CallError> {
        for seeded in mounts.iter().cloned() {
            let user = self.find_owner(&container.id, &container.user).await?;
            let writer = user.filter(|owner| owner.user != 0 && !seeded.mount.read_only);
            let Seed { uid, gid, .. } = seeded.seed;
            let owner = writer.map_or((uid, gid), |owner| (owner.user, owner.group.unwrap_or(gid)));
            let (owner, path) =
                (self.keeps_owners().await?.then_some(owner), seeded.mount.container_path.clone());
            let written = env::blocking(move || seeded.write(owner)).await;
            written.map_err(|error| {
                CallError::Refused(format!("cannot prepare the volume at {path}: {error}"))
            })?;
        }
        Ok(())
    }
}
