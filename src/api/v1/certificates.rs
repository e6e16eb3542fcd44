//! `/v1/certificates`: the certificates of host names.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::read_for_optional_app;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_base::env::blocking;
use platformd_base::transport::CheckedChain;
use platformd_core::api_types::certificates::{
    CertificateList, CertificateReasonKind, CertificateRequest, CertificateResult, CertificateSourceKind,
    HostCertificateInfo, OwnCertificateInfo,
};
use platformd_core::domain::Timestamp;
use platformd_master::keyring::Plaintext;
use platformd_master::service::{
    CertificateReason, CertificateSource, HostStatus, NewCertificate, ServiceError, host_statuses,
};

const HOSTS_MAX: usize = 10_000;

/// Maximum number of names in warnings.
const NOTED_MAX: usize = 20;

/// `GET /v1/certificates`
pub(super) async fn list(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> Result<Json<CertificateList>, ApiError> {
    let (visible, app) = read_for_optional_app(&context, &query).await?;
    let (state, now) = (context.store().snapshot(), context.now());
    let work = move || {
        let apps =
            visible.apps.iter().map(|(id, _)| id).filter(|id| app.as_ref().is_none_or(|app| app == *id));
        let mut hosts = host_statuses(&state, apps, now);
        hosts.sort_by_key(|status| !status.needs_attention());
        let hosts_omitted = hosts.len().saturating_sub(HOSTS_MAX);
        // Certificates belong to no scope.
        let own = state.certificates.own.iter().filter(|_| caller.access.scope.is_none() && app.is_none());
        let own = own.map(|(name, row)| OwnCertificateInfo {
            is_key_lost: state.has_lost_key_of(&row.certificate.key),
            ..own_info(name.clone(), row.names.clone(), row.certificate.not_after)
        });
        CertificateList {
            hosts: hosts.iter().take(HOSTS_MAX).map(host_info).collect(),
            hosts_omitted,
            own: own.collect(),
        }
    };
    Ok(Json(blocking(work).await))
}

fn own_info(name: String, names: Vec<String>, expires_at: Timestamp) -> OwnCertificateInfo {
    OwnCertificateInfo { name, names, expires_at: expires_at.to_string(), is_key_lost: false }
}

fn host_info(status: &HostStatus<'_>) -> HostCertificateInfo {
    let (source, own) = match status.served {
        None => (None, None),
        Some((CertificateSource::Own(name), _)) => (Some(CertificateSourceKind::Own), Some(name.to_owned())),
        Some((CertificateSource::Acme, _)) => (Some(CertificateSourceKind::Acme), None),
        Some((CertificateSource::Cluster, _)) => (Some(CertificateSourceKind::Cluster), None),
    };
    let reason = status.reason.map(|reason| match reason {
        CertificateReason::NotIssued => CertificateReasonKind::NotIssued,
        CertificateReason::AcmeOff => CertificateReasonKind::AcmeOff,
        CertificateReason::Wildcard => CertificateReasonKind::Wildcard,
        CertificateReason::NotPublic => CertificateReasonKind::NotPublic,
        CertificateReason::NotOrdered => CertificateReasonKind::NotOrdered,
        CertificateReason::Ordering => CertificateReasonKind::Ordering,
        CertificateReason::OrderFailed { .. } => CertificateReasonKind::OrderFailed,
        CertificateReason::NotReplaced => CertificateReasonKind::NotReplaced,
        CertificateReason::NotRenewed => CertificateReasonKind::NotRenewed,
    });
    HostCertificateInfo {
        host: status.host.clone(),
        apps: status.apps.iter().map(ToString::to_string).collect(),
        source,
        own,
        expires_at: status.served.map(|(_, certificate)| certificate.not_after.to_string()),
        needs_attention: status.needs_attention(),
        reason,
        message: status.note(),
        is_ordering: status.order.is_some_and(|order| order.error.is_none()),
        order_error: status.order.and_then(|order| order.error.clone()),
    }
}

/// `POST /v1/certificates`
pub(super) async fn add(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<(StatusCode, Json<CertificateResult>), ApiError> {
    // The message of the decoder could repeat a key.
    let request: CertificateRequest = serde_json::from_slice(&bytes).map_err(|_| {
        ApiError::new(
            StatusCode::BAD_REQUEST,
            "Expected a JSON object with two PEM texts, 'chain' and 'key'.",
        )
    })?;
    let now = context.now().as_millis() / 1_000;
    let checked = blocking(move || CheckedChain::parse(&request.chain, &request.key, now)).await;
    let CheckedChain { certificate: pem, warning } =
        checked.map_err(|error| ServiceError::Invalid(format!("Cannot use the certificate: {error}.")))?;
    let [not_before, not_after] = [pem.not_before, pem.not_after].map(Timestamp::from_seconds);
    let (key, names) = (Plaintext::new(pem.key.into_bytes()), pem.names);
    let new = NewCertificate { chain: pem.chain, key, names: names.clone(), not_before, not_after };
    let (name, replaced) = context.service.add_certificate(&caller, new).await?;
    let lost = replaced.iter().flat_map(|row| &row.names).filter(|name| !names.contains(name));
    let mut warnings: Vec<String> = lost
        .take(NOTED_MAX)
        .map(|name| format!("only the replaced certificate had the name {name}"))
        .collect();
    warnings.extend(warning);
    if !context.service.keyring().has_keys() {
        warnings.push(
            "the key is stored in the clear; start the masters with --cluster-secret-file to encrypt it"
                .to_owned(),
        );
    }
    let status = if replaced.is_some() { StatusCode::OK } else { StatusCode::CREATED };
    Ok((status, Json(CertificateResult { certificate: own_info(name, names, not_after), warnings })))
}

/// `POST /v1/certificates/HOST/renew`
pub(super) async fn renew(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(host): Path<String>,
) -> Result<(StatusCode, Json<HostCertificateInfo>), ApiError> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    caller.note_object(host.as_str());
    let ingresses = context.ingresses(&context.store().snapshot()).unwrap_or_default();
    let has_http = ingresses.reports.iter().any(|(_, report)| report.http.is_some());
    let apps = context.service.renew_certificate(&caller, &host, has_http).await?;
    let state = context.store().snapshot();
    let statuses = host_statuses(&state, &apps, context.now());
    let status = statuses.iter().find(|status| status.host == host);
    let status = status
        .ok_or_else(|| ServiceError::NotFound(format!("No app has the host name '{host}' any more.")))?;
    Ok((StatusCode::ACCEPTED, Json(host_info(status))))
}

/// `DELETE /v1/certificates/NAME`
pub(super) async fn delete(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<CertificateResult>, ApiError> {
    let name = name.to_ascii_lowercase();
    caller.note_object(name.as_str());
    let row = context.service.delete_certificate(&caller, &name).await?;
    let certificate = own_info(name, row.names.clone(), row.certificate.not_after);
    Ok(Json(CertificateResult { certificate, warnings: Vec::new() }))
}
