//! Agents: the machines that run tasks.

use serde::{Deserialize, Serialize};

use super::attribute::Attributes;
use super::resources::Resources;
use super::role::Reserved;
use super::{AgentId, Architecture, Level, ProjectSupport, Timestamp};

/// What an agent reports when it registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInfo {
    pub id: AgentId,
    /// Clients connect to this name. Tasks get it in the `HOST` variable.
    pub hostname: String,
    /// Address of the agent's HTTP server.
    #[serde(default)]
    pub http: String,
    /// Address of the machine, if known. Tasks on the host's network use this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_address: Option<String>,
    /// All resources for tasks, whether used or free.
    pub totals: Resources,
    #[serde(default, skip_serializing_if = "Reserved::is_empty")]
    pub reserved: Reserved,
    #[serde(default)]
    pub attributes: Attributes,
    pub incarnation: Incarnation,
    /// Whether the agent can run containers.
    #[serde(default)]
    pub has_docker: bool,
    /// Whether a traffic proxy runs on the agent's host. An instance stops only after such proxies have stopped routing to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_proxy: bool,
    /// Version of platformd.
    #[serde(default)]
    pub version: String,
    #[serde(default, skip_serializing_if = "Level::is_initial")]
    pub level: Level,
    /// Whether the agent refuses tasks without an image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_processes: bool,
    #[serde(default, skip_serializing_if = "ProjectSupport::is_default")]
    pub projects: ProjectSupport,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub architecture: Option<Architecture>,
    /// Why the agent cannot close host ports to other machines, and what to do. Needs [`Level::V0_5`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firewall_problem: Option<String>,
}

impl AgentInfo {
    /// An older agent keeps its tasks. It gets no work, routes or requests, since it would ignore a part of them.
    pub fn is_supported(&self) -> bool {
        self.level >= Level::MIN
    }
}

/// One run of the agent process. Tasks survive a restart of the process, but not a reboot of the machine.
///
/// A lock on the data directory prevents concurrent runs in one directory. Two runs with the same agent id
/// can only be concurrent if one uses a copy of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// The kernel's id of the current boot.
    pub boot_id: String,
    /// When the process started. Orders incarnations within one boot.
    pub started: Timestamp,
    /// Number of starts, counted in the data directory. Breaks ties.
    #[serde(default)]
    pub run: u64,
    /// Device and inode of the lock file in the data directory, which differ in a copy of the directory.
    /// Empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty", alias = "place")]
    pub data_dir_id: String,
}

impl Incarnation {
    /// Whether both may run at the same time: in different boots or different data directories.
    pub fn may_run_concurrently_with(&self, other: &Self) -> bool {
        let is_known = !self.data_dir_id.is_empty() && !other.data_dir_id.is_empty();
        self.boot_id != other.boot_id || (is_known && self.data_dir_id != other.data_dir_id)
    }

    /// Whether `later`, in the same boot and directory, replaced this run. If the directory is known, `later` must
    /// have both a later start time and a higher run count, since the clock may have been set back or the count restored
    /// from a backup.
    pub fn is_superseded_by(&self, later: &Self) -> bool {
        if self.data_dir_id.is_empty() || later.data_dir_id.is_empty() {
            return (self.started, self.run) < (later.started, later.run);
        }
        self.started < later.started && self.run < later.run
    }
}

/// The state of an agent's connection to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentStatus {
    Ready,
    /// Connected, but sends no messages.
    Silent,
    Disconnected,
    /// Silent or disconnected for longer than the timeout.
    Unreachable,
}

impl AgentStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Silent => "silent",
            Self::Disconnected => "disconnected",
            Self::Unreachable => "unreachable",
        }
    }
}

impl std::fmt::Display for AgentStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incarnation(boot: &str, data_dir_id: &str, started: i64, run: u64) -> Incarnation {
        let started = Timestamp::from_millis(started);
        Incarnation { boot_id: boot.to_owned(), started, run, data_dir_id: data_dir_id.to_owned() }
    }

    #[test]
    fn detects_agent_on_other_boot_or_directory() {
        let known = incarnation("boot", "1:2", 5, 5);
        let may_run_concurrently_with =
            |boot, data_dir_id| known.may_run_concurrently_with(&incarnation(boot, data_dir_id, 9, 9));
        assert!(!may_run_concurrently_with("boot", "1:2"), "a restart");
        assert!(may_run_concurrently_with("boot", "1:3"), "a copy on the same machine");
        assert!(
            may_run_concurrently_with("boot 2", "1:2"),
            "another machine, or the same one after a reboot"
        );
        assert!(!may_run_concurrently_with("boot", ""), "an unknown directory is assumed to be the same");
    }

    #[test]
    fn detects_stale_incarnation_by_clock_and_run_count() {
        let known = incarnation("boot", "1:2", 5, 5);
        let is_superseded = |started, run| incarnation("boot", "1:2", started, run).is_superseded_by(&known);
        assert!(is_superseded(4, 4));
        assert!(!is_superseded(5, 5), "itself");
        assert!(!is_superseded(4, 6), "the clock was set back");
        assert!(!is_superseded(6, 2), "the directory was restored from a backup");
        assert!(
            incarnation("boot", "", 4, 6).is_superseded_by(&known),
            "without a directory id, the start time decides"
        );
    }
}
