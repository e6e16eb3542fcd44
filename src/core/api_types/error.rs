//! Responses with a status of 400 or more.

use serde::{Deserialize, Serialize};

use super::definitions::Warning;
use crate::domain::{AppId, Hazard};

/// The header that has the [`ErrorCode`]. Marathon's and Metronome's bodies have no place for it.
pub const ERROR_CODE_HEADER: &str = "x-platformd-error";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    CredentialsMissing,
    /// Also for a token that was revoked.
    CredentialsWrong,
    TokenExpired,
    /// Another master may be able to verify it.
    TokenUnverifiable,
    RoleTooLow,
    OutsideScope,
    DefinitionNotAllowed,
    UnknownRoute,
    /// `dc` names no linked datacenter.
    UnknownDatacenter,
    /// The link is down, and nothing was changed.
    DatacenterUnreachable,
    AppNotFound,
    JobNotFound,
    AppExists,
    /// Another app has the host and path.
    HostInUse,
    /// A running deployment changes the same apps.
    Locked,
    /// The request would do something that it has not accepted.
    Hazard,
    TooManyDeployments,
    /// A master or an agent is too old for the request.
    NeedsUpgrade,
    /// The change may or may not happen.
    OutcomeUnknown,
    // The rest say no more than the status.
    InvalidRequest,
    Forbidden,
    NotFound,
    Conflict,
    Unavailable,
    Internal,
    /// Sent by another release.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ErrorBody {
    pub message: Option<String>,
    pub details: ErrorDetails,
    /// With [`ErrorCode::Locked`].
    pub deployments: Vec<Reference>,
    pub warnings: Vec<Warning>,
    /// With [`ErrorCode::Hazard`].
    pub hazards: Vec<HazardInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HazardInfo {
    /// Text, so that a client can accept the kinds of later releases.
    pub kind: String,
    pub app: AppId,
    pub message: String,
}

impl HazardInfo {
    pub fn list(hazards: &[Hazard]) -> Vec<Self> {
        let info = |it: &Hazard| Self {
            kind: it.kind.name().to_owned(),
            app: it.app.clone(),
            message: it.message.clone(),
        };
        hazards.iter().map(info).collect()
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub enum ErrorDetails {
    Fields(Vec<InvalidField>),
    /// Such as the message of the JSON parser.
    Other(serde::de::IgnoredAny),
}

impl Default for ErrorDetails {
    fn default() -> Self {
        Self::Fields(Vec::new())
    }
}

impl ErrorBody {
    pub fn invalid_fields(&self) -> &[InvalidField] {
        match &self.details {
            ErrorDetails::Fields(fields) => fields,
            ErrorDetails::Other(_) => &[],
        }
    }
}

#[derive(Debug, Deserialize)]
pub struct InvalidField {
    pub path: String,
    pub errors: Vec<String>,
}

/// An object of which only the id is given, or needed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    pub id: String,
}
