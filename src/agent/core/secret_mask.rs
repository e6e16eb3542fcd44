//! Hides the secrets of a task in the output that the agent quotes. Quotes reach events, chats and backups, which have more
//! readers and a longer life than the task's log.

use std::cmp::Reverse;

use super::AgentCore;
use platformd_core::domain::{FileContent, LaunchSecret, TaskId, TaskLaunch};

/// Shorter values, such as `true` or `3600`, occur in ordinary output.
const SECRET_BYTES_MIN: usize = 6;

const MASK: &str = "***";

/// Knows the secrets of the cluster, and not those in files of the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SecretMask(Vec<FileContent>);

impl SecretMask {
    pub(crate) fn of(launch: &TaskLaunch) -> Self {
        let mut values = Vec::new();
        for secret in launch.secret_values.values() {
            if let LaunchSecret::Value(value) = secret {
                values.push(value.clone());
            }
        }
        values.extend(launch.containers.iter().flat_map(|container| Self::of(&container.launch).0));
        Self(values)
    }

    pub(crate) fn apply(&self, text: &mut String) {
        let values =
            self.0.iter().filter_map(|value| std::str::from_utf8(value.as_bytes()).ok()).map(str::trim);
        let mut hidden: Vec<&str> =
            values.flat_map(|value| password_of_url(value).into_iter().chain([value])).collect();
        // A value may contain a shorter one.
        hidden.sort_by_key(|value| Reverse(value.len()));
        for value in hidden.into_iter().filter(|value| value.len() >= SECRET_BYTES_MIN) {
            *text = text.replace(value, MASK);
        }
    }
}

impl AgentCore {
    pub(super) fn hide_secrets<'a>(&self, task: &TaskId, texts: impl Iterator<Item = &'a mut String>) {
        for text in texts {
            if let Some(task) = self.tasks.get(task) {
                SecretMask::of(&task.record.launch).apply(text);
            }
        }
    }
}

/// Clients often print the parts of a URL, or the URL in another form.
fn password_of_url(value: &str) -> Option<&str> {
    let (user, _host) = value.split_once("://")?.1.rsplit_once('@')?;
    Some(user.split_once(':')?.1)
}
