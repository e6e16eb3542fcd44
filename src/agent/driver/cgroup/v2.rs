//! Where the groups of tasks are in cgroup version 2.
//!
//! A group that enables controllers for its subgroups cannot have processes. systemd starts a service in the group of
//! its unit, so a unit with tasks below it could not start again. The tasks are therefore outside the unit, unless
//! systemd starts the agent in a subgroup (`DelegateSubgroup=agent`, since systemd 254).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{TASKS_GROUP, create_dir, v2_mount};
use platformd_base::env::proc_files::cgroup_mounts;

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
    /// `own` is the group of this process, relative to `mount`.
    pub(super) fn find(mount: &Path, own: &str) -> Option<Self> {
        let own = mount.join(own);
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

fn is_service(group: &Path) -> bool {
    group.extension().is_some_and(|extension| extension == "service")
}

/// Where the group `dir` of a task is, if it was moved out of the agent's unit. Release 0.1.0 has created groups there, and
/// its tasks may still run.
pub(super) fn moved_group(dir: &Path) -> Option<PathBuf> {
    if !dir.ancestors().nth(2).is_some_and(is_service) || dir.exists() {
        return None;
    }
    Some(v2_mount(&cgroup_mounts().ok()?)?.join(TASKS_GROUP).join(dir.file_name()?))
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
        let parent = Parent::find(mount.path(), own)?;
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
