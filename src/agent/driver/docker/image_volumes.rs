//! Records the engine's volumes for the `VOLUME` paths of images, so that the next task of an app gets them.
//!
//! Each volume belongs to one task at a time. As for persistent volumes, the retention counts only the running time of the
//! agent, and only a leader's message deletes a volume. One with data is never deleted, since it is the only copy.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::query_parameters::{ListVolumesOptions, RemoveVolumeOptions};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::Instant;

use super::engine::{CHANGE_TIMEOUT, CallError, ContainerInfo, Engine, QUERY_TIMEOUT, within};
use super::image_mounts::kept_paths;
use super::{container_name, has_ended, has_run};
use crate::driver::image_store::ImageVolumeStore;
use platformd_base::env::{self, fs};
use platformd_core::domain::image_volume::{
    IMAGE_VOLUMES_MAX, ImageVolume, ImageVolumeContent, ImageVolumeStatus, ImageVolumeUsage,
};
use platformd_core::domain::{AppId, Owner, TaskId, TaskLaunch, VolumeSource, fingerprint};

/// Retention is counted in steps of this length, so that the file is rarely written.
const RETENTION_STEP: Duration = Duration::from_secs(600);

/// A volume with more directories than this counts as having files.
const DIRECTORIES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    pub(super) volume: ImageVolume,
    /// The latest task that got it.
    pub(super) task: TaskId,
    /// No further task gets the volume, because the app has this path in a mount, or has started without it.
    pub(super) is_superseded: bool,
    /// A copy into a mount has begun.
    pub(super) has_tried_copy: bool,
    retained: Duration,
    /// Start of the retention that `retained` does not include yet.
    #[serde(skip)]
    counted_at: Option<Instant>,
}

pub(super) struct ImageVolumes {
    engine: Engine,
    file: PathBuf,
    /// Those whose task was removed last come last. The lock is held across calls of the engine, so that two starts cannot
    /// choose the same volume.
    records: Mutex<Vec<VolumeRecord>>,
    /// The content of `file`.
    saved: watch::Sender<Vec<VolumeRecord>>,
    unadopted: parking_lot::Mutex<Vec<TaskLaunch>>,
}

impl ImageVolumes {
    pub(super) fn load(engine: Engine, file: PathBuf) -> Self {
        let read = fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let records: Vec<VolumeRecord> = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "lost the list of volumes of images; they stay in the engine");
            }
            Vec::new()
        });
        let saved = watch::Sender::new(records.clone());
        Self { engine, file, records: Mutex::new(records), saved, unadopted: parking_lot::Mutex::default() }
    }

    /// The records, including the volumes of all adopted tasks.
    pub(super) async fn lock(&self) -> Result<MutexGuard<'_, Vec<VolumeRecord>>, CallError> {
        let mut records = self.records.lock().await;
        let launches = self.unadopted.lock().clone();
        for launch in &launches {
            if let Some(found) = self.find_container(&launch.task).await? {
                add_records(&mut records, launch, &found);
            }
        }
        self.unadopted.lock().clear();
        let _repeated_later = self.save(&records).await;
        Ok(records)
    }

    pub(super) async fn save(&self, records: &[VolumeRecord]) -> Result<(), CallError> {
        if *self.saved.borrow() == records {
            return Ok(());
        }
        let (file, json) = (self.file.clone(), serde_json::to_vec(records));
        let written = env::blocking(move || fs::write_atomic(&file, &json?)).await;
        written
            .map_err(|error| CallError::Refused(format!("cannot write {}: {error}", self.file.display())))?;
        self.saved.send_replace(records.to_vec());
        Ok(())
    }

    async fn find_container(&self, task: &TaskId) -> Result<Option<ContainerInfo>, CallError> {
        match self.engine.inspect(&container_name(task)).await {
            Err(CallError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// The tasks whose volumes `launch` may take, best first: those of its instance, then those that ended last.
    pub(super) async fn predecessors(
        &self,
        records: &[VolumeRecord],
        launch: &TaskLaunch,
    ) -> Result<Vec<TaskId>, CallError> {
        let mut candidates: Vec<_> = records.iter().rev().filter(|it| it.is_for(launch)).collect();
        candidates.sort_by_key(|it| {
            (it.task != launch.task, !is_same_instance(&it.task, &launch.task), it.volume.usage)
        });
        let mut tasks = Vec::new();
        for VolumeRecord { task, .. } in candidates {
            if *task == launch.task
                || self.find_container(task).await?.is_none_or(|it| has_ended(&it.inspect))
            {
                tasks.push(task.clone());
            }
        }
        Ok(tasks)
    }

    /// Only a container that has never run is removed by force, since a late start may be under way.
    pub(super) async fn remove_container(&self, found: &ContainerInfo) -> Result<(), CallError> {
        let force = !has_run(&found.inspect);
        let has_volumes = mounted_volumes(found).next().is_some();
        if has_volumes && self.lock().await?.iter().any(|record| record.is_mounted_in(found)) {
            return self.engine.remove_without_volumes(&found.id, force).await;
        }
        self.engine.remove(&found.id, force).await
    }

    pub(super) async fn on_task_removed(&self, task: &TaskId) {
        let mut records = self.records.lock().await;
        records.sort_by_key(|record| record.task == *task);
        for record in
            records.iter_mut().filter(|it| it.task == *task && it.volume.usage == ImageVolumeUsage::Mounted)
        {
            record.volume.usage = ImageVolumeUsage::Unused;
        }
        let _repeated_later = self.save(&records).await;
    }

    async fn delete_expired(
        &self,
        epoch: u64,
        statuses: &[(String, ImageVolumeStatus)],
        retention: Duration,
    ) -> Result<(), CallError> {
        let (mut records, docker) = (self.lock().await?, self.engine.docker()?);
        self.update_contents(&mut records).await?;
        for (name, status) in statuses {
            let Some(record) = records.iter_mut().find(|it| it.volume.name == *name) else { continue };
            let retained = record.count_retention(epoch, *status);
            if record.volume.content == ImageVolumeContent::Vanished {
                let lacks_app = matches!(status, ImageVolumeStatus::Obsolete | ImageVolumeStatus::Unclaimed);
                if lacks_app || retained.is_some_and(|it| it >= retention) {
                    records.retain(|it| it.volume.name != *name);
                }
            } else if retained.is_some_and(|retained| retained >= retention) {
                // The engine refuses while any container has the volume.
                match within(CHANGE_TIMEOUT, docker.remove_volume(name, None::<RemoveVolumeOptions>)).await {
                    Ok(()) => {
                        tracing::info!(name, app = %record.volume.app, "deleted expired volume of an image");
                        records.retain(|it| it.volume.name != *name);
                    }
                    Err(error) => tracing::debug!(name, ?error, "failed to delete volume of an image"),
                }
            }
        }
        self.save(&records).await
    }

    /// Compares the records with what the engine has. Users may delete volumes, too.
    pub(super) async fn update_contents(&self, records: &mut Vec<VolumeRecord>) -> Result<(), CallError> {
        if records.is_empty() {
            return Ok(());
        }
        let listed =
            within(QUERY_TIMEOUT, self.engine.docker()?.list_volumes(None::<ListVolumesOptions>)).await?;
        let is_complete = listed.warnings.unwrap_or_default().is_empty();
        let directories: BTreeMap<String, String> =
            listed.volumes.into_iter().flatten().map(|it| (it.name, it.mountpoint)).collect();
        let mut gone = BTreeSet::new();
        for record in records.iter_mut().filter(|it| it.volume.content != ImageVolumeContent::Vanished) {
            let volume = &mut record.volume;
            match directories.get(&volume.name).cloned() {
                Some(directory) => {
                    if !env::blocking(move || has_files(Path::new(&directory)).unwrap_or(true)).await {
                        volume.content = ImageVolumeContent::Empty;
                    } else if volume.content == ImageVolumeContent::Empty {
                        volume.content = ImageVolumeContent::Files;
                    }
                }
                None if is_complete => {
                    if volume.content == ImageVolumeContent::Files
                        && volume.has_data()
                        && !record.is_superseded
                    {
                        tracing::warn!(name = volume.name, app = %volume.app, "volume of an image has vanished");
                        volume.content = ImageVolumeContent::Vanished;
                    } else {
                        gone.insert(volume.name.clone());
                    }
                }
                None => {}
            }
        }
        records.retain(|record| !gone.contains(&record.volume.name));
        Ok(())
    }
}

impl ImageVolumeStore for ImageVolumes {
    fn adopt(&self, launch: &TaskLaunch) {
        if launch.keeps_image_volumes() {
            self.unadopted.lock().push(launch.clone());
        }
    }

    fn report(&self) -> Vec<ImageVolume> {
        let saved = self.saved.borrow();
        let volumes = saved.iter().map(|record| record.volume.clone());
        volumes.filter(ImageVolume::is_within_limits).take(IMAGE_VOLUMES_MAX).collect()
    }

    fn inspect(&self) -> BoxFuture<'_, ()> {
        let update = async {
            let mut records = self.lock().await?;
            self.update_contents(&mut records).await?;
            self.save(&records).await
        };
        within(QUERY_TIMEOUT, update).map(drop).boxed()
    }

    fn expire(
        &self,
        epoch: u64,
        statuses: Vec<(String, ImageVolumeStatus)>,
        retention: Duration,
    ) -> BoxFuture<'_, ()> {
        async move {
            if let Err(error) = within(CHANGE_TIMEOUT, self.delete_expired(epoch, &statuses, retention)).await
            {
                tracing::debug!(?error, "failed to check the volumes of images");
            }
        }
        .boxed()
    }
}

impl VolumeRecord {
    /// An instance with persistent volumes keeps its id, and never gets the data of another one.
    pub(super) fn is_for(&self, launch: &TaskLaunch) -> bool {
        let is_resident = launch.agent_volumes.iter().any(|it| it.source == VolumeSource::Persistent);
        !self.is_superseded
            && self.volume.content != ImageVolumeContent::Vanished
            && self.volume.app.as_str() == launch.app
            && (!is_resident || is_same_instance(&self.task, &launch.task))
    }

    pub(super) fn give_to(&mut self, task: &TaskId) {
        (self.task, self.volume.usage) = (task.clone(), ImageVolumeUsage::Mounted);
        if self.volume.content == ImageVolumeContent::EarlierFiles {
            self.volume.content = ImageVolumeContent::Files;
        }
    }

    pub(super) fn is_mounted_in(&self, container: &ContainerInfo) -> bool {
        mounted_volumes(container).any(|(name, _)| *name == self.volume.name)
    }

    /// For how long the volume has been unneeded. `None` if it must stay.
    fn count_retention(&mut self, epoch: u64, status: ImageVolumeStatus) -> Option<Duration> {
        use ImageVolumeStatus::{LeftBehind, Needed, Unclaimed};
        if matches!(status, Needed | LeftBehind) {
            self.volume.epoch = Some(epoch);
        }
        // A task may have got the volume since the report.
        let is_mounted = self.volume.usage == ImageVolumeUsage::Mounted;
        if status == LeftBehind && !is_mounted && self.volume.content == ImageVolumeContent::Files {
            self.volume.content = ImageVolumeContent::EarlierFiles;
        }
        if matches!(status, Needed | Unclaimed) || is_mounted || self.volume.has_data() {
            (self.retained, self.counted_at) = (Duration::ZERO, None);
            return None;
        }
        let uncounted = self.counted_at.get_or_insert_with(Instant::now).elapsed();
        let retained = self.retained.saturating_add(uncounted);
        if uncounted >= RETENTION_STEP {
            (self.retained, self.counted_at) = (retained, Some(Instant::now()));
        }
        Some(retained)
    }
}

fn is_same_instance(one: &TaskId, other: &TaskId) -> bool {
    one.parts().zip(other.parts()).is_some_and(|((one, _), (other, _))| one == other)
}

/// The name and the path of each volume of the engine.
fn mounted_volumes(container: &ContainerInfo) -> impl Iterator<Item = (&String, &String)> {
    let mounts = container.inspect.mounts.iter().flatten();
    mounts.filter_map(|it| it.name.as_ref().filter(|name| !name.is_empty()).zip(it.destination.as_ref()))
}

/// Directories do not count, since the engine creates one for each mount below a `VOLUME`.
fn has_files(root: &Path) -> io::Result<bool> {
    let (mut unread, mut count) = (vec![root.to_owned()], 0);
    while let Some(directory) = unread.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            count += 1;
            if !entry.file_type()?.is_dir() || count > DIRECTORIES_MAX {
                return Ok(true);
            }
            unread.push(entry.path());
        }
    }
    Ok(false)
}

/// The volumes of a job's run end with it.
fn app_of(launch: &TaskLaunch) -> Option<AppId> {
    AppId::parse(&launch.app).ok().filter(|app| matches!(app.owner(), Owner::App(_)))
}

/// Records a volume that the engine creates with the container, and returns its name. `docker volume prune` spares one with
/// a name, from Docker 23 on.
pub(super) fn add_named(records: &mut Vec<VolumeRecord>, launch: &TaskLaunch, path: &str) -> Option<String> {
    let app = app_of(launch)?;
    let name = format!(
        "pd-{}-{:016x}",
        app.joined_with_underscores(),
        fingerprint(format!("{} {path}", launch.task))
    );
    add_record(records, launch, &app, &name, path.to_owned());
    Some(name)
}

/// Records the volumes that the engine has created for a container.
pub(super) fn add_records(records: &mut Vec<VolumeRecord>, launch: &TaskLaunch, container: &ContainerInfo) {
    let Some(app) = app_of(launch) else { return };
    for (name, path) in mounted_volumes(container) {
        if let Some(path) = kept_paths(launch, std::slice::from_ref(path)).pop() {
            add_record(records, launch, &app, name, path);
        }
    }
}

fn add_record(records: &mut Vec<VolumeRecord>, launch: &TaskLaunch, app: &AppId, name: &str, path: String) {
    if records.iter().all(|record| record.volume.name != name) {
        let (usage, content) = (ImageVolumeUsage::Mounted, ImageVolumeContent::Empty);
        records.push(VolumeRecord {
            volume: ImageVolume {
                name: name.to_owned(),
                app: app.clone(),
                path,
                usage,
                epoch: None,
                content,
            },
            task: launch.task.clone(),
            is_superseded: false,
            has_tried_copy: false,
            retained: Duration::ZERO,
            counted_at: None,
        });
    }
}

/// The report of a vanished volume lasts until the task that has started without it is replaced.
pub(super) fn forget_vanished(records: &mut Vec<VolumeRecord>, launch: &TaskLaunch) {
    records.retain_mut(|record| {
        if record.volume.content != ImageVolumeContent::Vanished
            || record.volume.app.as_str() != launch.app
            || record.task == launch.task
        {
            return true;
        }
        record.task = launch.task.clone();
        !std::mem::replace(&mut record.is_superseded, true)
    });
}
