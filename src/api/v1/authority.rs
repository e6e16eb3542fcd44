//! `/v1/ca`: the certificate that clients of HTTPS have to trust.

use axum::Json;
use axum::extract::State;

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::transport::Fingerprint;
use platformd_core::api_types::authority::AuthorityInfo;
use platformd_core::state::AuthorityRow;

/// `GET /v1/ca`
pub(crate) async fn show(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<AuthorityInfo>, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let missing = "The cluster has no certificate authority yet. For the API, start a master with --https. \
         For apps, give one a host name.";
    view.authority().and_then(|row| info(row)).ok_or_else(|| ApiError::missing(missing))
}

/// `GET /v1/ca/hosts`
pub(crate) async fn show_for_hosts(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<AuthorityInfo>, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let missing =
        "The cluster has no certificate authority for host names yet. Give an app a host name first.";
    view.certificates.authority.as_deref().and_then(info).ok_or_else(|| ApiError::missing(missing))
}

fn info(row: &AuthorityRow) -> Option<Json<AuthorityInfo>> {
    let fingerprint = Fingerprint::of_pem(&row.certificate)?.to_string();
    Some(Json(AuthorityInfo { certificate: row.certificate.clone(), fingerprint }))
}
