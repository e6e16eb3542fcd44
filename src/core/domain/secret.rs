//! Secrets of the cluster: their names, their limits, and how definitions and launches refer to them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{FileContent, RunSpec, TaskLaunch, VolumeSource};

/// Largest value.
pub const SECRET_BYTES_MAX: usize = 64 * 1024;

const NAME_BYTES_MAX: usize = 255;

/// The name of the secret that a `source` refers to. In Marathon, the first slash is optional.
pub fn secret_name(source: &str) -> String {
    format!("/{}", source.strip_prefix('/').unwrap_or(source))
}

/// The name under which the cluster stores a secret.
///
/// # Errors
/// A sentence that does not repeat `text`, which may be a value that was passed by mistake.
pub fn parse_secret_name(text: &str) -> Result<String, &'static str> {
    let name = secret_name(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_plain = |part: &str| !["", ".", ".."].contains(&part) && part.bytes().all(is_allowed);
    if name.len() <= NAME_BYTES_MAX && name.split('/').skip(1).all(is_plain) {
        return Ok(name);
    }
    Err(
        "invalid name of a secret; expected a path such as /shop/db-password, of at most 255 letters, digits, \
         '.', '_', '-' and '/'",
    )
}

/// What an agent gets for a secret of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaunchSecret {
    Value(FileContent),
    /// Why the leader cannot send the value. The task fails with this message.
    Unavailable(String),
}

impl RunSpec {
    /// The names of all secrets, whether the cluster has them or not.
    pub fn secret_names(&self) -> BTreeSet<String> {
        self.secrets.values().map(|source| secret_name(source)).collect()
    }

    pub fn has_secret(&self, name: &str) -> bool {
        let relative = name.strip_prefix('/');
        self.secrets.values().any(|source| source == name || Some(source.as_str()) == relative)
    }
}

impl TaskLaunch {
    /// The names of the secrets in variables, files and registry credentials, without those of a pod's containers.
    pub fn secret_names(&self) -> BTreeSet<String> {
        let files = self.agent_volumes.iter().filter_map(|volume| match &volume.source {
            VolumeSource::Secret(source) | VolumeSource::Archive(source) => Some(source),
            VolumeSource::Persistent
            | VolumeSource::Pod(_)
            | VolumeSource::Image(_)
            | VolumeSource::File(_)
            | VolumeSource::Project { .. } => None,
        });
        let credentials = self.container.as_ref().and_then(|container| container.pull_secret.as_ref());
        self.secrets.values().chain(files).chain(credentials).map(|source| secret_name(source)).collect()
    }

    /// The cluster's value for a `source`. `None` if the agent's file applies.
    ///
    /// # Errors
    /// If the leader could not send the value.
    pub fn secret_value(&self, source: &str) -> Result<Option<&[u8]>, String> {
        let name = secret_name(source);
        match self.secret_values.get(&name) {
            None => Ok(None),
            Some(LaunchSecret::Value(value)) => Ok(Some(value.as_bytes())),
            Some(LaunchSecret::Unavailable(why)) => Err(format!("cannot get secret {name}: {why}")),
        }
    }
}
