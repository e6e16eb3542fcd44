//! Decrypts secrets for the agent that runs a task with them.

use std::collections::BTreeMap;

use crate::keyring::Keyring;
use platformd_core::domain::{FileContent, LaunchSecret, TaskLaunch, TaskState};
use platformd_core::protocol::Assignment;
use platformd_core::state::ClusterState;

/// Maximum size of all values of one task, which keeps its message far below the maximum frame size.
const TASK_BYTES_MAX: usize = 4 << 20;

/// Adds the values of secrets. Omits the assignments of running tasks whose values are unavailable, so that nothing
/// changes for them. A task that has not started fails, and says why.
pub(super) fn add_values(keyring: &Keyring, state: &ClusterState, assignments: &mut Vec<Assignment>) {
    if state.secret_values.is_empty() {
        return;
    }
    assignments.retain_mut(|assignment| {
        let Assignment::Run(launch) = assignment else { return true };
        let Some((row, task)) = state.task(&launch.task) else { return true };
        let revisions = state.app_version_of(row).map(|version| &version.spec.secret_revisions);
        let Some(revisions) = revisions.filter(|revisions| !revisions.is_empty()) else { return true };
        let mut opener = Opener { keyring, state, revisions, bytes: 0, is_complete: true };
        opener.add_to(launch);
        opener.is_complete || task.status.state == TaskState::Staging
    });
}

/// Adds the secret with the registry's credentials, for a launch that only pulls.
pub(super) fn add_for_pull(
    keyring: &Keyring,
    state: &ClusterState,
    revisions: &BTreeMap<String, u64>,
    launch: &mut TaskLaunch,
) {
    Opener { keyring, state, revisions, bytes: 0, is_complete: true }.add_to(launch);
}

struct Opener<'a> {
    keyring: &'a Keyring,
    state: &'a ClusterState,
    revisions: &'a BTreeMap<String, u64>,
    /// Size of the values so far.
    bytes: usize,
    is_complete: bool,
}

impl Opener<'_> {
    /// Each container of a pod gets only the secrets that it uses.
    fn add_to(&mut self, launch: &mut TaskLaunch) {
        for name in launch.secret_names() {
            let Some(revision) = self.revisions.get(&name).copied() else { continue };
            let value = self.open(&name, revision);
            self.is_complete &= value.is_ok();
            launch
                .secret_values
                .insert(name, value.map_or_else(LaunchSecret::Unavailable, LaunchSecret::Value));
        }
        for container in &mut launch.containers {
            self.add_to(&mut container.launch);
        }
    }

    fn open(&mut self, name: &str, revision: u64) -> Result<FileContent, String> {
        let sealed = self.state.secret_value(name, revision).ok_or("its value is lost; set it again")?;
        let value = self.keyring.open_secret(self.state, name, sealed).map_err(|error| error.to_string())?;
        self.bytes += value.expose().len();
        if self.bytes > TASK_BYTES_MAX {
            return Err(format!("the secrets of a task may have {} MiB together", TASK_BYTES_MAX >> 20));
        }
        Ok(FileContent::new(value.expose()))
    }
}
