//! Errors of client requests.

use crate::keyring::KeyringError;
use platformd_base::store::{ProposeError, ReadError};
use platformd_core::domain::{AppId, Denial, DeploymentId, Hazard, Level, Violation};
use platformd_core::requests::RequestError;
use platformd_core::state::Refusal;

/// Why a request was not carried out. The API maps it to a status code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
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
    /// The apps have running deployments and `force` is not set.
    #[error("locked by deployments {0:?}")]
    Locked(Vec<DeploymentId>),
    /// The app is not at the version that [`super::Edit::Update`] is based on. Nothing was recorded.
    #[error("app '{0}' was changed by another request")]
    VersionConflict(AppId),
    #[error("cannot promote deployment {0}: {1}")]
    CannotPromote(DeploymentId, &'static str),
    #[error(transparent)]
    Join(platformd_core::state::joins::JoinRefusal),
    #[error("{0} deployments are running in the group {1}")]
    TooManyDeployments(usize, String),
    /// See [`RequestError::Outdated`].
    #[error("{0}")]
    Outdated(String),
    /// Not all masters have this level yet. Nothing was recorded.
    #[error("the request needs level {0}")]
    NeedsLevel(Level),
    #[error("idempotency key was used for another request")]
    IdempotencyKeyReused,
    #[error("all service ports from {from} to {to} are in use")]
    PortsExhausted { from: u16, to: u16 },
    /// Another master is the leader, or there is none. Nothing was recorded.
    #[error("this master is not the leader")]
    NotLeader,
    /// Nothing was recorded; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The change may or may not be recorded. A retry with the same idempotency key is safe.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
}

impl From<RequestError> for ServiceError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Violations(violations) => Self::Violations(violations),
            RequestError::Forbidden(denial) => Self::Forbidden(denial),
            RequestError::NotFound(text) => Self::NotFound(text),
            RequestError::AppExists(app) => Self::AppExists(app),
            RequestError::Conflict(text) => Self::Conflict(text),
            RequestError::HostInUse(text) => Self::HostInUse(text),
            RequestError::Invalid(text) => Self::Invalid(text),
            RequestError::Hazards(hazards) => Self::Hazards(hazards),
            RequestError::VersionConflict(app) => Self::VersionConflict(app),
            RequestError::Outdated(text) => Self::Outdated(text),
            RequestError::NeedsLevel(level) => Self::NeedsLevel(level),
            RequestError::TooManyDeployments(count, group) => Self::TooManyDeployments(count, group),
            RequestError::PortsExhausted { from, to } => Self::PortsExhausted { from, to },
            RequestError::Refused(refusal) => refusal.into(),
        }
    }
}

impl From<ProposeError> for ServiceError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader | ProposeError::TermEnded => Self::NotLeader,
            ProposeError::Busy | ProposeError::DiskFull => Self::Unavailable(error.to_string()),
            ProposeError::OutcomeUnknown(why) => Self::OutcomeUnknown(why),
        }
    }
}

impl From<KeyringError> for ServiceError {
    fn from(error: KeyringError) -> Self {
        match error {
            KeyringError::NotReady | KeyringError::NoRandomness => Self::Unavailable(error.to_string()),
            KeyringError::Locked | KeyringError::Damaged => Self::Conflict(error.to_string()),
        }
    }
}

impl From<ReadError> for ServiceError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader => Self::NotLeader,
            ReadError::NoQuorum => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<Refusal> for ServiceError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Locked(ids) => Self::Locked(ids),
            Refusal::IdempotencyKeyReused => Self::IdempotencyKeyReused,
            Refusal::UnknownDeployment(id) => Self::NotFound(format!("DeploymentPlan {id} does not exist")),
            Refusal::Join(refusal) => Self::Join(refusal),
            Refusal::UnknownApp(app) => Self::NotFound(format!("App '{app}' does not exist")),
            Refusal::UnknownTask(task) => Self::NotFound(format!("Task '{task}' does not exist")),
            other => Self::Unavailable(format!("the state changed while the request was planned: {other}")),
        }
    }
}
