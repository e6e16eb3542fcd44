//! Deletes files that belong to the users of containers, for an agent that is not root.
//!
//! The engine deletes a directory when it copies a file of the same name into a container. That container is never started,
//! so its image needs no program.

use std::path::{Path, PathBuf};

use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::{ListImagesOptions, UploadToContainerOptionsBuilder};

use super::engine::{CHANGE_TIMEOUT, CallError, QUERY_TIMEOUT, within};
use super::{DockerDriver, LABEL_AGENT, archive};
use platformd_core::domain::fingerprint;

const MOUNT_POINT: &str = "/platformd-leftovers";

impl DockerDriver {
    /// Replaces each entry of `dir` with an empty file.
    pub(super) async fn replace_entries(&self, dir: &Path) -> Result<(), CallError> {
        let refused = |error: std::io::Error| CallError::Refused(error.to_string());
        let entries = std::fs::read_dir(dir).map_err(refused)?;
        let names: Vec<PathBuf> = entries.flatten().map(|entry| entry.file_name().into()).collect();
        let files = archive::of_empty_files(&names).map_err(refused)?;

        let source = dir.display().to_string();
        let name = format!("pd-leftovers-{:x}", fingerprint(source.as_bytes()));
        match self.engine.create(&name, self.helper_container(source).await?).await {
            // An interrupted attempt has left the container.
            Ok(_) | Err(CallError::Conflict(_)) => {}
            Err(error) => return Err(error),
        }
        let options = UploadToContainerOptionsBuilder::default().path(MOUNT_POINT).build();
        let upload =
            self.engine.docker()?.upload_to_container(&name, Some(options), bollard::body_full(files.into()));
        let uploaded = within(CHANGE_TIMEOUT, upload).await;
        self.engine.remove(&name, true).await.and(uploaded)
    }

    async fn helper_container(&self, source: String) -> Result<ContainerCreateBody, CallError> {
        let images =
            within(QUERY_TIMEOUT, self.engine.docker()?.list_images(None::<ListImagesOptions>)).await?;
        let image = images.into_iter().min_by_key(|image| image.size);
        let image = image.ok_or_else(|| CallError::Refused("the engine has no image".to_owned()))?;
        let target = Some(MOUNT_POINT.to_owned());
        let mount = Mount { typ: Some(MountType::BIND), source: Some(source), target, ..Mount::default() };
        Ok(ContainerCreateBody {
            image: Some(image.id),
            entrypoint: Some(vec!["/never-started".to_owned()]),
            user: Some("0".to_owned()),
            labels: Some([(LABEL_AGENT.to_owned(), self.settings.agent.to_string())].into()),
            host_config: Some(HostConfig {
                mounts: Some(vec![mount]),
                network_mode: Some("none".to_owned()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        })
    }
}
