//! Gives a task its artifacts, volumes and secrets before it starts.

use std::path::Path;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::artifacts::Fetcher;
use super::image_store::ImageStore;
use super::task_dir::{self, task_dir};
use super::volumes::{self, VolumeDirs};
use super::{DriverError, secret_archive, secrets};
use crate::shim::records;
use platformd_base::env;
use platformd_core::domain::{TaskLaunch, Volume, VolumeSource};

#[derive(Debug)]
pub struct TaskInputs {
    pub fetcher: Arc<Fetcher>,
    pub volumes: VolumeDirs,
}

impl TaskInputs {
    /// Downloads the artifacts, and returns the launch with its mounts and the values of its secrets.
    pub(super) async fn prepare(
        &self,
        launch: &TaskLaunch,
        cancellation: &CancellationToken,
    ) -> Result<TaskLaunch, DriverError> {
        self.fetcher.fetch(launch, cancellation).await?;
        let (mut launch, dirs) = (launch.clone(), self.volumes.clone());
        let task_dir = task_dir(&self.fetcher.tasks, &launch.task)?;
        env::blocking(move || {
            link_volumes(&task_dir, &launch.volumes).map_err(DriverError::Refused)?;
            dirs.provide(&mut launch, &task_dir).map_err(DriverError::Refused)?;
            secrets::resolve(dirs.secrets.as_ref(), &mut launch, &task_dir).map_err(DriverError::Refused)?;
            Ok(launch)
        })
        .await
    }

    /// Pulls with the credentials that the task would have, in a directory that is deleted afterwards.
    pub(super) async fn pull(
        &self,
        images: &dyn ImageStore,
        launch: &TaskLaunch,
        cancellation: &CancellationToken,
    ) -> Result<Option<String>, DriverError> {
        let dir = task_dir(&self.fetcher.tasks, &launch.task)?;
        let sandbox = task_dir::create_task_dir(&dir)
            .map_err(|error| DriverError::Failed(format!("cannot prepare {}: {error}", dir.display())))?;
        // An artifact may have credentials, but most are large and have none.
        let mut pulled = Ok(None);
        for fetch in [Vec::new(), launch.fetch.clone()] {
            pulled = match self.prepare(&TaskLaunch { fetch, ..launch.clone() }, cancellation).await {
                Ok(launch) => images.pull(&launch, &sandbox, cancellation).await,
                Err(error) => Err(error),
            };
            if pulled.is_ok() || launch.fetch.is_empty() {
                break;
            }
        }
        let _best_effort = env::blocking(move || task_dir::remove(&dir)).await;
        pulled
    }

    /// Deletes the inputs of a process that was refused. The process driver deletes only directories with its launch record.
    pub(super) async fn discard(&self, launch: &TaskLaunch) {
        let Ok(dir) = task_dir(&self.fetcher.tasks, &launch.task) else { return };
        if launch.container.is_none() && !dir.join(records::LAUNCH).exists() {
            let _best_effort = env::blocking(move || task_dir::remove(&dir)).await;
        }
    }

    /// Rewrites the files of keys and secrets whose values have changed.
    pub(super) async fn replace_files(&self, launch: &TaskLaunch) -> Result<(), DriverError> {
        let (dir, launch) = (task_dir(&self.fetcher.tasks, &launch.task)?, launch.clone());
        env::blocking(move || {
            volumes::write_key_files(&dir, &launch.agent_volumes)
                .and_then(|()| secrets::replace_files(&launch, &dir))
                .map_err(|error| DriverError::Failed(format!("cannot write to {}: {error}", dir.display())))
        })
        .await
    }
}

/// Downloads the mounted files that the masters store like images. `launch` must be prepared.
pub(super) async fn download_trees(
    images: &dyn ImageStore,
    launch: &TaskLaunch,
    cancellation: &CancellationToken,
) -> Result<(), DriverError> {
    for volume in &launch.agent_volumes {
        let (VolumeSource::Image(image), path) = (&volume.source, &volume.container_path) else {
            continue;
        };
        let mount = launch.mounts.iter().find(|mount| mount.container_path == *path);
        let Some(tree) = mount.map(|mount| mount.source.clone()).filter(|tree| !tree.exists()) else {
            continue;
        };
        let failed =
            |reason: String| DriverError::Failed(format!("cannot get the files of {path}: {reason}"));
        let archive = tree.with_extension("gz");
        let downloaded = cancellation.run_until_cancelled(images.download(image, &archive)).await;
        downloaded.unwrap_or_else(|| Err("the start was cancelled".to_owned())).map_err(failed)?;
        let unpack =
            move || secret_archive::unpack_stored(&archive, &tree).and(std::fs::remove_file(&archive));
        env::blocking(unpack).await.map_err(|error: std::io::Error| failed(error.to_string()))?;
    }
    Ok(())
}

/// Links files and directories of the host into the sandbox. Creates a directory if the path does not exist.
fn link_volumes(task_dir: &Path, volumes: &[Volume]) -> Result<(), String> {
    for volume in volumes.iter().filter(|volume| !volume.container_path.starts_with('/')) {
        let path = Path::new(&volume.host_path);
        if !path.exists() {
            std::fs::create_dir_all(path)
                .map_err(|error| format!("cannot create volume {}: {error}", volume.host_path))?;
        }
        volumes::link(task_dir, path, &volume.container_path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_volumes_into_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        let host_path = dir.path().join("srv/data").display().to_string();
        let volume =
            Volume { container_path: "a/data".into(), host_path: host_path.clone(), ..Volume::default() };
        let same = Volume { container_path: host_path.clone(), ..volume.clone() };
        for _repeated in 0..2 {
            link_volumes(&dir.path().join("task"), &[volume.clone(), same.clone()]).unwrap();
        }
        std::fs::write(dir.path().join("task/sandbox/a/data/file"), "x").unwrap();
        assert_eq!(std::fs::read_to_string(format!("{host_path}/file")).unwrap(), "x");
    }
}
