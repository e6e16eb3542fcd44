//! Gives tasks their volumes: links in the sandbox of a process, mounts for a container.
//!
//! Persistent volumes are directories `INSTANCE/NAME` that outlive the tasks of the instance.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};
use std::path::{Path, PathBuf};

use super::secret_archive;
use super::secrets::{self, SECRETS};
use super::task_dir::{PRIVATE, create_parents, create_task_dir, walk};
use crate::shim::user::User;
use platformd_core::domain::container::seed::Seed;
use platformd_core::domain::{
    HostMount, InstanceId, LaunchVolume, TaskId, TaskLaunch, VOLUME_PATHS_MAX, VolumeContent, VolumeSource,
};

/// Other users can access files by path but not list the directory.
const TRAVERSABLE: u32 = 0o711;

/// Subdirectory of a pod's directory, for the volumes that its containers share.
const SHARED: &str = "volumes";
/// Subdirectory of a task's directory, for files with values from the key-value store ("key files"). Tasks only get
/// symlinks to them, so a task can neither change them nor redirect the agent's writes.
const KEY_FILES: &str = "files";

/// The mode of a project's directory until it has got its seed. A file as a mark would be visible to containers.
pub(super) const UNSEEDED: u32 = 0o1700;
/// The name of a single mounted file in its directory of the project's volume.
pub(super) const SEEDED_FILE: &str = "content";
/// Subdirectory of a task's directory, for the files of volumes with `image`.
const TREES: &str = "trees";

/// Mount point of [`KEY_FILES`] in containers.
pub(super) const KEY_FILES_INSIDE: &str = "/mnt/mesos/files";

/// Source directories of the volumes that the agent manages.
#[derive(Clone, Debug)]
pub struct VolumeDirs {
    /// Parent of the persistent volumes.
    pub persistent: PathBuf,
    /// Directory with one file per secret.
    pub secrets: Option<PathBuf>,
}

impl VolumeDirs {
    /// Creates missing volumes, and links them into the sandbox or adds them to `launch.mounts`. Errors never contain
    /// the value of a secret.
    pub(super) fn provide(&self, launch: &mut TaskLaunch, task_dir: &Path) -> Result<(), String> {
        if let Some(volume) = launch.required_volume.as_ref().filter(|volume| self.find(volume).is_none()) {
            let (name, dir) = (volume.short(), self.persistent.display());
            return Err(format!("volume {name} is no longer in {dir}; check that its disk is mounted"));
        }
        let owner = owner(launch)?;
        link_key_files(launch, task_dir)?;
        for (at, volume) in launch.agent_volumes.clone().iter().enumerate() {
            let path = &volume.container_path;
            let is_secret = matches!(volume.source, VolumeSource::Secret(_) | VolumeSource::Archive(_));
            let read_only = is_secret
                || matches!(
                    volume.source,
                    VolumeSource::Project { read_only: true, .. } | VolumeSource::Image(_)
                );
            let source = match &volume.source {
                VolumeSource::Persistent => self.create(launch, volume),
                VolumeSource::Pod(name) => create_shared(task_dir, &launch.task, name),
                VolumeSource::Secret(name) => {
                    secrets::provide_file(self.secrets.as_ref(), launch, name, task_dir, at)?
                }
                VolumeSource::Archive(name) => {
                    let file = secrets::provide_file(self.secrets.as_ref(), launch, name, task_dir, at)?;
                    file.and_then(|file| secret_archive::unpack(&file))
                }
                VolumeSource::Project { volume, directory, seed, .. } => {
                    self.create_for_project(volume, directory, seed.as_ref())
                }
                // `download_trees` fills it.
                VolumeSource::Image(_) => create_task_dir(task_dir).and_then(|_| {
                    fs::DirBuilder::new().recursive(true).mode(PRIVATE).create(task_dir.join(TREES))?;
                    Ok(task_dir.join(TREES).join(at.to_string()))
                }),
                VolumeSource::File(_) => continue,
            };
            let source = source.and_then(|source| {
                if let Some((user, group)) = owner {
                    // An imported volume may come from a host on which the user has another id.
                    if volume.source == VolumeSource::Persistent && source.metadata()?.uid() != user {
                        let give = |path: &Path| lchown(path, Some(user), Some(group));
                        walk(&source, |path, _| if path == source { Ok(()) } else { give(path) })?;
                    }
                    chown(&source, Some(user), Some(group))?;
                    if is_secret {
                        chown(task_dir.join(SECRETS), Some(user), Some(group))?;
                    }
                }
                Ok(source)
            });
            let source = source.map_err(|error| format!("cannot provide volume {path}: {error}"))?;
            if launch.container.is_some() {
                launch.mounts.push(HostMount { source, container_path: path.clone(), read_only });
            } else {
                link(task_dir, &source, path)?;
            }
        }
        Ok(())
    }

    fn create(&self, launch: &TaskLaunch, volume: &LaunchVolume) -> io::Result<PathBuf> {
        let (instance, _) = launch.task.without_container().parts().ok_or_else(invalid)?;
        if [instance.as_str(), &volume.container_path].iter().any(|name| !is_plain_name(name)) {
            return Err(invalid());
        }
        let parent = self.persistent.join(instance.as_str());
        fs::DirBuilder::new().recursive(true).mode(TRAVERSABLE).create(&parent)?;
        if launch.container.is_none() {
            // The instance may have been a container, for which the directory is private.
            fs::set_permissions(&parent, Permissions::from_mode(TRAVERSABLE))?;
        }
        let dir = parent.join(&volume.container_path);
        match fs::create_dir(&dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(dir),
        }
    }

    /// Only the agent can enter the parent, since the containers choose the modes of the directories.
    fn create_for_project(
        &self,
        volume: &InstanceId,
        directory: &str,
        seed: Option<&Seed>,
    ) -> io::Result<PathBuf> {
        let parent = self.parent(volume).filter(|_| is_plain_name(directory)).ok_or_else(invalid)?;
        fs::DirBuilder::new().recursive(true).mode(TRAVERSABLE).create(&parent)?;
        fs::set_permissions(&parent, Permissions::from_mode(PRIVATE))?;
        let dir = parent.join(directory);
        match fs::DirBuilder::new().mode(if seed.is_some() { UNSEEDED } else { 0o755 }).create(&dir) {
            Ok(()) if seed.is_some() => {}
            Ok(()) => fs::set_permissions(&dir, Permissions::from_mode(0o755))?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        // An imported archive may have put a link here, which the engine would follow.
        let metadata = dir.symlink_metadata()?;
        if !metadata.is_dir() {
            return Err(io::Error::other(format!("{} is not a directory; remove it", dir.display())));
        }
        let Some(text) = seed.and_then(|seed| seed.entries.get("")?.text.as_ref()) else { return Ok(dir) };
        let file = dir.join(SEEDED_FILE);
        // After an import under another name, the app must not start empty.
        if metadata.mode() & 0o1777 != UNSEEDED && file.symlink_metadata().is_err() {
            return Err(io::Error::other(format!(
                "{} does not exist; give the file this name",
                file.display()
            )));
        }
        match fs::File::create_new(&file).and_then(|mut new| new.write_all(text.as_bytes())) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(file),
        }
    }

    /// Instances with persistent volumes. Ignores other entries, such as `lost+found`.
    pub(super) fn list(&self) -> Vec<InstanceId> {
        let entries = fs::read_dir(&self.persistent).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| Some(InstanceId::new(entry.file_name().to_str()?)));
        names.filter(|instance| instance.parse_app().is_some()).collect()
    }

    /// Where the instance's persistent volumes belong. `None` for an invalid id.
    fn parent(&self, instance: &InstanceId) -> Option<PathBuf> {
        instance.parse_app().map(|_| self.persistent.join(instance.as_str()))
    }

    /// The parent of the instance's persistent volumes, if it has any.
    pub(super) fn find(&self, instance: &InstanceId) -> Option<PathBuf> {
        self.parent(instance).filter(|parent| parent.symlink_metadata().is_ok())
    }

    /// Counts at least one byte for each file, and for anything that cannot be read.
    pub(super) fn measure(&self, instance: &InstanceId) -> VolumeContent {
        let (mut paths, bytes) = (Vec::new(), Cell::new(0_u64));
        let mut visit_all = || {
            for entry in fs::read_dir(self.parent(instance).ok_or_else(invalid)?)? {
                let entry = entry?;
                paths.extend(entry.file_name().into_string());
                let dir = entry.path();
                let walked = walk(&dir, |path, metadata| {
                    if path != dir || !metadata.is_dir() {
                        bytes.set(bytes.get().saturating_add(metadata.blocks().saturating_mul(512).max(1)));
                    }
                    Ok(())
                });
                bytes.set(bytes.get().max(walked.is_err().into()));
            }
            io::Result::Ok(())
        };
        let is_incomplete = visit_all().is_err();
        paths.sort();
        paths.truncate(VOLUME_PATHS_MAX);
        VolumeContent { paths, bytes: bytes.get().max(is_incomplete.into()) }
    }

    /// Fails if `to` has data.
    pub(super) fn rename(&self, from: &InstanceId, to: &InstanceId) -> io::Result<()> {
        let (from, to) = self.parent(from).zip(self.parent(to)).ok_or_else(invalid)?;
        fs::rename(from, to)?;
        platformd_base::env::fs::sync_dir(&self.persistent)
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "invalid task id or name")
}

/// Creates a shared volume in the pod's directory. It is world-writable, since the containers may have different users.
fn create_shared(container_dir: &Path, container: &TaskId, name: &str) -> io::Result<PathBuf> {
    let pod = container.pod().filter(|_| is_plain_name(name)).ok_or_else(invalid)?;
    let parent = container_dir.with_file_name(pod.as_str()).join(SHARED);
    fs::DirBuilder::new().recursive(true).mode(TRAVERSABLE).create(&parent)?;
    let dir = parent.join(name);
    fs::create_dir_all(&dir)?;
    fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
    Ok(dir)
}

fn is_plain_name(name: &str) -> bool {
    !name.contains('/') && !["", ".", ".."].contains(&name)
}

/// User and group id for the files of a process. The Docker driver takes care of containers, whose users only it knows.
fn owner(launch: &TaskLaunch) -> Result<Option<(u32, u32)>, String> {
    let Some(name) = launch.user.as_ref().filter(|_| launch.container.is_none()) else { return Ok(None) };
    User::find(name).map(|user| Some((user.uid.as_raw(), user.gid.as_raw())))
}

/// Writes the key files, and links them into the sandbox. The Docker driver creates links with absolute paths.
fn link_key_files(launch: &mut TaskLaunch, task_dir: &Path) -> Result<(), String> {
    let dir = task_dir.join(KEY_FILES);
    write_key_files(task_dir, &launch.agent_volumes)
        .map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
    let seen_from_task = if launch.container.is_some() { Path::new(KEY_FILES_INSIDE) } else { &dir };
    for (at, path) in key_files(&launch.agent_volumes).filter(|(_, path)| !path.starts_with('/')) {
        link(task_dir, &seen_from_task.join(at.to_string()), path)?;
    }
    if launch.container.is_some() && key_files(&launch.agent_volumes).next().is_some() {
        let container_path = KEY_FILES_INSIDE.to_owned();
        launch.mounts.push(HostMount { source: dir, container_path, read_only: true });
    }
    Ok(())
}

/// Returns each key file's index, which is its name in [`KEY_FILES`], and its path in the task.
pub(super) fn key_files(volumes: &[LaunchVolume]) -> impl Iterator<Item = (usize, &str)> {
    let volumes = volumes.iter().enumerate();
    let files = volumes.filter(|(_, volume)| matches!(volume.source, VolumeSource::File(_)));
    files.map(|(at, volume)| (at, volume.container_path.as_str()))
}

/// Replaces changed files atomically.
pub(super) fn write_key_files(task_dir: &Path, volumes: &[LaunchVolume]) -> io::Result<()> {
    let dir = task_dir.join(KEY_FILES);
    for (at, volume) in volumes.iter().enumerate() {
        let VolumeSource::File(content) = &volume.source else { continue };
        let path = dir.join(at.to_string());
        if fs::read(&path).is_ok_and(|current| current == content.as_bytes()) {
            continue;
        }
        fs::DirBuilder::new().recursive(true).mode(TRAVERSABLE).create(&dir)?;
        // The agent's umask may have removed the access of other users.
        fs::set_permissions(&dir, Permissions::from_mode(TRAVERSABLE))?;
        let new = path.with_extension("new");
        fs::write(&new, content.as_bytes())?;
        fs::set_permissions(&new, Permissions::from_mode(0o444))?;
        fs::rename(new, path)?;
    }
    Ok(())
}

/// Links a directory or file of the host into the sandbox. The link replaces a file or an empty directory of an artifact.
pub(super) fn link(task_dir: &Path, source: &Path, container_path: &str) -> Result<(), String> {
    let link = || {
        if container_path.starts_with('/') {
            let text = format!("a process cannot have it at {container_path}; use a relative path");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let link = create_parents(&create_task_dir(task_dir)?, Path::new(container_path))?;
        match link.symlink_metadata() {
            Ok(_) if link.read_link().is_ok_and(|current| current == source) => return Ok(()),
            Ok(metadata) if metadata.is_dir() => fs::remove_dir(&link)?,
            Ok(_) => fs::remove_file(&link)?,
            Err(_) => {}
        }
        symlink(source, link)
    };
    link().map_err(|error| {
        format!("cannot link volume {} to '{container_path}' in the sandbox: {error}", source.display())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TaskRecord;
    use platformd_core::domain::{FileContent, TaskId, Timestamp};
    use platformd_core::testkit::a_container;

    fn launch(task: &str, volumes: &[(&str, VolumeSource)]) -> TaskLaunch {
        let mut launch = TaskRecord::with_id_only(&TaskId::new(task), "", Timestamp::default()).launch;
        let volume = |(path, source): &(&str, VolumeSource)| LaunchVolume {
            file_mode: None,
            container_path: (*path).to_owned(),
            source: source.clone(),
        };
        launch.agent_volumes = volumes.iter().map(volume).collect();
        launch
    }

    #[test]
    fn keeps_data_between_tasks_of_an_instance() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = VolumeDirs { persistent: dir.path().join("volumes"), secrets: None };
        let data = [("data", VolumeSource::Persistent)];
        let provide = |task: &str| {
            let task_dir = dir.path().join(task);
            dirs.provide(&mut launch(task, &data), &task_dir).unwrap();
            task_dir.join("sandbox/data/file")
        };
        std::fs::write(provide("db.instance-1._app.1"), "kept").unwrap();
        assert_eq!(std::fs::read_to_string(provide("db.instance-1._app.2")).unwrap(), "kept");
        assert!(!provide("db.instance-2._app.1").exists());
        let mut listed = dirs.list();
        listed.sort();
        assert_eq!(listed, [InstanceId::new("db.instance-1"), InstanceId::new("db.instance-2")]);
        assert_eq!(dirs.find(&InstanceId::new("../volumes")), None);
        fs::remove_dir_all(dirs.find(&InstanceId::new("db.instance-1")).unwrap()).unwrap();
        assert_eq!(dirs.list(), [InstanceId::new("db.instance-2")]);
    }

    #[test]
    fn replaces_key_file_atomically_even_if_task_changed_its_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = VolumeDirs { persistent: dir.path().join("volumes"), secrets: None };
        let volumes = |text: &str| [("conf/app.conf", VolumeSource::File(FileContent::new(text.as_bytes())))];
        let task_dir = dir.path().join("task");
        dirs.provide(&mut launch("web.instance-1._app.1", &volumes("one")), &task_dir).unwrap();
        let link = task_dir.join("sandbox/conf/app.conf");
        let before = std::fs::File::open(&link).unwrap();
        write_key_files(&task_dir, &launch("web.instance-1._app.1", &volumes("two")).agent_volumes).unwrap();
        assert_eq!(std::fs::read_to_string(&link).unwrap(), "two");
        assert_eq!(io::read_to_string(before).unwrap(), "one", "an open file keeps its content");

        let outside = dir.path().join("outside");
        std::fs::write(&outside, "kept").unwrap();
        std::fs::remove_file(&link).unwrap();
        symlink(&outside, &link).unwrap();
        write_key_files(&task_dir, &launch("web.instance-1._app.1", &volumes("three")).agent_volumes)
            .unwrap();
        assert_eq!(std::fs::read_to_string(&outside).unwrap(), "kept");
    }

    #[test]
    fn refuses_links_outside_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = VolumeDirs { persistent: dir.path().join("volumes"), secrets: None };
        let outside = dir.path().join("outside");
        let volume = [(outside.to_str().unwrap(), VolumeSource::Pod("logs".to_owned()))];
        let mut launch = launch("web.instance-1._app.1.proxy", &volume);
        assert!(dirs.provide(&mut launch, &dir.path().join("task")).unwrap_err().contains("relative path"));
        assert!(outside.symlink_metadata().is_err());
    }

    #[test]
    fn mounts_secrets_without_showing_them_in_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("key"), [0, 255]).unwrap();
        let secrets = Some(dir.path().to_owned());
        let dirs = VolumeDirs { persistent: dir.path().join("volumes"), secrets };
        let secret = |name: &str| [("/etc/key", VolumeSource::Secret(name.to_owned()))];
        let mut launch = launch("web.instance-1._app.1", &secret("key"));
        launch.container = Some(a_container("web:1"));
        let task_dir = dir.path().join("task");
        dirs.provide(&mut launch, &task_dir).unwrap();
        let [mount] = launch.mounts.as_slice() else { panic!("{:?}", launch.mounts) };
        assert_eq!((mount.container_path.as_str(), mount.read_only), ("/etc/key", true));
        assert_eq!(std::fs::read(&mount.source).unwrap(), [0, 255]);
        let mode = std::fs::metadata(mount.source.parent().unwrap()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "other users of the host cannot read secrets");
        assert!(!task_dir.join("sandbox").exists());
        let mut missing = self::launch("web.instance-1._app.1", &secret("other"));
        assert!(dirs.provide(&mut missing, &task_dir).unwrap_err().contains("/etc/key"));
    }

    #[test]
    fn does_not_follow_artifact_symlinks_out_of_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        symlink(dir.path(), create_task_dir(dir.path()).unwrap().join("out")).unwrap();
        for path in ["out/new/file", "../new/file"] {
            let error = link(dir.path(), Path::new("/volume"), path).unwrap_err();
            assert!(error.contains("leads out of the sandbox"), "{error}");
        }
        assert!(!dir.path().join("new").exists());
    }

    #[test]
    fn replaces_artifact_with_volume_link_unless_directory_has_files() {
        let dir = tempfile::tempdir().unwrap();
        let (sandbox, volume) = (create_task_dir(dir.path()).unwrap(), Path::new("/volume"));
        fs::create_dir_all(sandbox.join("full/empty")).unwrap();
        fs::write(sandbox.join("file"), "").unwrap();
        for path in ["full/empty", "file"] {
            link(dir.path(), volume, path).unwrap();
            assert_eq!(sandbox.join(path).read_link().unwrap(), volume);
        }
        assert!(link(dir.path(), volume, "full").unwrap_err().contains("not empty"));
    }
}
