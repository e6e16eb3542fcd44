//! Starts a created container, after adding symlinks for the key-value store's files that have absolute paths.
//!
//! The symlinks point into a mounted directory, because a bind-mounted file cannot be replaced while the container
//! runs.

mod seeds;

use self::seeds::SeededMount;
use super::engine::{CallError, Engine};
use super::image_mounts::DataDirectory;
use super::{CreatedContainer, DockerDriver, archive};
use crate::driver::DriverError;
use crate::driver::volumes::{KEY_FILES_INSIDE, key_files};
use platformd_core::domain::TaskLaunch;

impl DockerDriver {
    pub(super) async fn prepare_and_start(
        &self,
        created: &CreatedContainer,
        launch: &TaskLaunch,
    ) -> Result<(), CallError> {
        let dirs = self.prepare_data_directories(&created.id, launch).await?;
        let seeded = SeededMount::all(launch);
        let start = async {
            self.fill_empty_directories(&created.id, launch, &dirs).await?;
            self.write_seeds(created, &seeded).await?;
            // Also refuses links, which the image's files may have brought.
            dirs.iter().try_for_each(DataDirectory::create)?;
            self.share_files(created, launch).await?;
            if let Err(error) = self.note_data(launch).await {
                tracing::warn!(task = %launch.task, %error, "failed to note the data of a task; it counts as changed");
            }
            let _permit = self.starts.acquire().await;
            link_files_and_start(&self.engine, &created.id, launch).await
        };
        let nested = dirs.iter().filter(|dir| dir.is_nested()).map(|dir| dir.path.clone());
        let checked: Vec<_> = nested.chain(seeded.iter().map(SeededMount::guarded_path)).collect();
        self.with_stable_paths(launch, &checked, start).await
    }
}

async fn link_files_and_start(engine: &Engine, id: &str, launch: &TaskLaunch) -> Result<(), CallError> {
    let files = key_files(&launch.agent_volumes).filter(|(_, path)| path.starts_with('/'));
    let links: Vec<(&str, String)> =
        files.map(|(at, path)| (path.trim_start_matches('/'), format!("{KEY_FILES_INSIDE}/{at}"))).collect();
    if !links.is_empty() {
        let archive = archive::of_links(&links).map_err(|error| CallError::Refused(error.to_string()))?;
        engine.unpack(id, archive).await.map_err(|error| match error {
            CallError::Refused(reason) => CallError::Refused(format!(
                "cannot create the files of keys: {reason}; use a relative containerPath, which is in $MESOS_SANDBOX"
            )),
            error => error,
        })?;
    }
    engine.start(id).await
}

/// Only the error text distinguishes permanent failures from temporary ones.
pub(super) fn start_error(reason: &str, image: &str) -> DriverError {
    let is_permanent =
        ["executable file not found", "no such file or directory", "permission denied", "exec format error"]
            .iter()
            .any(|text| reason.to_lowercase().contains(text));
    // Podman's error for joining the network of a container that has ended.
    if is_permanent && !reason.contains("namespace path") {
        DriverError::Refused(format!("cannot run the command in image '{image}': {reason}"))
    } else {
        DriverError::Failed(format!("cannot start a container from image '{image}': {reason}"))
    }
}
