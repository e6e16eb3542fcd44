//! Cgroups of plain processes: limits for CPU, memory and number of processes.
//!
//! Supports version 1, with one hierarchy per controller, and version 2. Without write access, tasks run without limits.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limits::Limits;
use crate::agent::process_identity;
use crate::domain::TaskId;

/// Parent group of all tasks.
const TASKS_GROUP: &str = "platformd";
/// Group of the agent itself. In version 2, a group with subgroups must not contain processes.
const AGENT_GROUP: &str = "agent";
/// The kernel releases a group shortly after its last process was killed. Retries for half a second in total.
const REMOVE_ATTEMPTS_MAX: usize = 100;
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(5);
/// In version 1, processes may fork while the members of their group are killed one by one.
const KILL_ROUNDS_MAX: usize = 16;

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
    V2 {
        base: PathBuf,
    },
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
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let found = Self::find(&mounts, &own);
        let missing = match &found.kind {
            Kind::V2 { .. } => Vec::new(),
            Kind::None => vec!["cpu", "memory", "pids"],
            Kind::V1 { cpu, memory, pids } => [("cpu", cpu), ("memory", memory), ("pids", pids)]
                .into_iter()
                .filter_map(|(name, dir)| dir.is_none().then_some(name))
                .collect(),
        };
        if !missing.is_empty() {
            tracing::warn!(
                limits = missing.join(","),
                "plain processes run without some limits: no writable cgroup; run the agent as root or with Delegate=yes"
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
            Kind::V2 { .. } => true,
            Kind::None => false,
        }
    }

    /// `mounts` and `own` are the contents of `/proc/self/mounts` and `/proc/self/cgroup`.
    fn find(mounts: &str, own: &str) -> Self {
        let v1 = |controller| writable_v1(mounts, controller);
        let (cpu, memory, pids) = (v1("cpu"), v1("memory"), v1("pids"));
        if cpu.is_some() || memory.is_some() || pids.is_some() {
            return Self { kind: Kind::V1 { cpu, memory, pids } };
        }
        match v2_mount(mounts).and_then(|mount| delegated_v2(&mount, own)) {
            Some(base) => Self { kind: Kind::V2 { base } },
            None => Self::none(),
        }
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
                    cgroups.add(root, task, &[("memory.limit_in_bytes", limits.memory_bytes)])?;
                }
                if let Some(root) = pids {
                    cgroups.add(root, task, &[("pids.max", Some(limits.pids))])?;
                }
            }
            Kind::V2 { base } => {
                let files = [
                    ("cpu.weight", Some(shares_to_weight(limits.cpu_shares))),
                    ("cpu.max", quota),
                    ("memory.max", limits.memory_bytes),
                    ("pids.max", Some(limits.pids)),
                ];
                cgroups.add(base, task, &files)?;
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
            if let Some(value) = value {
                fs::write(dir.join(name), value.to_string())?;
            }
        }
        self.dirs.push(dir);
        Ok(())
    }

    /// Opens the `cgroup.procs` files. A process joins the groups by writing `0` to them.
    pub(crate) fn open_procs_files(&self) -> io::Result<Vec<fs::File>> {
        let open = |dir: &PathBuf| fs::OpenOptions::new().write(true).open(dir.join("cgroup.procs"));
        self.dirs.iter().map(open).collect()
    }

    /// Moves a process into the groups.
    pub(crate) fn add_process(&self, pid: u32) {
        for dir in &self.dirs {
            if let Err(error) = fs::write(dir.join("cgroup.procs"), pid.to_string()) {
                tracing::debug!(%error, dir = %dir.display(), pid, "failed to move process into cgroup");
            }
        }
    }

    pub(crate) fn kill_all(&self) {
        for dir in &self.dirs {
            if fs::write(dir.join("cgroup.kill"), "1").is_ok() {
                continue;
            }
            for _ in 0..KILL_ROUNDS_MAX {
                let members = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
                if members.trim().is_empty() {
                    break;
                }
                members.lines().filter_map(|pid| pid.trim().parse().ok()).for_each(process_identity::kill);
            }
        }
    }

    /// Number of processes that the kernel killed because of the memory limit.
    pub(crate) fn oom_kills(&self) -> u64 {
        let files =
            self.dirs.iter().flat_map(|dir| [dir.join("memory.oom_control"), dir.join("memory.events")]);
        files.filter_map(|file| oom_kills_in(&fs::read_to_string(file).ok()?)).sum()
    }

    /// The groups must be empty.
    pub(crate) fn remove(&self) {
        for dir in &self.dirs {
            for _ in 0..REMOVE_ATTEMPTS_MAX {
                match fs::remove_dir(dir) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        thread::sleep(REMOVE_RETRY_DELAY);
                    }
                    _ => break,
                }
            }
        }
    }
}

/// Both versions write a line like `oom_kill 3`.
fn oom_kills_in(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

/// Converts shares (2 to 262144) to a weight (1 to 10000) as OCI runtimes do.
fn shares_to_weight(shares: u64) -> u64 {
    (1 + (shares.saturating_sub(2).saturating_mul(9999)) / 262_142).clamp(1, 10_000)
}

/// The parent group in the hierarchy of a version 1 controller, if it is writable.
fn writable_v1(mounts: &str, controller: &str) -> Option<PathBuf> {
    let mount = mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, point, "cgroup", options, ..] = fields.as_slice() else { return None };
        options.split(',').any(|option| option == controller).then(|| PathBuf::from(point))
    })?;
    let dir = mount.join(TASKS_GROUP);
    create_dir(&dir).ok()?;
    fs::OpenOptions::new().write(true).open(dir.join("cgroup.procs")).ok().map(|_| dir)
}

pub(super) fn v2_mount(mounts: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, point, "cgroup2", ..] = fields.as_slice() else { return None };
        Some(PathBuf::from(point))
    })
}

/// Creates a parent group for tasks below the agent's group, and enables the controllers for it.
///
/// Moves the agent into a subgroup first, unless it is already there after a restart.
fn delegated_v2(mount: &Path, own: &str) -> Option<PathBuf> {
    let path = own.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let path = path.trim_end_matches('/');
    let group = match path.strip_suffix(AGENT_GROUP) {
        Some(above) if above.is_empty() || above.ends_with('/') => mount.join(above),
        _ => mount.join(path),
    };
    if !path.is_empty() {
        let leaf = group.join(AGENT_GROUP);
        create_dir(&leaf).ok()?;
        fs::write(leaf.join("cgroup.procs"), std::process::id().to_string()).ok()?;
    }
    let base = group.join(TASKS_GROUP);
    create_dir(&base).ok()?;
    for dir in [&group, &base] {
        fs::write(dir.join("cgroup.subtree_control"), "+cpu +memory +pids").ok()?;
    }
    Some(base)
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
    use crate::domain::{ResourceLimits, Resources, Scalar};

    fn limits() -> Limits {
        let half = Scalar::from_thousandths(500);
        let resources =
            Resources { cpus: half, mem: Scalar::from_thousandths(64_000), ..Resources::default() };
        Limits::of(&resources, ResourceLimits::default())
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
        let cgroups = Cgroups::find(&mounts, "");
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
    fn delegates_controllers_to_own_cgroup_on_v2() {
        let root = tempfile::tempdir().unwrap();
        let mounts = format!("cgroup2 {} cgroup2 rw 0 0\n", root.path().display());
        let unit = root.path().join("system.slice/platformd.service");
        fs::create_dir_all(&unit).unwrap();
        let cgroups = Cgroups::find(&mounts, "0::/system.slice/platformd.service\n");
        let created = cgroups.create(&TaskId::new("t"), &limits()).unwrap();
        assert_eq!(created.dirs, [unit.join("platformd/t")]);
        assert_eq!(read(unit.join("platformd/t/memory.max")), (64u64 << 20).to_string());
        assert_eq!(read(unit.join("agent/cgroup.procs")), std::process::id().to_string());
        let again = Cgroups::find(&mounts, "0::/system.slice/platformd.service/agent\n");
        assert_eq!(again, cgroups, "finds the same group after a restart");
    }

    #[test]
    fn applies_no_limits_without_mounted_cgroups() {
        assert_eq!(Cgroups::find("proc /proc proc rw 0 0\n", "0::/\n"), Cgroups::none());
    }

    #[test]
    fn converts_cpu_shares_to_weights() {
        assert_eq!([2, 1024, 262_144].map(shares_to_weight), [1, 39, 10_000]);
    }

    #[test]
    fn reads_oom_kills_from_cgroup_v1_and_v2() {
        assert_eq!(oom_kills_in("oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"), Some(2));
        assert_eq!(oom_kills_in("low 0\noom 5\noom_kill 3\noom_group_kill 0\n"), Some(3));
    }
}
