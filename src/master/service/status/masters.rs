//! What needs attention about a master.

use platformd_base::store::{Master, MasterHealth};
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};

/// A member, as the latest queries have found it.
pub struct KnownMaster {
    pub master: Master,
    pub is_reachable: bool,
    pub health: MasterHealth,
    /// `None` for a master of an earlier release.
    pub report: Option<std::sync::Arc<platformd_core::domain::MasterReport>>,
}

impl KnownMaster {
    pub(super) fn problem(&self) -> Option<Problem> {
        let address = self.master.http.clone();
        let (code, message) = match self.health {
            _ if !self.is_reachable => return Some(Problem::unreachable_master(address)),
            MasterHealth { is_disk_full: true, .. } => (
                ProblemCode::MasterDiskFull,
                "its disk is full, and it will stop when its reserved space is used up; stop or delete what fills the disk",
            ),
            MasterHealth { is_lagging: true, .. } => (
                ProblemCode::MasterLagging,
                "stays behind the leader's log, so it cannot stand in for another master; check its disk and its log",
            ),
            _ => return None,
        };
        Some(Problem::new(code, Subject::Master(address), message.to_owned()))
    }
}
