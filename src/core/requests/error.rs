//! Why a request cannot be planned.

use crate::domain::{AppId, Denial, Hazard, Level, Violation};
use crate::state::Refusal;

/// Nothing was recorded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("definition is invalid: {0:?}")]
    Violations(Vec<Violation>),
    #[error(transparent)]
    Forbidden(#[from] Denial),
    /// A complete sentence that says what does not exist.
    #[error("{0}")]
    NotFound(String),
    #[error("app '{0}' exists")]
    AppExists(AppId),
    /// A complete sentence that says why the request conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// Complete sentences that name the host and, if the caller may see it, the app that has it.
    #[error("{0}")]
    HostInUse(String),
    /// A complete sentence that says which argument is wrong.
    #[error("{0}")]
    Invalid(String),
    /// Those that the request does not accept.
    #[error("the request has hazards: {0:?}")]
    Hazards(Vec<Hazard>),
    /// The app is not at the version that [`crate::planner::Edit::Update`] is based on.
    #[error("app '{0}' was changed by another request")]
    VersionConflict(AppId),
    /// Complete sentences that say which version the app has instead of the one that the client has read.
    #[error("{0}")]
    Outdated(String),
    /// Not all masters have this level yet.
    #[error("the request needs level {0}")]
    NeedsLevel(Level),
    #[error("{0} deployments are running in the group {1}")]
    TooManyDeployments(usize, String),
    #[error("all service ports from {from} to {to} are in use")]
    PortsExhausted { from: u16, to: u16 },
    /// `apply` refuses the planned commands, for example because another deployment locks an app.
    #[error(transparent)]
    Refused(#[from] Refusal),
}
