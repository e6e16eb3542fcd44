//! Lists, retains, renames and deletes the persistent volumes of an agent.
//!
//! The retention of a volume is counted in running time of the agent, on the monotonic clock, so no change of a wall clock
//! shortens it. A volume is deleted only in response to an action that names it, also when its retention has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::checksummed_file;
use crate::driver::TaskDriver;
use platformd_base::env::{self, fs};
use platformd_core::domain::{
    AGENT_VOLUMES_MAX, InstanceId, StoredVolume, VOLUME_PATHS_MAX, VolumeAction, VolumeContent,
};

/// In the data directory: for how long each released volume has been retained.
const RETENTION_FILE: &str = "retained-volumes";

/// A restart of the agent prolongs the retention by at most this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

pub struct VolumeManager {
    driver: Arc<dyn TaskDriver>,
    retention: Duration,
    file: PathBuf,
    /// Released volumes, with the time for which they have been retained at `counted_at`.
    retained: BTreeMap<InstanceId, Duration>,
    counted_at: Instant,
    /// The content of `file`, and when it was written.
    saved: (BTreeMap<InstanceId, Duration>, Instant),
    /// The content of a volume does not change while it has no task.
    measured: BTreeMap<InstanceId, VolumeContent>,
}

impl VolumeManager {
    /// If the retention file cannot be read, all retentions start again.
    pub fn open(data_dir: &Path, retention: Duration, driver: Arc<dyn TaskDriver>) -> Self {
        let file = data_dir.join(RETENTION_FILE);
        let retained: BTreeMap<InstanceId, Duration> =
            fs::read(&file).and_then(|bytes| checksummed_file::open(&bytes)).unwrap_or_else(|error| {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(file = %file.display(), %error, "restarted retention of deleted volumes");
                }
                BTreeMap::new()
            });
        let now = Instant::now();
        let saved = (retained.clone(), now);
        Self { driver, retention, file, retained, counted_at: now, saved, measured: BTreeMap::new() }
    }

    /// In the order of their ids. A task ends the retention of its volume.
    pub async fn list(&mut self, with_tasks: &BTreeSet<InstanceId>) -> Vec<StoredVolume> {
        self.count_time();
        let all: BTreeSet<InstanceId> = self.driver.list_volumes().await.into_iter().collect();
        let is_unused = |instance: &InstanceId| all.contains(instance) && !with_tasks.contains(instance);
        self.retained.retain(|instance, _| is_unused(instance));
        // An empty volume counts as deleted, so that result is never reused.
        self.measured.retain(|instance, content| is_unused(instance) && content.bytes > 0);
        // A restore moves directories from one volume into another.
        if let Some(dir) = self.driver.volumes_dir() {
            self.measured.retain(|instance, content| {
                let entries = std::fs::read_dir(dir.join(instance.as_str()));
                entries.map_or(0, |it| it.take(VOLUME_PATHS_MAX).count()) == content.paths.len()
            });
        }
        let mut volumes = Vec::new();
        for instance in all.iter().take(AGENT_VOLUMES_MAX) {
            let has_task = with_tasks.contains(instance);
            if !has_task && !self.measured.contains_key(instance) {
                self.measured.insert(instance.clone(), self.driver.measure_volumes(instance).await);
            }
            volumes.push(StoredVolume {
                instance: instance.clone(),
                has_task,
                content: self.measured.get(instance).cloned(),
                retention_left: self.retained.get(instance).map(|time| self.retention.saturating_sub(*time)),
            });
        }
        self.save().await;
        volumes
    }

    /// Returns whether anything has changed. Only logs errors, since the leader repeats its actions.
    pub async fn perform(&mut self, actions: Vec<(InstanceId, VolumeAction)>) -> bool {
        let mut has_changed = false;
        for (instance, action) in actions {
            self.count_time();
            has_changed |= match action {
                VolumeAction::Keep => self.keep(&instance),
                VolumeAction::Release => self.release(&instance).await,
                VolumeAction::Purge => self.delete(&instance, "purged").await,
                VolumeAction::Rename(to) => self.rename(&instance, &to).await,
            };
        }
        self.save().await;
        has_changed
    }

    fn count_time(&mut self) {
        let now = Instant::now();
        let passed = now.duration_since(std::mem::replace(&mut self.counted_at, now));
        self.retained.values_mut().for_each(|time| *time = time.saturating_add(passed));
    }

    fn keep(&mut self, instance: &InstanceId) -> bool {
        let was_retained = self.retained.remove(instance).is_some();
        if was_retained {
            tracing::info!(%instance, "cancelled deletion of persistent volumes");
        }
        was_retained
    }

    async fn release(&mut self, instance: &InstanceId) -> bool {
        let is_new = !self.retained.contains_key(instance);
        if *self.retained.entry(instance.clone()).or_default() >= self.retention {
            return self.delete(instance, "retention passed").await;
        }
        if is_new {
            tracing::info!(%instance, seconds = self.retention.as_secs(), "started retention of persistent volumes");
        }
        is_new
    }

    async fn delete(&mut self, instance: &InstanceId, reason: &str) -> bool {
        self.measured.remove(instance);
        let result = self.driver.remove_volumes(instance).await;
        match &result {
            Ok(()) => tracing::info!(%instance, reason, "deleted persistent volumes"),
            Err(error) => tracing::warn!(%instance, %error, "failed to delete persistent volumes"),
        }
        result.is_ok()
    }

    async fn rename(&mut self, instance: &InstanceId, to: &InstanceId) -> bool {
        let result = self.driver.rename_volumes(instance, to).await;
        match &result {
            Ok(()) => {
                tracing::info!(%instance, %to, "renamed persistent volumes");
                let content = self.measured.remove(instance);
                self.measured.extend(content.map(|content| (to.clone(), content)));
            }
            Err(error) => tracing::warn!(%instance, %to, %error, "failed to rename persistent volumes"),
        }
        result.is_ok()
    }

    /// After an error, the next call tries again.
    async fn save(&mut self) {
        let (saved, saved_at) = &self.saved;
        let is_due = !self.retained.is_empty() && saved_at.elapsed() >= SAVE_INTERVAL;
        if !is_due && saved.keys().eq(self.retained.keys()) {
            return;
        }
        let (file, retained) = (self.file.clone(), self.retained.clone());
        let write = move || fs::write_atomic(&file, &checksummed_file::seal(&retained)?).map(|()| retained);
        match env::blocking(write).await {
            Ok(retained) => self.saved = (retained, Instant::now()),
            Err(error) => {
                tracing::debug!(%error, "failed to save retention of volumes");
                // An outdated file could shorten a later retention.
                let _ = fs::remove_file(&self.file);
            }
        }
    }
}
