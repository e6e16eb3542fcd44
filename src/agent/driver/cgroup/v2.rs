//! Where the groups of tasks are in cgroup version 2.
//!
//! A group that enables controllers for its subgroups cannot have processes. systemd starts a service in the group of
//! its unit, so a unit with tasks below it could not start again. The tasks are therefore outside the unit, unless
//! systemd starts the agent in a subgroup (`DelegateSubgroup=agent`, since systemd 254).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{ROUNDS_MAX, TASKS_GROUP, create_dir, v2_mount};

pub(super) const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// The groups of the agent and of the tasks within a group that is delegated to the agent.
const DELEGATED_AGENT_GROUP: &str = "agent";
const DELEGATED_TASKS_GROUP: &str = "tasks";
const SUBTREE_CONTROL: &str = "cgroup.subtree_control";

/// The parent of the groups of all tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Parent {
    dir: PathBuf,
    /// The controllers that the groups of tasks have.
    controllers: Vec<&'static str>,
}

impl Parent {
    /// `own` is the content of `/proc/self/cgroup`.
    pub(super) fn find(mount: &Path, own: &str) -> Option<Self> {
        let own = own_group(mount, own)?;
        if own.ends_with(DELEGATED_AGENT_GROUP) {
            return Self::create(own.parent()?, DELEGATED_TASKS_GROUP);
        }
        Self::create(mount, TASKS_GROUP).or_else(|| Self::create_in_own_group(&own))
    }

    /// For an agent that is alone in a scope or a container. Nothing starts another process in such a group.
    fn create_in_own_group(own: &Path) -> Option<Self> {
        if is_service(own) {
            return None;
        }
        let agent = own.join(DELEGATED_AGENT_GROUP);
        create_dir(&agent).ok()?;
        fs::write(agent.join("cgroup.procs"), std::process::id().to_string()).ok()?;
        Self::create(own, DELEGATED_TASKS_GROUP)
    }

    /// Returns `None` if no controller can be enabled.
    fn create(above: &Path, name: &str) -> Option<Self> {
        let dir = above.join(name);
        create_dir(&dir).ok()?;
        let enable =
            |dir: &Path, name: &str| fs::write(dir.join(SUBTREE_CONTROL), format!("+{name}")).is_ok();
        // In a group with processes, the kernel refuses `memory`, but accepts the others and turns the group into one
        // for threads, whose subgroups cannot get processes.
        let is_busy = |error: io::Error| error.kind() == io::ErrorKind::ResourceBusy;
        let is_occupied = fs::write(above.join(SUBTREE_CONTROL), "+memory").is_err_and(is_busy);
        let controllers =
            CONTROLLERS.into_iter().filter(|name| !is_occupied && enable(above, name) && enable(&dir, name));
        let controllers: Vec<_> = controllers.collect();
        if controllers.is_empty() {
            let _may_be_in_use = fs::remove_dir(&dir);
            return None;
        }
        Some(Self { dir, controllers })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn has(&self, controller: &str) -> bool {
        self.controllers.contains(&controller)
    }
}

fn own_group(mount: &Path, own: &str) -> Option<PathBuf> {
    own.lines().find_map(|line| line.strip_prefix("0::/")).map(|path| mount.join(path))
}

fn is_service(group: &Path) -> bool {
    group.extension().is_some_and(|extension| extension == "service")
}

fn mount() -> Option<PathBuf> {
    v2_mount(&fs::read_to_string("/proc/self/mounts").ok()?)
}

/// `platformd move-cgroups`: moves the tasks that release 0.1.0 has put below the systemd unit of this process out of it,
/// with their limits, so that the unit can start again. Does nothing if there are none.
///
/// The kernel does not move charges: memory that a task already uses does not count against its limit afterwards.
///
/// # Errors
/// If a group cannot be created, filled or removed. A further call continues the work.
pub fn move_out_of_unit() -> io::Result<()> {
    let Some(mount) = mount() else { return Ok(()) };
    let Some(own) = own_group(&mount, &fs::read_to_string("/proc/self/cgroup")?) else { return Ok(()) };
    let Some(unit) = own.ancestors().find(|group| is_service(group)) else { return Ok(()) };
    // systemd removes the parent group if it has no tasks, but may leave the controllers enabled.
    if unit.join(TASKS_GROUP).exists() {
        move_groups(&unit.join(TASKS_GROUP), &mount)?;
    }
    let has_controllers = !fs::read_to_string(unit.join(SUBTREE_CONTROL))?.trim().is_empty();
    if has_controllers && !unit.join(DELEGATED_TASKS_GROUP).exists() {
        fs::write(unit.join(SUBTREE_CONTROL), "-cpu -memory -pids")?;
    }
    Ok(())
}

fn move_groups(old_parent: &Path, mount: &Path) -> io::Result<()> {
    let parent = Parent::create(mount, TASKS_GROUP)
        .ok_or_else(|| io::Error::other(format!("{} is not writable", mount.display())))?;
    for entry in fs::read_dir(old_parent)? {
        let entry = entry?;
        let (from, to) = (entry.path(), parent.dir.join(entry.file_name()));
        // A task may end meanwhile, and its shim then removes the group.
        if from.is_dir()
            && let Err(error) = move_group(&from, &to)
            && from.exists()
        {
            return Err(io::Error::new(error.kind(), format!("{}: {error}", from.display())));
        }
    }
    fs::remove_dir(old_parent)
}

fn move_group(from: &Path, to: &Path) -> io::Result<()> {
    create_dir(to)?;
    for file in ["cpu.max", "memory.max", "pids.max"] {
        fs::write(to.join(file), fs::read(from.join(file))?)?;
    }
    // That release mapped shares of 2 to 262144 linearly to weights of 1 to 10000. This takes the middle of a step.
    let weight: u64 =
        fs::read_to_string(from.join("cpu.weight"))?.trim().parse().map_err(io::Error::other)?;
    let shares = 2 + (2 * weight).saturating_sub(1) * 131_071 / 9999;
    fs::write(to.join("cpu.weight"), super::shares_to_weight(shares).to_string())?;
    for _ in 0..ROUNDS_MAX {
        let members = fs::read_to_string(from.join("cgroup.procs"))?;
        if members.is_empty() {
            break;
        }
        for pid in members.lines() {
            let _may_have_ended = fs::write(to.join("cgroup.procs"), pid);
        }
    }
    fs::remove_dir(from)
}

/// Where [`move_out_of_unit`] has put the group `dir` of a task, if it has moved it.
pub(super) fn moved_group(dir: &Path) -> Option<PathBuf> {
    let was_moved = dir.ancestors().nth(2).is_some_and(is_service) && !dir.exists();
    was_moved.then(|| Some(mount()?.join(TASKS_GROUP).join(dir.file_name()?)))?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parent of tasks and whether the agent has moved, for an agent in the group `own`.
    fn find(own: &str, is_top_writable: bool) -> Option<(String, bool)> {
        let mount = tempfile::tempdir().unwrap();
        fs::create_dir_all(mount.path().join(own)).unwrap();
        if !is_top_writable {
            fs::create_dir(mount.path().join(SUBTREE_CONTROL)).unwrap();
        }
        let parent = Parent::find(mount.path(), &format!("0::/{own}\n"))?;
        let has_moved = mount.path().join(own).join("agent/cgroup.procs").exists();
        Some((parent.dir.strip_prefix(mount.path()).unwrap().display().to_string(), has_moved))
    }

    #[test]
    fn keeps_tasks_out_of_group_in_which_systemd_starts_agent() {
        let found = |dir: &str, has_moved| Some((dir.to_owned(), has_moved));
        assert_eq!(find("a.service", true), found("platformd", false));
        assert_eq!(find("session-1.scope", true), found("platformd", false));
        assert_eq!(find("a.service/agent", true), found("a.service/tasks", false));
        assert_eq!(find("run-1.scope", false), found("run-1.scope/tasks", true));
        assert_eq!(find("a.service", false), None);
    }
}
