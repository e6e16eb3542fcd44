//! Cgroups of plain processes: limits for CPU, memory and number of processes.
//!
//! Supports version 1, with one hierarchy per controller, and version 2. Without write access, tasks run without limits.

mod v2;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use procfs::MountEntry;
use serde::{Deserialize, Serialize};

use super::limits::Limits;
use platformd_base::env::{proc_files, process_identity};
use platformd_core::domain::TaskId;

/// Parent group of all tasks, at the top of a hierarchy.
const TASKS_GROUP: &str = "platformd";
/// The kernel releases a group shortly after its last process was killed. Retries for half a second in total.
const REMOVE_ATTEMPTS_MAX: usize = 100;
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(5);
/// Processes may fork while the members of their group are killed or moved one by one.
const ROUNDS_MAX: usize = 16;
/// These files exist only if the kernel accounts for swap.
const SWAP_FILES: [&str; 2] = ["memory.memsw.limit_in_bytes", "memory.swap.max"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroups {
    kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// One directory per writable controller.
    V1 {
        cpu: Option<PathBuf>,
        memory: Option<PathBuf>,
        pids: Option<PathBuf>,
    },
    /// One directory with all controllers.
    V2(v2::Parent),
    None,
}

/// The groups of one task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCgroups {
    dirs: Vec<PathBuf>,
}

impl Cgroups {
    /// Finds the writable hierarchies. Logs a warning if some limits cannot be enforced.
    pub fn detect() -> Self {
        let mounts = proc_files::cgroup_mounts().unwrap_or_default();
        let found = Self::find(&mounts, v2_group(std::process::id().cast_signed()).as_deref());
        let missing = match &found.kind {
            Kind::V2(parent) => v2::CONTROLLERS.into_iter().filter(|name| !parent.has(name)).collect(),
            Kind::None => v2::CONTROLLERS.to_vec(),
            Kind::V1 { cpu, memory, pids } => [("cpu", cpu), ("memory", memory), ("pids", pids)]
                .into_iter()
                .filter_map(|(name, dir)| dir.is_none().then_some(name))
                .collect(),
        };
        if !missing.is_empty() {
            tracing::warn!(
                limits = missing.join(","),
                "plain processes run without some limits: no writable cgroup has these controllers; run the agent as root, \
                 in a unit with Delegate=yes and DelegateSubgroup=agent, or under 'systemd-run --user --scope -p Delegate=yes'"
            );
        }
        found
    }

    pub fn none() -> Self {
        Self { kind: Kind::None }
    }

    pub fn limits_memory(&self) -> bool {
        match &self.kind {
            Kind::V1 { memory, .. } => memory.is_some(),
            Kind::V2(parent) => parent.has("memory"),
            Kind::None => false,
        }
    }

    /// `own` is the [`v2_group`] of this process.
    fn find(mounts: &[MountEntry], own: Option<&str>) -> Self {
        let v1 = |controller| writable_v1(mounts, controller);
        let (cpu, memory, pids) = (v1("cpu"), v1("memory"), v1("pids"));
        if cpu.is_some() || memory.is_some() || pids.is_some() {
            return Self { kind: Kind::V1 { cpu, memory, pids } };
        }
        let parent = v2_mount(mounts).and_then(|mount| v2::Parent::find(&mount, own?));
        Self { kind: parent.map_or(Kind::None, Kind::V2) }
    }

    /// Creates the groups of a task unless they exist, and sets its limits.
    ///
    /// # Errors
    /// If the kernel rejects a limit.
    pub fn create(&self, task: &TaskId, limits: &Limits) -> io::Result<TaskCgroups> {
        let mut cgroups = TaskCgroups::default();
        // Per period of 100 ms, the kernel's default.
        let quota = limits.cpu_quota.map(|thousandths| thousandths.saturating_mul(100));
        match &self.kind {
            Kind::None => {}
            Kind::V1 { cpu, memory, pids } => {
                if let Some(root) = cpu {
                    let files = [("cpu.shares", Some(limits.cpu_shares)), ("cpu.cfs_quota_us", quota)];
                    cgroups.add(root, task, &files)?;
                }
                if let Some(root) = memory {
                    let files = [
                        ("memory.limit_in_bytes", limits.memory_bytes),
                        ("memory.memsw.limit_in_bytes", limits.memory_bytes),
                    ];
                    cgroups.add(root, task, &files)?;
                }
                if let Some(root) = pids {
                    cgroups.add(root, task, &[("pids.max", Some(limits.pids))])?;
                }
            }
            Kind::V2(parent) => {
                let mut files = vec![
                    ("cpu.weight", Some(shares_to_weight(limits.cpu_shares))),
                    ("cpu.max", quota),
                    ("memory.max", limits.memory_bytes),
                    ("memory.swap.max", limits.memory_bytes.map(|_| 0)),
                    ("pids.max", Some(limits.pids)),
                ];
                files.retain(|(file, _)| file.split_once('.').is_some_and(|(name, _)| parent.has(name)));
                cgroups.add(parent.dir(), task, &files)?;
            }
        }
        Ok(cgroups)
    }
}

impl TaskCgroups {
    fn add(&mut self, root: &Path, task: &TaskId, files: &[(&str, Option<u64>)]) -> io::Result<()> {
        let dir = root.join(task.as_str());
        create_dir(&dir)?;
        for (name, value) in files {
            if let Some(value) = value
                && let Err(error) = fs::write(dir.join(name), value.to_string())
                && !SWAP_FILES.contains(name)
            {
                return Err(error);
            }
        }
        self.dirs.push(dir);
        Ok(())
    }

    /// Where the groups are, which may differ from the stored paths: see [`v2::moved_group`].
    fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        self.dirs.iter().map(|dir| v2::moved_group(dir).unwrap_or_else(|| dir.clone()))
    }

    /// Opens the `cgroup.procs` files. A process joins the groups by writing `0` to them.
    pub(crate) fn open_procs_files(&self) -> io::Result<Vec<fs::File>> {
        let open = |dir: PathBuf| fs::OpenOptions::new().write(true).open(dir.join("cgroup.procs"));
        self.dirs().map(open).collect()
    }

    pub(crate) fn kill_all(&self) {
        for dir in self.dirs() {
            if fs::write(dir.join("cgroup.kill"), "1").is_ok() {
                continue;
            }
            for _ in 0..ROUNDS_MAX {
                let members = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
                if members.trim().is_empty() {
                    break;
                }
                members.lines().filter_map(|pid| pid.trim().parse().ok()).for_each(process_identity::kill);
            }
        }
    }

    /// Number of processes that the kernel killed for lack of memory.
    pub(crate) fn oom_kills(&self) -> u64 {
        let files = self.dirs().flat_map(|dir| [dir.join("memory.oom_control"), dir.join("memory.events")]);
        files.filter_map(|file| counter_in(&fs::read_to_string(file).ok()?, "oom_kill")).sum()
    }

    /// Always true in version 1, which does not count that.
    pub(crate) fn may_have_reached_memory_limit(&self) -> bool {
        let mut events = self.dirs().filter_map(|dir| fs::read_to_string(dir.join("memory.events")).ok());
        events.all(|text| counter_in(&text, "oom") != Some(0))
    }

    /// The groups must be empty.
    pub(crate) fn remove(&self) {
        for dir in self.dirs() {
            for _ in 0..REMOVE_ATTEMPTS_MAX {
                match fs::remove_dir(&dir) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        thread::sleep(REMOVE_RETRY_DELAY);
                    }
                    _ => break,
                }
            }
        }
    }
}

/// Removes the groups that contain those of tasks. The kernel refuses this while any task has one.
pub fn remove_empty_parents() {
    for mount in proc_files::cgroup_mounts().unwrap_or_default() {
        let _may_be_in_use = fs::remove_dir(Path::new(&mount.fs_file).join(TASKS_GROUP));
    }
}

/// The value in a line such as `oom_kill 3`.
pub(super) fn counter_in(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Converts 1024 shares to the default weight of 100, and keeps the ratios between tasks from 0.01 to 100 CPUs.
fn shares_to_weight(shares: u64) -> u64 {
    (shares.saturating_mul(100).saturating_add(512) / 1024).clamp(1, 10_000)
}

/// The parent group in the hierarchy of a version 1 controller, if it is writable.
fn writable_v1(mounts: &[MountEntry], controller: &str) -> Option<PathBuf> {
    let mount =
        mounts.iter().find(|it| it.fs_vfstype == "cgroup" && it.fs_mntops.contains_key(controller))?;
    let dir = Path::new(&mount.fs_file).join(TASKS_GROUP);
    create_dir(&dir).ok()?;
    fs::OpenOptions::new().write(true).open(dir.join("cgroup.procs")).ok().map(|_| dir)
}

pub(super) fn v2_mount(mounts: &[MountEntry]) -> Option<PathBuf> {
    mounts.iter().find(|mount| mount.fs_vfstype == "cgroup2").map(|mount| PathBuf::from(&mount.fs_file))
}

/// The group of a process in version 2, relative to the mount.
pub(super) fn v2_group(pid: i32) -> Option<String> {
    let group = proc_files::cgroups(pid).into_iter().find(|group| group.hierarchy == 0)?;
    group.pathname.strip_prefix('/').map(str::to_owned)
}

fn create_dir(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::{ResourceLimits, Resources, Scalar};

    fn limits() -> Limits {
        let half = Scalar::from_thousandths(500);
        let resources =
            Resources { cpus: half, mem: Scalar::from_thousandths(64_000), ..Resources::default() };
        Limits::of(&resources, ResourceLimits::default())
    }

    fn find(mounts: &str, own: Option<&str>) -> Cgroups {
        let mounts: Vec<MountEntry> = procfs::FromRead::from_read(mounts.as_bytes()).unwrap();
        Cgroups::find(&mounts, own)
    }

    fn read(path: PathBuf) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn creates_one_cgroup_per_controller_on_v1() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let mut mounts = String::new();
        for controller in ["cpu", "memory"] {
            fs::create_dir_all(at(controller).join(TASKS_GROUP)).unwrap();
            fs::write(at(controller).join(TASKS_GROUP).join("cgroup.procs"), "").unwrap();
            mounts += &format!("cgroup {} cgroup rw,relatime,{controller} 0 0\n", at(controller).display());
        }
        let cgroups = find(&mounts, None);
        assert!(cgroups.limits_memory());
        let task = TaskId::new("web.instance-1._app.1");
        let created = cgroups.create(&task, &limits()).unwrap();
        assert_eq!(created.dirs.len(), 2, "no pids controller is mounted");
        assert_eq!(read(at("cpu").join(TASKS_GROUP).join(task.as_str()).join("cpu.shares")), "512");
        let memory = at("memory").join(TASKS_GROUP).join(task.as_str());
        assert_eq!(read(memory.join("memory.limit_in_bytes")), (64u64 << 20).to_string());
        assert_eq!(cgroups.create(&task, &limits()).unwrap(), created, "finds existing groups");
    }

    #[test]
    fn limits_memory_and_swap_on_v2() {
        let root = tempfile::tempdir().unwrap();
        let mounts = format!("cgroup2 {} cgroup2 rw 0 0\n", root.path().display());
        let cgroups = find(&mounts, Some("system.slice/platformd.service"));
        let created = cgroups.create(&TaskId::new("t"), &limits()).unwrap();
        let dir = root.path().join("platformd/t");
        assert_eq!(read(dir.join("memory.max")), (64u64 << 20).to_string());
        assert_eq!(read(dir.join("memory.swap.max")), "0");
        assert_eq!(created.dirs, [dir]);
    }

    #[test]
    fn tells_memory_limit_from_lack_of_memory_on_host() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = TaskCgroups { dirs: vec![dir.path().to_owned()] };
        assert!(cgroups.may_have_reached_memory_limit(), "version 1");
        for (events, expected) in [("oom 0\noom_kill 1\n", false), ("oom 2\noom_kill 1\n", true)] {
            fs::write(dir.path().join("memory.events"), events).unwrap();
            assert_eq!((cgroups.oom_kills(), cgroups.may_have_reached_memory_limit()), (1, expected));
        }
    }

    #[test]
    fn applies_no_limits_without_mounted_cgroups() {
        assert_eq!(find("proc /proc proc rw 0 0\n", Some("")), Cgroups::none());
    }

    #[test]
    fn converts_cpu_shares_to_weights() {
        assert_eq!([2, 102, 1024, 2048, 262_144].map(shares_to_weight), [1, 10, 100, 200, 10_000]);
    }

    #[test]
    fn reads_oom_kills_from_cgroup_v1_and_v2() {
        assert_eq!(counter_in("oom_kill_disable 0\nunder_oom 0\noom_kill 2\n", "oom_kill"), Some(2));
        assert_eq!(counter_in("low 0\noom 5\noom_kill 3\noom_group_kill 0\n", "oom_kill"), Some(3));
    }
}
