//! The leader's side of a push: tells which layers are missing, accepts them, and records the image.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::sync::Arc;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use super::copies::Copies;
use super::{ImageStore, UPLOADS_MAX, Upload, WriteError};
use crate::service::{Caller, ServiceError};
use platformd_base::env;
use platformd_core::domain::stored_image::{CONFIG_BYTES_MAX, ImageConfig};
use platformd_core::domain::{AppId, Blob, Digest, Object, Permission, StoredImageName};
use platformd_core::state::ClusterState;

/// Beyond this number, uploads are forgotten, and must be repeated unless an image has them.
const SENT_MAX: usize = 10_000;
const CONFIGS_MAX: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub enum PushOutcome {
    MissingLayers(Vec<Digest>),
    /// Other masters are still copying the layers.
    Copying,
    Stored,
}

#[derive(Debug, thiserror::Error)]
pub enum PushError {
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// On the leader.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl ImageStore {
    /// Takes the next step of a push to the path `app`. `upload_bytes` is the size of the missing layers, if it is known.
    ///
    /// # Errors
    /// [`PushError`]. No image is recorded then.
    pub async fn push(
        &self,
        caller: &Caller,
        app: &AppId,
        config_text: &str,
        upload_bytes: u64,
    ) -> Result<(StoredImageName, PushOutcome), PushError> {
        caller.authorize(Permission::Deploy, Object::App(app))?;
        let state = self.service.store().snapshot();
        let invalid = |what: String| ServiceError::Invalid(format!("The image cannot be stored: {what}."));
        let config = ImageConfig::parse(config_text).map_err(|what| invalid(format!("it {what}")))?;
        let name = StoredImageName::new(app, config.architecture, config.digest).map_err(invalid)?;
        let text = name.to_string();
        caller.note_object(&text);
        caller.note_unchanged();
        if state.stored_images.get(&text).is_some_and(|image| image.config.digest != config.digest) {
            return Err(invalid(format!("another one has the name {text}")).into());
        }
        let mut sizes = self.files.renew(self.usable(caller, &state, &config.layers)).await;
        let missing: BTreeSet<Digest> =
            config.layers.iter().filter(|it| !sizes.contains_key(it)).copied().collect();
        if !missing.is_empty() {
            let present = sizes.into_iter().map(|(digest, bytes)| Blob { digest, bytes });
            let blobs: Vec<Blob> =
                present.chain([Blob { digest: config.digest, bytes: upload_bytes }]).collect();
            self.service.check_image_fits(&state, &text, &blobs)?;
            self.files.check_disk(upload_bytes)?;
            let room = self.room_for_uploads(&state).await;
            if upload_bytes > room {
                return Err(WriteError::TooLarge(state.image_store_bytes_max()).into());
            }
            return Ok((name, PushOutcome::MissingLayers(missing.into_iter().collect())));
        }
        sizes.append(&mut self.write_config(config.digest, config_text).await?);
        let blob = |digest: &Digest| Blob { digest: *digest, bytes: sizes.get(digest).copied().unwrap_or(0) };
        let (config, layers) = (blob(&config.digest), config.layers.iter().map(blob).collect());
        match self.copy_to_majority(sizes.into_keys().collect()).await {
            Copies::Complete => self.service.store_image(caller, text, config, layers).await?,
            Copies::Pending => return Ok((name, PushOutcome::Copying)),
            Copies::Failed(reasons) => {
                let reasons = reasons.join("; ");
                return Err(ServiceError::Unavailable(format!(
                    "no majority of the masters can store the image: {reasons}"
                ))
                .into());
            }
        }
        self.pushes.send_modify(|count| *count += 1);
        Ok((name, PushOutcome::Stored))
    }

    /// The configurations of the caller's images with exactly these layers, the latest push first.
    pub async fn find_configs(&self, caller: &Caller, layers: &[Digest], path: Option<&str>) -> Vec<String> {
        let (state, scope) = (self.service.store().snapshot(), caller.access.scope.as_ref());
        let images = state.stored_images.iter().filter(|(name, image)| {
            image.layers.iter().map(|it| &it.digest).eq(layers)
                && path.is_none_or(|path| {
                    StoredImageName::parse(name).is_some_and(|it| it.path.as_str() == path)
                })
                && scope.is_none_or(|scope| StoredImageName::is_covered(name, scope))
        });
        let by_time: BTreeSet<_> = images.map(|(_, image)| (image.pushed_at, image.config.digest)).collect();
        let (files, mut seen) = (Arc::clone(&self.files), BTreeSet::new());
        let digests = by_time.into_iter().rev().map(|(_, digest)| digest).filter(move |it| seen.insert(*it));
        let read = move |digest| {
            let content = GzDecoder::new(File::open(files.path(digest)).ok()?).take(CONFIG_BYTES_MAX as u64);
            io::read_to_string(content).ok().filter(|text| Digest::of(text.as_bytes()) == digest)
        };
        env::blocking(move || digests.take(CONFIGS_MAX).filter_map(read).collect()).await
    }

    /// # Errors
    /// If too many layers are being uploaded, or no file can be created.
    pub async fn begin_upload(&self, digest: Digest) -> Result<Upload, PushError> {
        let state = self.service.store().snapshot();
        let busy = |_| ServiceError::Unavailable(format!("{UPLOADS_MAX} other layers are being uploaded"));
        let permit = Arc::clone(&self.uploads).try_acquire_owned().map_err(busy)?;
        let mut upload = self.files.create(digest, self.room_for_uploads(&state).await).await?;
        upload.permit = Some(permit);
        Ok(upload)
    }

    /// # Errors
    /// If the content has another digest, or cannot be written.
    pub async fn finish_upload(&self, caller: &Caller, upload: Upload) -> Result<(), PushError> {
        let digest = upload.finish().await?;
        if let Some(scope) = &caller.access.scope {
            let mut sent = self.sent.lock();
            if sent.len() >= SENT_MAX {
                sent.clear();
            }
            sent.insert((scope.clone(), digest));
        }
        Ok(())
    }

    /// Those of `layers` that the caller need not upload if they exist. A digest alone gives a scope no access to a layer.
    fn usable(&self, caller: &Caller, state: &ClusterState, layers: &[Digest]) -> BTreeSet<Digest> {
        let Some(scope) = &caller.access.scope else { return layers.iter().copied().collect() };
        let images = state.stored_images.iter().filter(|(name, _)| StoredImageName::is_covered(name, scope));
        let own: BTreeSet<Digest> = images.flat_map(|(_, image)| &image.layers).map(|it| it.digest).collect();
        let sent = self.sent.lock();
        layers.iter().copied().filter(|it| own.contains(it) || sent.contains(&(scope.clone(), *it))).collect()
    }

    /// Files that no image has may take as much space as the images themselves.
    async fn room_for_uploads(&self, state: &ClusterState) -> u64 {
        let recorded = state.stored_blobs();
        let others = self.files.list().await.into_iter().filter(|(digest, _)| !recorded.contains(digest));
        others.fold(state.image_store_bytes_max(), |room, (_, bytes)| room.saturating_sub(bytes))
    }

    async fn write_config(&self, digest: Digest, text: &str) -> Result<BTreeMap<Digest, u64>, WriteError> {
        let sizes = self.files.renew([digest].into()).await;
        if !sizes.is_empty() {
            return Ok(sizes);
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes())?;
        let data = encoder.finish()?;
        let mut upload = self.files.create(digest, u64::MAX).await?;
        upload.write(&data).await?;
        Ok([(upload.finish().await?, data.len() as u64)].into())
    }
}
