//! The settings of the cluster that an agent needs. It keeps them only in memory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::{FileContent, RegistryLogin};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedSettings {
    /// The URL, which may have a password.
    pub log_sink: Option<FileContent>,
    /// By registry. Only for those of the images that were assigned to the agent.
    pub logins: BTreeMap<String, RegistryLogin>,
}
