//! Decrypts secrets for the agent that runs a task with them.

use std::collections::BTreeMap;

use crate::keyring::Keyring;
use platformd_core::domain::{FileContent, LaunchSecret, TaskLaunch, TaskState, command_secret, secret_name};
use platformd_core::protocol::Assignment;
use platformd_core::state::ClusterState;

/// Maximum size of all values of one task, which keeps its message far below the maximum frame size.
const TASK_BYTES_MAX: usize = 4 << 20;
/// Has the secret that a command lacks.
const MISSING_VARIABLE: &str = "PLATFORMD_MISSING_SECRET";

/// Adds the values of secrets. Omits the assignments of running tasks whose values are unavailable, so that nothing
/// changes for them. A task that has not started fails, and says why.
pub(super) fn add_values(keyring: &Keyring, state: &ClusterState, assignments: &mut Vec<Assignment>) {
    assignments.retain_mut(|assignment| {
        let Assignment::Run(launch) = assignment else { return true };
        let Some((row, task)) = state.task(&launch.task) else { return true };
        let spec = state.app_version_of(row).map(|version| &version.spec);
        let Some(spec) = spec.filter(|spec| !spec.secrets.is_empty()) else { return true };
        let revisions = &spec.secret_revisions;
        let mut opener = Opener { keyring, state, revisions, bytes: 0, is_complete: true };
        opener.add_to(launch);
        opener.fill_commands(&spec.secrets, launch);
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

    /// `sources` are the secrets of the app.
    fn fill_commands(&mut self, sources: &BTreeMap<String, String>, launch: &mut TaskLaunch) {
        let mut used = BTreeMap::new();
        for text in launch.commands_mut() {
            *text = command_secret::fill(text, |name| {
                let name = secret_name(sources.get(name)?);
                let value = self.open_text(&name);
                used.insert(name, value.clone());
                value.ok()
            });
        }
        for (name, value) in used {
            let value = match value {
                // The agent masks it in the output.
                Ok(text) => LaunchSecret::Value(FileContent::new(text.as_bytes())),
                // Every agent refuses to start a task whose variable has no value.
                Err(why) => {
                    self.is_complete = false;
                    launch.secrets.insert(MISSING_VARIABLE.to_owned(), name.clone());
                    LaunchSecret::Unavailable(why)
                }
            };
            launch.secret_values.insert(name, value);
        }
        for container in &mut launch.containers {
            self.fill_commands(sources, &mut container.launch);
        }
    }

    fn open_text(&mut self, name: &str) -> Result<String, String> {
        let missing = || format!("the cluster does not have it; run 'platformd secret set {name}'");
        let value = self.open(name, *self.revisions.get(name).ok_or_else(missing)?)?;
        let text = std::str::from_utf8(value.as_bytes()).ok().filter(|text| !text.contains('\0'));
        Ok(text
            .ok_or("it is not UTF-8 or contains NUL, so it cannot be in a command; use it as a file")?
            .to_owned())
    }

    fn open(&mut self, name: &str, revision: u64) -> Result<FileContent, String> {
        let too_large = || format!("the secrets of a task may have {} MiB together", TASK_BYTES_MAX >> 20);
        if self.bytes > TASK_BYTES_MAX {
            return Err(too_large());
        }
        let sealed = self.state.secret_value(name, revision).ok_or("its value is lost; set it again")?;
        let value = self.keyring.open_secret(self.state, name, sealed).map_err(|error| error.to_string())?;
        self.bytes += value.expose().len();
        if self.bytes > TASK_BYTES_MAX {
            return Err(too_large());
        }
        Ok(FileContent::new(value.expose()))
    }
}
