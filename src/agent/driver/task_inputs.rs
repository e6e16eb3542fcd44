//! Gives a task its artifacts, volumes and secrets before it starts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::DriverError;
use super::artifacts::Fetcher;
use super::task_dir::{self, task_dir};
use super::volumes::{self, VolumeDirs, secret_path};
use crate::agent::shim::records;
use crate::domain::{TaskLaunch, Volume};
use crate::env;

/// Largest value of an environment variable.
const SECRET_BYTES_MAX: usize = 128 * 1024 - 1;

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
            if let Some(secret) =
                launch.container.as_mut().and_then(|container| container.pull_secret.as_mut())
            {
                let path = secret_path(dirs.secrets.as_ref(), secret).map_err(DriverError::Refused)?;
                *secret = path.display().to_string();
            }
            for (variable, source) in std::mem::take(&mut launch.secrets) {
                let value = read_secret(dirs.secrets.as_ref(), &source).map_err(DriverError::Refused)?;
                launch.env.insert(variable, value);
            }
            Ok(launch)
        })
        .await
    }

    /// Deletes the inputs of a process that was refused. The process driver deletes only directories with its launch record.
    pub(super) async fn discard(&self, launch: &TaskLaunch) {
        let Ok(dir) = task_dir(&self.fetcher.tasks, &launch.task) else { return };
        if launch.container.is_none() && !dir.join(records::LAUNCH).exists() {
            let _best_effort = env::blocking(move || task_dir::remove(&dir)).await;
        }
    }

    /// Rewrites the files from the key-value store whose values have changed.
    pub(super) async fn replace_files(&self, launch: &TaskLaunch) -> Result<(), DriverError> {
        let (dir, volumes) = (task_dir(&self.fetcher.tasks, &launch.task)?, launch.agent_volumes.clone());
        env::blocking(move || {
            volumes::write_key_files(&dir, &volumes)
                .map_err(|error| DriverError::Failed(format!("cannot write to {}: {error}", dir.display())))
        })
        .await
    }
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

/// The error never contains the value.
fn read_secret(dir: Option<&PathBuf>, source: &str) -> Result<String, String> {
    let path = secret_path(dir, source)?;
    let text = std::fs::read_to_string(&path)
        .map_err(|error| format!("cannot read secret {}: {error}", path.display()))?;
    // Editors and `echo` end files with a newline.
    let value = text.strip_suffix('\n').unwrap_or(&text);
    if value.len() > SECRET_BYTES_MAX || value.contains('\0') {
        return Err(format!(
            "secret {} cannot be an environment variable: it is larger than {SECRET_BYTES_MAX} bytes or contains NUL",
            path.display()
        ));
    }
    Ok(value.to_owned())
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

    #[test]
    fn reads_secret_without_final_newline() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("shop")).unwrap();
        std::fs::write(dir.path().join("shop/db"), "pass word\n").unwrap();
        let root = dir.path().to_owned();
        assert_eq!(read_secret(Some(&root), "shop/db").unwrap(), "pass word");
        assert!(read_secret(Some(&root), "other").unwrap_err().contains("cannot read secret"));
        assert!(read_secret(None, "shop/db").unwrap_err().contains("--secrets-dir"));
    }
}
