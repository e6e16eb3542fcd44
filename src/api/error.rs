//! Maps errors to status codes and Marathon's error bodies.
//!
//! `docs/reference/http-api.md` lists the codes and what to do about each.

use std::collections::BTreeSet;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::http::headers::{FORMER_LEADER, JSON, warn};
use crate::wire::decode::{AppError, BodyError};
use crate::wire::deployment::locked_json;
use platformd_base::store::ReadError;
use platformd_core::api_types::error::{ERROR_CODE_HEADER, ErrorCode, HazardInfo};
use platformd_core::domain::violation::truncated;
use platformd_core::domain::{Denial, Hazard, Level};
use platformd_core::state::joins::JoinRefusal;
use platformd_master::agent_client::AgentError;
use platformd_master::service::ServiceError;

/// Value of `Retry-After` with a 503, in seconds.
const RETRY_AFTER_SECONDS: &str = "1";

/// The extension of a response that refuses the caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refused;

/// The response to a request that failed.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError {
    status: StatusCode,
    code: ErrorCode,
    body: Value,
    /// This master lost leadership before it handled the request, so the master that forwarded it can safely
    /// resend it to the new leader.
    lost_leadership: bool,
    /// Becomes an extension of the response, so that the masters to upgrade can be named.
    needed_level: Option<Level>,
    warnings: Vec<String>,
    /// The caller may not do this. Becomes an extension of the response, for the audit log.
    is_refusal: bool,
}

impl ApiError {
    /// Responds with `{"message": …}`.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self::with_body(status, json!({ "message": truncated(message.into()) }))
    }

    pub fn with_body(status: StatusCode, body: Value) -> Self {
        let code = match status.as_u16() {
            401 | 403 => ErrorCode::Forbidden,
            404 | 410 => ErrorCode::NotFound,
            409 => ErrorCode::Conflict,
            500 => ErrorCode::Internal,
            501.. => ErrorCode::Unavailable,
            _ => ErrorCode::InvalidRequest,
        };
        Self {
            status,
            code,
            body,
            lost_leadership: false,
            needed_level: None,
            warnings: Vec::new(),
            is_refusal: false,
        }
    }

    /// An error that is about the caller.
    pub(super) fn refusal(status: StatusCode, code: ErrorCode, message: String) -> Self {
        Self::with_body(status, json!({ "message": truncated(message), "code": code }))
            .with_code(code)
            .into_refusal()
    }

    /// Replaces the code that follows from the status.
    pub(super) fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    pub(super) fn into_refusal(self) -> Self {
        Self { is_refusal: true, ..self }
    }

    pub(super) fn is_refusal(&self) -> bool {
        self.is_refusal
    }

    /// Uses the standard name of the status as message, like Marathon's servlet.
    pub fn from_status(status: StatusCode) -> Self {
        Self::new(status, status.canonical_reason().unwrap_or("Unknown"))
    }

    /// 404 for an object that a request handler looked up. Marathon adds an empty `details` to these responses,
    /// but not if a change fails because its object does not exist ([`ServiceError::NotFound`]).
    pub fn missing(message: impl Into<String>) -> Self {
        let body = json!({ "message": message.into(), "details": [] });
        Self::with_body(StatusCode::NOT_FOUND, body)
    }

    #[must_use]
    pub fn with_warnings(self, warnings: Vec<String>) -> Self {
        Self { warnings, ..self }
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    pub fn message(&self) -> &str {
        self.body.get("message").and_then(Value::as_str).unwrap_or_default()
    }

    pub fn missing_app(id: impl std::fmt::Display) -> Self {
        Self::missing(format!("App '{id}' does not exist")).with_code(ErrorCode::AppNotFound)
    }

    pub fn missing_group(path: &str) -> Self {
        Self::missing(format!("Group '{path}' does not exist"))
    }

    /// 404 for a path that the API does not have.
    pub fn unknown_uri() -> Self {
        Self::new(StatusCode::NOT_FOUND, "URI not found").with_code(ErrorCode::UnknownRoute)
    }
}

impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge(violation) => AppError::from(violation).into(),
            _ => Self::with_body(StatusCode::BAD_REQUEST, error.body()),
        }
    }
}

impl From<AppError> for ApiError {
    fn from(error: AppError) -> Self {
        Self::with_body(StatusCode::UNPROCESSABLE_ENTITY, error.body())
    }
}

impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        let code = match denial {
            Denial::Role { .. } => ErrorCode::RoleTooLow,
            Denial::Scope { .. } => ErrorCode::OutsideScope,
            Denial::Definition { .. } | Denial::Protected { .. } | Denial::UnknownDefinition { .. } => {
                ErrorCode::DefinitionNotAllowed
            }
        };
        Self::refusal(StatusCode::FORBIDDEN, code, denial.to_string())
    }
}

impl From<AgentError> for ApiError {
    fn from(error: AgentError) -> Self {
        let status = match &error {
            AgentError::Unknown(_) => return Self::missing(error.to_string()),
            AgentError::Outdated { .. } => StatusCode::CONFLICT,
            AgentError::Unreachable { .. }
            | AgentError::MasterRefused { .. }
            | AgentError::Unreadable { .. } => StatusCode::BAD_GATEWAY,
            AgentError::Failed { status, .. } => *status,
        };
        Self::new(status, error.to_string())
    }
}

impl From<ServiceError> for ApiError {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Violations(violations) => AppError::NotValid(violations).into(),
            ServiceError::Forbidden(denial) => denial.into(),
            ServiceError::NotFound(message) => Self::new(StatusCode::NOT_FOUND, message),
            ServiceError::Conflict(message) => Self::new(StatusCode::CONFLICT, message),
            ServiceError::HostInUse(message) => Self::with_body(
                StatusCode::CONFLICT,
                json!({ "message": message, "code": ErrorCode::HostInUse }),
            )
            .with_code(ErrorCode::HostInUse),
            ServiceError::Invalid(message) => Self::new(StatusCode::UNPROCESSABLE_ENTITY, message),
            ServiceError::Hazards(hazards) => hazard_refusal(&hazards),
            ServiceError::Join(refusal) => join_refusal(&refusal),
            ServiceError::AppExists(app) => {
                Self::new(StatusCode::CONFLICT, format!("An app with id [{app}] already exists."))
                    .with_code(ErrorCode::AppExists)
            }
            ServiceError::Locked(by) => {
                Self::with_body(StatusCode::CONFLICT, locked_json(&by)).with_code(ErrorCode::Locked)
            }
            ServiceError::Outdated(text) => Self::new(StatusCode::PRECONDITION_FAILED, text),
            ServiceError::CannotPromote(..) => Self::new(StatusCode::CONFLICT, error.to_string()),
            ServiceError::TooManyDeployments(max, group) => Self::new(
                StatusCode::FORBIDDEN,
                format!(
                    "Max number ({max}) of running deployments is achieved. Wait for existing deployments \
                     in the group {group} to complete or cancel one with DELETE /v2/deployments/<DEPLOYMENT_ID>?force=true."
                ),
            )
            .with_code(ErrorCode::TooManyDeployments),
            ServiceError::IdempotencyKeyReused => Self::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "The Idempotency-Key was used before for a request with other content. Use a new key.",
            ),
            ServiceError::PortsExhausted { from, to } => Self::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                format!(
                    "All service ports from {from} to {to} are in use. Enlarge --service-ports on the masters, or \
                     remove an app."
                ),
            ),
            ServiceError::NeedsLevel(level) => Self {
                needed_level: Some(level),
                ..Self::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string())
            },
            ServiceError::NotLeader => Self {
                lost_leadership: true,
                ..Self::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "This master lost leadership before it handled the request. Nothing was changed; try again.",
                )
            },
            ServiceError::VersionConflict(app) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!(
                    "App '{app}' was changed by another request. Your change was not applied; try again."
                ),
            ),
            ServiceError::Unavailable(_) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("Not available: {error}. Nothing was changed; try again."),
            ),
            ServiceError::OutcomeUnknown(why) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!(
                    "Outcome unknown: {why}. The change may or may not happen. Check before you retry, \
                     or retry with the same Idempotency-Key."
                ),
            )
            .with_code(ErrorCode::OutcomeUnknown),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        ServiceError::from(error).into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response =
            (self.status, [(header::CONTENT_TYPE, JSON)], self.body.to_string()).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
        }
        if let Some(code) = json!(self.code).as_str().and_then(|code| HeaderValue::from_str(code).ok()) {
            response.headers_mut().insert(ERROR_CODE_HEADER, code);
        }
        warn(&mut response, &self.warnings);
        if let Some(level) = self.needed_level {
            response.extensions_mut().insert(level);
        }
        if self.is_refusal {
            response.extensions_mut().insert(Refused);
        }
        if self.lost_leadership {
            response.headers_mut().insert(FORMER_LEADER, HeaderValue::from_static("true"));
        }
        response
    }
}

/// The message alone is enough for a client that knows no hazards.
fn hazard_refusal(hazards: &[Hazard]) -> ApiError {
    let kinds: BTreeSet<&str> = hazards.iter().map(|hazard| hazard.kind.name()).collect();
    let first_of_kinds = hazards.chunk_by(|one, other| one.kind == other.kind).filter_map(<[Hazard]>::first);
    let effects: Vec<&str> = first_of_kinds.map(|hazard| hazard.message.as_str()).collect();
    let more = match hazards.len() - effects.len() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    let message = format!(
        "Nothing was changed: {}{more}. To go on, repeat the request with ?accept={}, or pass --yes to platformd 0.5.0 or later.",
        effects.join("; "),
        Vec::from_iter(kinds).join(",")
    );
    let body = json!({ "message": message, "code": ErrorCode::Hazard, "hazards": HazardInfo::list(hazards) });
    ApiError::with_body(StatusCode::UNPROCESSABLE_ENTITY, body).with_code(ErrorCode::Hazard)
}

fn join_refusal(refusal: &JoinRefusal) -> ApiError {
    let status = match refusal {
        JoinRefusal::UnknownToken
        | JoinRefusal::Expired(_)
        | JoinRefusal::Used(_)
        | JoinRefusal::OtherRole(_) => StatusCode::FORBIDDEN,
        JoinRefusal::AgentIdTaken(_)
        | JoinRefusal::KeyTaken
        | JoinRefusal::TooManyTokens
        | JoinRefusal::TooManyAgents => StatusCode::CONFLICT,
    };
    let error = ApiError::new(status, refusal.to_string());
    if status == StatusCode::FORBIDDEN { error.into_refusal() } else { error }
}

pub(crate) fn invalid(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("invalid request: {error}"))
}
