//! Chooses what a container gets at each `VOLUME` of its image: a directory of the mount above it, or the volume of an
//! earlier task.
//!
//! The engine creates an empty volume at every such path that is not itself a mount point.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use bollard::models::{ContainerCreateBody, Mount, MountType};
use rustix::fs::{Access, access};

use super::engine::CallError;
use super::image_volumes::{VolumeRecord, add_named, add_records, forget_vanished};
use super::{DockerDriver, create};
use crate::driver::task_dir::SANDBOX;
use platformd_core::domain::container::parameter::DockerParameter;
use platformd_core::domain::image_volume::ImageVolumeUsage;
use platformd_core::domain::{TaskLaunch, VolumeSource};

/// A directory of the host that is a mount of a container, or lies in one.
#[derive(Clone)]
pub(super) struct DataDirectory {
    pub(super) container_path: String,
    /// The source of the mount.
    root: PathBuf,
    pub(super) path: PathBuf,
    /// The engine's volume whose files it takes over.
    pub(super) earlier_volume: Option<String>,
}

impl DataDirectory {
    pub(super) fn is_nested(&self) -> bool {
        self.path != self.root
    }

    pub(super) fn is_empty(&self) -> bool {
        match fs::read_dir(&self.path) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// The directories to create, topmost first. Fails for a link, which the engine would follow on the host.
    fn missing(&self) -> Result<Vec<&Path>, CallError> {
        let parts: Vec<&Path> = self.path.ancestors().take_while(|path| *path != self.root).collect();
        let mut missing = Vec::new();
        for path in parts.into_iter().rev() {
            match path.symlink_metadata() {
                Ok(metadata) if metadata.is_dir() => {}
                Ok(_) => return Err(self.error(path, &io::ErrorKind::NotADirectory.into())),
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(path),
                Err(error) => return Err(self.error(path, &error)),
            }
        }
        Ok(missing)
    }

    fn can_create(&self) -> Result<bool, CallError> {
        let parent = self.missing()?.first().and_then(|path| path.parent());
        Ok(parent.is_none_or(|parent| access(parent, Access::WRITE_OK).is_ok()))
    }

    pub(super) fn create(&self) -> Result<(), CallError> {
        self.missing()?.into_iter().try_for_each(|path| {
            let created =
                fs::create_dir(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755)));
            created.map_err(|error| self.error(path, &error))
        })
    }

    fn error(&self, path: &Path, error: &io::Error) -> CallError {
        let (volume, path) = (&self.container_path, path.display());
        CallError::Refused(format!(
            "cannot keep the image's VOLUME {volume} in {path}: {error}; mount a volume at {volume}"
        ))
    }
}

/// Those of the `VOLUME` paths that the agent takes care of, in their plain form. What a parameter mounts is the user's.
pub(super) fn kept_paths(launch: &TaskLaunch, declared: &[String]) -> Vec<String> {
    let paths = declared.iter().filter(|_| launch.keeps_image_volumes());
    let mut paths: Vec<PathBuf> =
        paths.map(|path| Path::new("/").join(path).components().collect()).collect();
    paths.retain(|path| path.components().all(|part| part != Component::ParentDir));
    for (key, value) in launch.container.iter().flat_map(|container| &container.parameters) {
        let target = match DockerParameter::parse(key, value) {
            Ok(DockerParameter::Tmpfs { path, .. }) => path,
            Ok(DockerParameter::Mount(mount)) => mount.target,
            Ok(DockerParameter::Volume(bind)) => bind.split(':').nth(1).unwrap_or(&bind).to_owned(),
            Ok(DockerParameter::VolumesFrom(_)) => return Vec::new(),
            _ => continue,
        };
        paths.retain(|path| path != Path::new(&target));
    }
    paths.sort();
    paths.dedup();
    paths.iter().map(|path| path.display().to_string()).collect()
}

pub(super) fn volume_mount(name: &str, path: &str) -> Mount {
    let (source, target) = (Some(name.to_owned()), Some(path.to_owned()));
    Mount { typ: Some(MountType::VOLUME), source, target, ..Mount::default() }
}

enum Location {
    Directory(DataDirectory),
    /// A mount point whose content the agent does not manage.
    OtherMount,
    Engine,
}

impl DockerDriver {
    fn locate(&self, launch: &TaskLaunch, path: &str) -> Result<Location, CallError> {
        let Some(container) = &launch.container else { return Ok(Location::Engine) };
        let sandbox = self.settings.tasks.join(launch.task.as_str()).join(SANDBOX);
        let mounts = create::mounts(launch, container, &sandbox, &self.settings);
        let mounts = mounts.map_err(|error| CallError::Refused(error.to_string()))?;
        let above = mounts
            .iter()
            .filter_map(|it| Some((it, Path::new(path).strip_prefix(it.target.as_ref()?).ok()?)));
        let Some((mount, rest)) = above.min_by_key(|(_, rest)| rest.as_os_str().len()) else {
            return Ok(Location::Engine);
        };
        let root = PathBuf::from(mount.source.clone().unwrap_or_default());
        let keeps_data = mount.read_only != Some(true) && !root.starts_with(&self.settings.tasks);
        let is_of_agent = launch.mounts.iter().any(|it| it.source == root);
        let dir = DataDirectory {
            container_path: path.to_owned(),
            path: root.components().chain(rest.components()).collect(),
            root,
            earlier_volume: None,
        };
        if !dir.is_nested() {
            return Ok(if keeps_data && is_of_agent {
                Location::Directory(dir)
            } else {
                Location::OtherMount
            });
        }
        // Only the older syntax for mounts permits a source that does not exist yet, and it has no escape for a colon.
        let has_colon = path.contains(':') || dir.path.to_string_lossy().contains(':');
        Ok(if keeps_data && !has_colon && dir.can_create()? {
            Location::Directory(dir)
        } else {
            Location::Engine
        })
    }

    /// Creates the container with a mount for each of the `declared` paths that has earlier data or lies in another mount.
    pub(super) async fn create_with_image_volumes(
        &self,
        name: &str,
        mut body: ContainerCreateBody,
        launch: &TaskLaunch,
        declared: &[String],
    ) -> Result<String, CallError> {
        let (paths, volumes) = (kept_paths(launch, declared), &self.images.volumes);
        if paths.is_empty() {
            return self.engine.create(name, body).await;
        }
        let (host, keeps_owners) = (body.host_config.get_or_insert_default(), self.keeps_owners().await?);
        let mut records = volumes.lock().await?;
        // The engine would create a volume that has vanished again, without a word.
        volumes.update_contents(&mut records).await?;
        forget_vanished(&mut records, launch);
        let predecessors = volumes.predecessors(&records, launch).await?;
        for path in paths {
            let mut own: Vec<&mut VolumeRecord> =
                records.iter_mut().filter(|it| it.is_for(launch) && it.volume.path == path).collect();
            let best = predecessors.iter().find_map(|task| own.iter().position(|it| it.task == *task));
            let mut earlier = best.map(|at| own.swap_remove(at));
            // Below a mount, the app goes on with a volume that cannot be copied, since that has the data which it knows.
            let can_move_to = |dir: &DataDirectory| {
                earlier.as_ref().is_none_or(|it| keeps_owners && !it.has_tried_copy && dir.is_empty())
            };
            let mut needs_volume = false;
            match self.locate(launch, &path)? {
                Location::OtherMount => own.extend(earlier.take()),
                Location::Directory(dir) if !dir.is_nested() => {
                    own.extend(earlier.take_if(|_| !dir.is_empty()));
                }
                Location::Directory(dir) if can_move_to(&dir) => {
                    host.binds.get_or_insert_default().push(format!("{}:{path}:rw", dir.path.display()));
                }
                Location::Directory(_) | Location::Engine => {
                    host.mounts
                        .get_or_insert_default()
                        .extend(earlier.iter().map(|it| volume_mount(&it.volume.name, &path)));
                    needs_volume = earlier.is_none();
                    own.clear(); // They are for other instances.
                }
            }
            for record in own {
                record.is_superseded = true;
            }
            if let Some(record) = earlier {
                record.give_to(&launch.task);
            }
            if needs_volume && let Some(volume) = add_named(&mut records, launch, &path) {
                host.mounts.get_or_insert_default().push(volume_mount(&volume, &path));
            }
        }
        volumes.save(&records).await?;
        self.engine.create(name, body).await
    }

    /// Records the volumes of a container that has not run yet. Returns the directories that get files if they are empty,
    /// topmost first.
    pub(super) async fn prepare_data_directories(
        &self,
        id: &str,
        launch: &TaskLaunch,
    ) -> Result<Vec<DataDirectory>, CallError> {
        let mut dirs = project_directories(launch);
        if !launch.keeps_image_volumes() {
            return Ok(dirs);
        }
        let (found, volumes) = (self.engine.inspect(id).await?, &self.images.volumes);
        let mut records = volumes.lock().await?;
        // The engine may have created the container long after the request.
        if let Some(taken) =
            records.iter().find(|it| it.task != launch.task && it.is_for(launch) && it.is_mounted_in(&found))
        {
            return Err(CallError::Refused(format!(
                "task {} has got its data in {}",
                taken.task, taken.volume.path
            )));
        }
        add_records(&mut records, launch, &found);
        let binds = found.inspect.host_config.iter().flat_map(|host| host.binds.iter().flatten());
        let of_host = binds.filter(|bind| bind.starts_with('/'));
        let targets: Vec<String> =
            of_host.filter_map(|bind| Some(bind.split(':').nth(1)?.to_owned())).collect();
        for path in kept_paths(launch, &targets) {
            let mut dir = match self.locate(launch, &path)? {
                Location::Directory(dir) => dir,
                Location::OtherMount => continue,
                // Its path would go unchecked.
                Location::Engine => {
                    return Err(CallError::Refused(format!(
                        "cannot create the directory for {path}; mount a volume there"
                    )));
                }
            };
            if let Some(record) = records
                .iter_mut()
                .find(|it| it.task == launch.task && it.is_for(launch) && it.volume.path == path)
            {
                (dir.earlier_volume, record.has_tried_copy) = (Some(record.volume.name.clone()), true);
            }
            if dir.is_nested() || dir.earlier_volume.is_some() {
                dirs.retain(|other| other.path != dir.path);
                dirs.push(dir);
            }
        }
        volumes.save(&records).await?;
        dirs.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(dirs)
    }

    pub(super) async fn record_copy(&self, name: &str) -> Result<(), CallError> {
        let mut records = self.images.volumes.lock().await?;
        if let Some(record) = records.iter_mut().find(|it| it.volume.name == name) {
            (record.volume.usage, record.is_superseded) = (ImageVolumeUsage::Copied, true);
            tracing::info!(name, app = %record.volume.app, path = record.volume.path, "copied volume of an image into a mount");
        }
        self.images.volumes.save(&records).await
    }
}

fn project_directories(launch: &TaskLaunch) -> Vec<DataDirectory> {
    let of_project = launch
        .agent_volumes
        .iter()
        .filter(|it| matches!(it.source, VolumeSource::Project { seed: None, .. }));
    let mounts = of_project
        .filter_map(|volume| launch.mounts.iter().find(|it| it.container_path == volume.container_path));
    let dirs = mounts.map(|mount| DataDirectory {
        container_path: mount.container_path.clone(),
        root: mount.source.clone(),
        path: mount.source.clone(),
        earlier_volume: None,
    });
    dirs.collect()
}
