//! Errors of Consul's endpoints: a status code and one line of plain text, which clients print.

use axum::Extension;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::error::{ApiError, Refused};
use platformd_base::store::ReadError;
use platformd_core::domain::Denial;
use platformd_core::domain::violation::truncated;
use platformd_master::service::ServiceError;

pub(super) type ConsulResult = Result<Response, ConsulError>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConsulError {
    status: StatusCode,
    message: String,
    is_refusal: bool,
}

impl ConsulError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: truncated(message.into()), is_refusal: false }
    }

    /// 400: the request is wrong.
    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// 500: the request may succeed later.
    pub(super) fn failed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    #[cfg(test)]
    pub(super) fn message(&self) -> &str {
        &self.message
    }

    pub(super) fn no_leader() -> Self {
        Self::failed("No cluster leader")
    }

    pub(super) fn no_path_to_datacenter(may_have_changed: bool) -> Self {
        let outcome = if may_have_changed { ": the change may or may not have happened" } else { "" };
        Self::failed(format!("No path to datacenter{outcome}"))
    }
}

/// Codes that Consul does not use become 400 or 500, since some clients handle only Consul's codes.
impl From<ApiError> for ConsulError {
    fn from(error: ApiError) -> Self {
        let status = match error.status() {
            StatusCode::UNPROCESSABLE_ENTITY | StatusCode::CONFLICT => StatusCode::BAD_REQUEST,
            StatusCode::UNAUTHORIZED => StatusCode::FORBIDDEN,
            status if status.is_server_error() => StatusCode::INTERNAL_SERVER_ERROR,
            status => status,
        };
        let is_refusal = error.is_refusal();
        let prefix = if is_refusal && status == StatusCode::FORBIDDEN { "Permission denied: " } else { "" };
        Self { is_refusal, ..Self::new(status, format!("{prefix}{}", error.message())) }
    }
}

impl From<ServiceError> for ConsulError {
    fn from(error: ServiceError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<Denial> for ConsulError {
    fn from(denial: Denial) -> Self {
        ApiError::from(denial).into()
    }
}

impl From<ReadError> for ConsulError {
    fn from(error: ReadError) -> Self {
        ApiError::from(error).into()
    }
}

impl IntoResponse for ConsulError {
    fn into_response(self) -> Response {
        let refused = self.is_refusal.then_some(Extension(Refused));
        (self.status, refused, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], self.message)
            .into_response()
    }
}
