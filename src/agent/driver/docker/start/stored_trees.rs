//! Downloads the mounted files that the masters store like images. Each task has a copy of its own.

use std::io;

use tokio_util::sync::CancellationToken;

use super::DockerDriver;
use crate::driver::{DriverError, secret_archive};
use platformd_base::env;
use platformd_core::domain::{TaskLaunch, VolumeSource};

impl DockerDriver {
    pub(in super::super) async fn download_trees(
        &self,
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
            let downloaded =
                cancellation.run_until_cancelled(self.images.puller.download(image, &archive)).await;
            downloaded.unwrap_or_else(|| Err("the start was cancelled".to_owned())).map_err(failed)?;
            let unpack =
                move || secret_archive::unpack_stored(&archive, &tree).and(std::fs::remove_file(&archive));
            env::blocking(unpack).await.map_err(|error: io::Error| failed(error.to_string()))?;
        }
        Ok(())
    }
}
