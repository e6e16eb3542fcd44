//! Measures the memory and the disks of this machine, for an agent or a master.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::resources;
use crate::driver::TaskDriver;
use platformd_base::env;
use platformd_core::domain::machine_usage::{
    Capacity, DirectoryKind, DirectoryUsage, MachineUsage, TreeSize,
};
use platformd_core::domain::{AGENT_VOLUMES_MAX, InstanceId};

const INTERVAL: Duration = Duration::from_secs(5);
/// Sizes take a visit of every file, so the pause after them is so many times as long as they took.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// Each level keeps a directory open. Deeper files are not counted.
const DEPTH_MAX: usize = 64;

pub struct UsageMonitor {
    pub data_dir: PathBuf,
    /// `None` on a master.
    pub driver: Option<Arc<dyn TaskDriver>>,
    /// 100 never warns.
    pub warning_percent: u8,
    pub latest: watch::Sender<Option<Arc<MachineUsage>>>,
}

#[derive(Default)]
struct Sizes {
    directories: BTreeMap<(DirectoryKind, String), TreeSize>,
    volumes: Vec<(InstanceId, TreeSize)>,
}

impl UsageMonitor {
    /// Runs until it is dropped. A slow visit of files never delays a warning.
    pub async fn run(self) {
        let machine = format!("{} {}", env::net::machine_name(), resources::boot_id().unwrap_or_default());
        let sizes = watch::Sender::new(Sizes::default());
        let publishing = async {
            loop {
                let mut directories = self.directories().await;
                for directory in &mut directories {
                    directory.size =
                        sizes.borrow().directories.get(&(directory.kind, directory.path.clone())).copied();
                }
                let (machine, volumes) = (machine.clone(), sizes.borrow().volumes.clone());
                let usage = MachineUsage { machine, memory: resources::memory(), directories, volumes };
                self.latest.send_replace(Some(Arc::new(usage)));
                sleep(INTERVAL).await;
            }
        };
        let sizing = async {
            loop {
                let filling = self.filling();
                let (measured, took) = self.sizes(&filling).await;
                sizes.send_replace(measured);
                let next = Instant::now() + (took * PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX);
                while Instant::now() < next && self.filling().len() <= filling.len() {
                    sleep(INTERVAL).await;
                }
            }
        };
        tokio::join!(publishing, sizing);
    }

    fn filling(&self) -> Vec<DirectoryUsage> {
        let latest = self.latest.borrow();
        latest.iter().flat_map(|usage| &usage.directories).filter(|it| it.is_filling).cloned().collect()
    }

    async fn directories(&self) -> Vec<DirectoryUsage> {
        let own = if self.driver.is_some() { DirectoryKind::Agent } else { DirectoryKind::Master };
        let mut paths = vec![(own, self.data_dir.clone())];
        if let Some(driver) = &self.driver {
            paths.extend(driver.volumes_dir().map(|dir| (DirectoryKind::Volumes, dir.to_owned())));
            if let Some(images) = driver.images() {
                paths.extend(images.root_dirs().await.into_iter().map(|dir| (DirectoryKind::Docker, dir)));
            }
        }
        let percent = u64::from(self.warning_percent);
        env::blocking(move || {
            paths.iter().filter_map(|(kind, path)| file_system(*kind, path, percent)).collect()
        })
        .await
    }

    /// Also returns how long the visits took.
    async fn sizes(&self, filling: &[DirectoryUsage]) -> (Sizes, Duration) {
        let (mut volumes, mut parent) = (Vec::new(), PathBuf::new());
        if let Some(driver) = &self.driver
            && let Some(dir) = driver.volumes_dir()
        {
            (volumes, parent) = (driver.list_volumes().await, std::path::absolute(dir).unwrap_or_default());
        }
        let filling = filling.to_vec();
        env::blocking(move || {
            let (mut sizes, started_at) = (Sizes::default(), Instant::now());
            for volume in volumes.into_iter().take(AGENT_VOLUMES_MAX) {
                sizes
                    .volumes
                    .extend(tree_size(&parent.join(volume.as_str()), &parent).map(|size| (volume, size)));
            }
            for DirectoryUsage { kind, path, .. } in filling {
                let size = (kind != DirectoryKind::Volumes).then(|| tree_size(Path::new(&path), &parent));
                sizes.directories.insert((kind, path), size.flatten().unwrap_or_default());
            }
            (sizes, started_at.elapsed())
        })
        .await
    }
}

/// `None` if the directory is not visible, as when Docker runs in a virtual machine.
fn file_system(kind: DirectoryKind, path: &Path, warning_percent: u64) -> Option<DirectoryUsage> {
    let stat = rustix::fs::statvfs(path).ok().filter(|stat| stat.f_blocks > 0)?;
    let [used, free] = [stat.f_blocks.saturating_sub(stat.f_bfree), stat.f_bavail]
        .map(|it| it.saturating_mul(stat.f_frsize));
    let bytes = Capacity { used, free };
    let inodes = Capacity { used: stat.f_files.saturating_sub(stat.f_ffree), free: stat.f_favail };
    Some(DirectoryUsage {
        kind,
        path: std::path::absolute(path).ok()?.display().to_string(),
        device: fs::metadata(path).ok()?.dev(),
        bytes,
        inodes,
        is_filling: warning_percent < 100 && bytes.percent().max(inodes.percent()) >= warning_percent,
        size: None,
    })
}

/// Leaves out other file systems, `skipped`, and files that vanish. `None` if this user may not read all of it.
fn tree_size(root: &Path, skipped: &Path) -> Option<TreeSize> {
    let device = fs::metadata(root).ok()?.dev();
    let (mut size, mut open) = (TreeSize::default(), vec![fs::read_dir(root).ok()?]);
    while let Some(entries) = open.last_mut() {
        let Some(Ok(entry)) = entries.next() else {
            open.pop();
            continue;
        };
        let Some(metadata) = entry.metadata().ok().filter(|it| !it.is_dir() || it.dev() == device) else {
            continue;
        };
        let links = if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
        size.bytes = size.bytes.saturating_add(metadata.blocks().saturating_mul(512) / links);
        size.files += 1;
        if metadata.is_dir() && open.len() < DEPTH_MAX && entry.path() != skipped {
            match fs::read_dir(entry.path()) {
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return None,
                entries => open.extend(entries),
            }
        }
    }
    Some(size)
}
