//! What routing tables say about the networks of projects.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::domain::{AppId, Membership, TaskId, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectChanges {
    /// Whether `apps` has all apps, or only those that changed.
    pub full: bool,
    pub apps: Vec<ProjectApp>,
    pub removed: Vec<AppId>,
    /// `None` if they are unchanged.
    pub peer_keys: Option<PeerKeys>,
}

impl ProjectChanges {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An app on the network of its project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectApp {
    pub app: AppId,
    /// In lower case.
    pub names: Vec<String>,
    /// All live ones.
    pub tasks: Vec<ProjectTask>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub scale: AppScale,
    #[serde(default, skip_serializing_if = "is_default")]
    pub membership: Membership,
}

/// How many instances an app wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppScale {
    Stopped,
    Single,
    /// Replicas, or a canary: only the proxy keeps their shares.
    #[default]
    Balanced,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskPhase {
    Starting,
    #[default]
    Running,
    /// Includes its drain.
    Stopping,
    Unreachable,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectTask {
    pub task: TaskId,
    /// Host name or IP address of the agent.
    pub host: String,
    pub ip_address: Option<String>,
    pub peer_port: Option<u16>,
    /// As in [`Endpoint`](super::Endpoint). `None` if the task gets no connections.
    pub weight: Option<u32>,
    /// Host ports that are closed to the containers of other projects.
    pub private_ports: Vec<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub phase: TaskPhase,
}

/// The keys with which proxies authenticate to each other.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerKeys {
    pub current: [u8; 32],
    /// With the time at which it expires.
    pub previous: Option<([u8; 32], Timestamp)>,
}

impl fmt::Debug for PeerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerKeys")
    }
}
