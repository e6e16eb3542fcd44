//! `GET /v1/status`: the cluster in numbers, and everything that needs attention.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::brake::BrakeStatus;
use super::usage::CpusAndMemory;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterStatus {
    pub index: u64,
    /// By status.
    pub agents: BTreeMap<String, usize>,
    /// Without unreachable agents, as are `totals` and `used`.
    pub agent_versions: BTreeMap<String, usize>,
    pub apps: usize,
    pub apps_not_ready: usize,
    pub instances: ReadyInstances,
    pub deployments: usize,
    pub brake: Option<BrakeStatus>,
    pub totals: CpusAndMemory,
    pub used: CpusAndMemory,
    pub problems: Vec<Problem>,
    /// Agents, and failing, unhealthy or pending apps, that are beyond the limits of `problems`.
    pub problems_left_out: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReadyInstances {
    pub desired: usize,
    pub ready: usize,
}

/// Something that needs attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Problem {
    pub code: ProblemCode,
    /// `None` if it is of a kind that this release does not know.
    #[serde(flatten)]
    pub subject: Option<Subject>,
    /// Follows the subject and a colon.
    pub message: String,
    /// For an app: `message` without the numbers of instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<String>,
}

impl Problem {
    pub fn new(code: ProblemCode, subject: Subject, message: String) -> Self {
        Self { code, subject: Some(subject), message, ..Self::default() }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subject.iter().try_for_each(|subject| write!(f, "{subject}: "))?;
        f.write_str(&self.message)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Subject {
    App(String),
    Datacenter(String),
    /// Its host name.
    Agent(String),
    /// The address of its API.
    Master(String),
    Job(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App(id) => f.write_str(id),
            Self::Datacenter(name) => write!(f, "datacenter {name}"),
            Self::Agent(name) => write!(f, "agent {name}"),
            Self::Master(address) => write!(f, "master {address}"),
            Self::Job(id) => write!(f, "job {id}"),
        }
    }
}

/// Those of apps come first, the most urgent at the top.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCode {
    AppFailing,
    /// An instance fails a health check.
    AppUnhealthy,
    /// An instance has waited for an agent for longer than a placement takes.
    AppPending,
    UpgradePaused,
    /// Instances are missing, and some are on unreachable agents.
    AppUnreachable,
    /// Instances are missing for another reason.
    AppStarting,
    /// A task has failed recently, and was replaced.
    AppRecovering,
    /// Many requests to the app fail.
    AppErrors,
    /// Clearly more requests fail than before the app's latest upgrade.
    UpgradeErrors,
    ServicePortClosed,
    HostNotServed,
    /// The certificate of a host name expires soon, or has expired.
    CertificateExpiring,
    /// The first order by ACME for a host name has failed.
    CertificateOrderFailed,
    AgentUnavailable,
    /// An available agent has a condition, or volumes that nobody uses.
    AgentCondition,
    /// An agent has joined, but never registered.
    AgentUnregistered,
    /// The link to another datacenter is down, or was disconnected.
    DatacenterUnreachable,
    ClockSkew,
    /// A run of a job is on an unreachable agent.
    RunUnreachable,
    BackupFailing,
    SecretsUnreadable,
    /// Sent by another release.
    #[default]
    #[serde(other)]
    Unknown,
}
