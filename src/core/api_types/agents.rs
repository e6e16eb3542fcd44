//! `/v1/agents`

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::{AgentStatus, Level};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AgentList {
    pub index: u64,
    pub agents: Vec<Agent>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Agent {
    pub id: String,
    pub hostname: String,
    /// The host name of its machine; `None` for an agent of an earlier release.
    pub machine: Option<String>,
    pub http: String,
    pub status: String,
    pub unreachable_since: Option<String>,
    pub drain: Option<Drain>,
    pub tasks: usize,
    pub totals: Resources,
    pub used: Resources,
    /// By role, as is `used_reserved`.
    pub reserved: BTreeMap<String, Resources>,
    pub used_reserved: BTreeMap<String, Resources>,
    pub ports_in_use_by_others: String,
    pub attributes: BTreeMap<String, String>,
    pub has_docker: bool,
    /// Such as `amd64`; `None` for an agent of an earlier release.
    pub architecture: Option<String>,
    /// Also why instances cannot leave the agent.
    pub conditions: Vec<String>,
    pub version: String,
    pub level: Level,
    pub runs_processes: bool,
    pub first_registered_at: String,
    pub started_at: String,
    /// Only in the response to its removal: what that means for the apps with data there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Agent {
    /// The field is text, so that a client can print a status that a later release has added.
    pub fn has_status(&self, status: AgentStatus) -> bool {
        self.status == status.as_str()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Resources {
    pub cpus: f64,
    pub mem: f64,
    pub disk: f64,
    pub gpus: f64,
    /// Such as `[31000-32000]`.
    pub ports: String,
}

impl From<&crate::domain::Resources> for Resources {
    fn from(it: &crate::domain::Resources) -> Self {
        let [cpus, mem, disk, gpus] = [it.cpus, it.mem, it.disk, it.gpus].map(crate::domain::Scalar::to_f64);
        Self { cpus, mem, disk, gpus, ports: it.ports.to_string() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Drain {
    /// `draining` or `drained`.
    pub status: Option<String>,
    pub since: String,
    pub deadline: Option<String>,
    pub is_overdue: bool,
    pub instances_left: usize,
    /// Those instances by app.
    pub apps: BTreeMap<String, usize>,
    pub blocked: Vec<BlockedApp>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BlockedApp {
    pub app: String,
    pub instances: usize,
    pub reason: String,
}
