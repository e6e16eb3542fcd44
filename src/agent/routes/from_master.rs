//! Limits a route to the masters of this agent.

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use platformd_base::transport::MasterPeer;

/// Refuses requests of anybody else.
pub struct FromMaster;

impl<S: Sync> FromRequestParts<S> for FromMaster {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        parts
            .extensions
            .get::<MasterPeer>()
            .map(|_| Self)
            .ok_or((StatusCode::FORBIDDEN, MasterPeer::REQUIRED))
    }
}
