//! Keeps containers from replacing a directory by a link while the engine mounts it for another container.
//!
//! The engine mounts by path, and follows links. Only a container that can write to a directory above a volume can change
//! what its path means. Such containers are paused from the last check of the path until the new container runs.

use std::io;
use std::path::{Path, PathBuf};

use bollard::models::ContainerSummary;

use super::engine::CallError;
use super::{DockerDriver, LABEL_TASK};
use platformd_core::domain::TaskLaunch;

impl DockerDriver {
    /// Runs `start`, which makes the engine mount the volumes of `launch`. It must itself check the paths in `checked`.
    pub(super) async fn with_stable_paths(
        &self,
        launch: &TaskLaunch,
        checked: &[PathBuf],
        start: impl Future<Output = Result<(), CallError>>,
    ) -> Result<(), CallError> {
        let volumes = launch.container.iter().flat_map(|container| &container.volumes);
        let paths = volumes.map(|volume| Path::new(&volume.host_path));
        let paths: Vec<&Path> = paths.filter(|path| path.is_absolute()).collect();
        let replaceable: Vec<&Path> =
            paths.iter().copied().filter(|path| self.settings.allow.is_replaceable(path)).collect();
        let guarded: Vec<&Path> =
            checked.iter().map(PathBuf::as_path).chain(replaceable.iter().copied()).collect();
        if paths.is_empty() && guarded.is_empty() && !launch.has_persistent_volumes() {
            return start.await;
        }
        if guarded.is_empty() {
            // This container must not begin to write during the start of another one.
            let _shared = self.host_mounts.read().await;
            return start.await;
        }
        let _exclusive = self.host_mounts.write().await;
        let started = async {
            self.pause_writers(&guarded).await?;
            for path in &replaceable {
                self.settings
                    .allow
                    .host_directory(path)
                    .map_err(|error| CallError::Refused(error.to_string()))?;
            }
            start.await
        };
        let started = started.await;
        self.resume_writers().await;
        started
    }

    /// Resumes the containers that an interrupted start has left paused.
    pub(super) async fn resume_after_interruption(&self) {
        if let Ok(_shared) = self.host_mounts.try_read() {
            self.resume_writers().await;
        }
    }

    /// Has the id of each container that the driver may have paused, so that a restarted agent resumes them.
    fn paused_file(&self) -> PathBuf {
        self.settings.tasks.with_file_name("paused-containers")
    }

    async fn pause_writers(&self, paths: &[&Path]) -> Result<(), CallError> {
        self.resume_writers().await;
        let containers = self.engine.list_labelled(LABEL_TASK.to_owned()).await?.into_iter();
        let writers = containers.filter(|container| can_replace(container, paths));
        let ids: Vec<String> =
            writers.filter_map(|container| self.own_handle(container)?.container).collect();
        let mut recorded = self.recorded_writers();
        for id in ids {
            // A user may have paused it, or it has ended.
            if !self.is_active(&id).await? {
                continue;
            }
            recorded.push(id.clone());
            std::fs::write(self.paused_file(), recorded.join("\n")).map_err(|error| {
                CallError::Refused(format!("cannot write {}: {error}", self.paused_file().display()))
            })?;
            // Without a response, it may run although the engine lists it as paused.
            if let Err(error) = self.engine.pause(&id).await
                && (matches!(error, CallError::NoResponse(_)) || self.is_active(&id).await?)
            {
                let cause = error.into_driver_error(format!("cannot pause container {id}"));
                return Err(CallError::Refused(format!(
                    "{cause}; it can write to a directory above a host volume of this task, so mount that one read-only"
                )));
            }
        }
        Ok(())
    }

    /// Whether a container runs and is not paused.
    async fn is_active(&self, id: &str) -> Result<bool, CallError> {
        match self.engine.inspect(id).await {
            Ok(found) => {
                Ok(found.inspect.state.is_some_and(|it| it.running == Some(true) && it.paused != Some(true)))
            }
            Err(CallError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn recorded_writers(&self) -> Vec<String> {
        std::fs::read_to_string(self.paused_file()).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// After a failure, the file stays for the next attempt.
    async fn resume_writers(&self) {
        let mut are_resumed = true;
        for id in self.recorded_writers() {
            let Err(error) = self.engine.unpause(&id).await else { continue };
            let is_paused = match self.engine.inspect(&id).await {
                Ok(found) => found.inspect.state.is_some_and(|state| state.paused == Some(true)),
                Err(error) => !matches!(error, CallError::NotFound(_)),
            };
            if is_paused {
                tracing::warn!(container = id, ?error, "failed to resume container; retrying later");
                are_resumed = false;
            }
        }
        if are_resumed
            && let Err(error) = std::fs::remove_file(self.paused_file())
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "failed to remove the list of paused containers");
        }
    }
}

/// Whether a container can write to a directory above one of the paths.
fn can_replace(container: &ContainerSummary, paths: &[&Path]) -> bool {
    let writable = container.mounts.iter().flatten().filter(|mount| mount.rw != Some(false));
    let mut sources = writable.filter_map(|mount| mount.source.as_deref()).map(Path::new);
    sources.any(|source| {
        source.is_absolute() && paths.iter().any(|path| *path != source && path.starts_with(source))
    })
}
