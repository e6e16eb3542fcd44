//! `/v1/join-tokens` and `/v1/join`: lets new machines in.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde::de::DeserializeOwned;

use crate::access::Admitted;
use crate::context::Context;
use crate::credentials::Credentials;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use crate::wire::join::{
    CreatedJoinToken, JoinRequest, JoinResponse, JoinToken, JoinTokenInfo, JoinTokenList, JoinTokenRequest,
    MasterFiles,
};
use platformd_base::store::{MASTERS_MAX, Master};
use platformd_base::transport::{Fingerprint, MasterList, random_text};
use platformd_core::domain::agent_limits::NAME_BYTES_MAX;
use platformd_core::state::joins::{JoinRole, JoiningMachine};
use platformd_master::service::{JOIN_TOKEN_TTL, secret_digest};

const BODY_BYTES_MAX: usize = 4 << 10;

/// `POST /v1/join-tokens`
pub(crate) async fn create_token(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<(StatusCode, Json<CreatedJoinToken>), ApiError> {
    let JoinTokenRequest { role, ttl_seconds } = decode(&bytes)?;
    if role == JoinRole::Master {
        master_files(&context)?;
    }
    let view = context.read(/* stale */ false).await?;
    let fingerprint = view.authority().and_then(|authority| Fingerprint::of_pem(&authority.certificate));
    // A machine that joins trusts only the cluster's own CA.
    let known = context.members.known();
    let has_own_certificate = |master: &Master| {
        let report = known.iter().find(|it| it.master.node == master.node).and_then(|it| it.report.as_ref());
        report.is_some_and(|report| report.has_own_certificate)
    };
    let (others, usable): (Vec<_>, Vec<_>) =
        masters(&context).await.into_iter().partition(has_own_certificate);
    let addresses: Vec<String> = usable.into_iter().filter_map(|master| master.https).collect();
    if addresses.is_empty() && !others.is_empty() {
        let text = "Machines can only join through a master whose certificate is from the cluster's own CA, but all have \
                    tls-cert. Remove tls-cert and tls-key from one master until the machines have joined.";
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    let Some(fingerprint) = fingerprint.filter(|_| !addresses.is_empty() && context.security.is_on()) else {
        let text = "Machines can only join masters that have --cluster-secret-file and --https. Set both.";
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    };
    let secret = random_text::<18>()
        .map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("The token {error}.")))?;
    let ttl = ttl_seconds.map_or(JOIN_TOKEN_TTL, Duration::from_secs);
    let row = context.service.create_join_token(&caller, &secret, role, ttl).await?;
    caller.note_object(&row.name);
    let token = JoinToken { role, fingerprint, secret, addresses }.encode();
    Ok((StatusCode::CREATED, Json(CreatedJoinToken { token, info: JoinTokenInfo::from(&row) })))
}

/// `GET /v1/join-tokens`: those that have not expired, oldest first.
pub(crate) async fn list_tokens(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<JoinTokenList>, ApiError> {
    let (view, now) = (context.read(query.is_stale()).await?, context.now());
    let mut rows: Vec<_> = view.joins.tokens().values().filter(|row| now < row.expires_at).collect();
    rows.sort_by_key(|row| row.created_at);
    Ok(Json(JoinTokenList { join_tokens: rows.into_iter().map(|row| JoinTokenInfo::from(&**row)).collect() }))
}

/// `DELETE /v1/join-tokens/{name}`
pub(crate) async fn revoke_token(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<JoinTokenInfo>, ApiError> {
    Ok(Json(JoinTokenInfo::from(&context.service.revoke_join_token(&caller, &name).await?)))
}

/// `POST /v1/join`. The token in the body is the only credential. A machine may repeat its request.
pub(crate) async fn join(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<JoinResponse>, ApiError> {
    let JoinRequest { secret, role, agent, hostname, public_key, proof } = decode(&bytes)?;
    for (field, name) in [("agent", agent.as_str()), ("hostname", &hostname)] {
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(super::invalid(format!(
                "/{field}: expected 1 to {NAME_BYTES_MAX} visible ASCII characters"
            )));
        }
    }
    let machine = JoiningMachine {
        role,
        agent,
        hostname,
        public_key: public_key.to_string(),
        proof_digest: secret_digest(&proof),
    };
    let token = context.service.check_join(&secret, &machine).await?;
    caller.note_object(format!("{role} {} with {token}", machine.hostname));
    let masters = masters(&context).await;
    if role == JoinRole::Master {
        check_room_for_master(&masters, &machine.hostname)?;
    }
    let files = (role == JoinRole::Master).then(|| master_files(&context)).transpose()?;
    let (agent, hostname) = (machine.agent.clone(), machine.hostname.clone());
    context.service.join(&secret, machine).await?;
    tracing::info!(token, %role, %agent, hostname, "machine joined");
    let addresses = masters.into_iter().map(|master| master.cluster).collect();
    let members = context.members.known().into_iter().filter(|_| role == JoinRole::Master);
    let https = members.filter_map(|known| known.master.https).collect();
    Ok(Json(JoinResponse {
        masters: MasterList { addresses, keys: context.security.master_keys() },
        files,
        https,
    }))
}

/// The voters, and this master first.
async fn masters(context: &Context) -> Vec<Master> {
    let own = context.local_master.clone();
    let others =
        context.members.list().await.into_iter().filter(|it| it.is_voter && it.master.node != own.node);
    let others: Vec<Master> = others.map(|member| member.master).collect();
    std::iter::once(own).chain(others).collect()
}

/// A master on the host of an earlier one may take its place.
fn check_room_for_master(voters: &[Master], hostname: &str) -> Result<(), ApiError> {
    if voters.len() < MASTERS_MAX || voters.iter().any(|master| master.host() == hostname) {
        return Ok(());
    }
    let text =
        format!("A cluster has at most {MASTERS_MAX} masters. Remove one with 'platformd members remove'.");
    Err(ApiError::new(StatusCode::CONFLICT, text))
}

fn master_files(context: &Context) -> Result<MasterFiles, ApiError> {
    let files = context
        .security
        .expose_cluster_secret()
        .zip(context.access.credentials().map(Credentials::expose_text));
    let files = files.map(|(cluster_secret, credentials)| MasterFiles { cluster_secret, credentials });
    files.ok_or_else(|| {
        let text = "A master can only join masters that have --cluster-secret-file and --http-credentials. Set both.";
        ApiError::new(StatusCode::CONFLICT, text)
    })
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    if bytes.len() > BODY_BYTES_MAX {
        return Err(super::invalid(format!("expected at most {BODY_BYTES_MAX} bytes")));
    }
    serde_json::from_slice(bytes).map_err(|error| match error.is_data() {
        true => super::invalid(error),
        false => ApiError::new(StatusCode::BAD_REQUEST, format!("invalid JSON: {error}")),
    })
}
