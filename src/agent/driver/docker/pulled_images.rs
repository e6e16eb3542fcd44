//! Remembers the images that this agent has brought onto the engine. It deletes no others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::credentials::Credentials;
use platformd_base::env::{self, Clock as _, SystemClock};

/// The oldest images are forgotten beyond this number, and then stay on the engine.
const IMAGES_MAX: usize = 10_000;

pub(super) struct PulledImages {
    file: Option<PathBuf>,
    /// By image id.
    images: Mutex<BTreeMap<String, PulledImage>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PulledImage {
    /// Canonical names that pulls of this agent gave it.
    pub(super) names: BTreeSet<String>,
    pulled_at_millis: i64,
    pub(super) pull_secret: Option<PathBuf>,
    /// Those of the latest pull. They are never written to disk.
    #[serde(skip)]
    pub(super) credentials: Option<Credentials>,
}

impl PulledImages {
    pub(super) fn load(file: Option<PathBuf>) -> Self {
        let read = |file: &Path| Ok::<_, io::Error>(serde_json::from_slice(&env::fs::read(file)?)?);
        let images =
            file.as_deref().filter(|file| file.exists()).map(read).transpose().unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to read the list of pulled images; they will not be deleted");
                None
            });
        Self { file, images: Mutex::new(images.unwrap_or_default()) }
    }

    /// Ignores an image that was on the engine before the agent first pulled it.
    pub(super) async fn record(
        &self,
        id: &str,
        is_new: bool,
        names: Vec<String>,
        credentials: Credentials,
        pull_secret: Option<PathBuf>,
    ) {
        let mut images = self.images.lock().await;
        if !is_new && !images.contains_key(id) {
            return;
        }
        let image = images.entry(id.to_owned()).or_default();
        image.names.extend(names);
        image.pulled_at_millis = SystemClock.now_millis();
        (image.credentials, image.pull_secret) = (Some(credentials), pull_secret);
        if images.len() > IMAGES_MAX {
            let oldest =
                images.iter().min_by_key(|(_, image)| image.pulled_at_millis).map(|(id, _)| id.clone());
            images.retain(|id, _| Some(id) != oldest.as_ref());
        }
        self.save(&images).await;
    }

    pub(super) async fn forget(&self, id: &str) {
        let mut images = self.images.lock().await;
        images.remove(id);
        self.save(&images).await;
    }

    pub(super) async fn get(&self, id: &str) -> Option<PulledImage> {
        self.images.lock().await.get(id).cloned()
    }

    /// Ordered by the time of the latest pull, oldest first.
    pub(super) async fn ids(&self) -> Vec<String> {
        let images = self.images.lock().await;
        let by_age: BTreeSet<_> = images.iter().map(|(id, image)| (image.pulled_at_millis, id)).collect();
        by_age.into_iter().map(|(_, id)| id.clone()).collect()
    }

    async fn save(&self, images: &BTreeMap<String, PulledImage>) {
        let Some(file) = self.file.clone() else { return };
        let bytes = serde_json::to_vec(images).unwrap_or_default();
        if let Err(error) = env::blocking(move || env::fs::write_atomic(&file, &bytes)).await {
            tracing::warn!(%error, "failed to save the list of pulled images");
        }
    }
}
