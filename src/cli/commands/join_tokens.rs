//! The requests of `platformd token` for join tokens.

use std::time::Duration;

use hyper::{Method, StatusCode};

use crate::ExitError;
use crate::client::http::{MasterClient, encode_segment, send, send_request};
use crate::client::json::Json;
use crate::output::{print, print_note};
use platformd_core::state::joins::JOIN_TOKEN_PREFIX;
use platformd_core::state::joins::JoinRole;
use platformd_wire::join::{CreatedJoinToken, JoinTokenRequest};

pub(super) const PATH: &str = "/v1/join-tokens";

pub(crate) fn parse_role(text: &str) -> Result<JoinRole, &'static str> {
    JoinRole::parse(text).ok_or("expected agent or master")
}

/// Prints only the token on the standard output.
pub(crate) async fn create(
    master: &MasterClient,
    role: JoinRole,
    ttl: Option<Duration>,
) -> Result<(), ExitError> {
    let CreatedJoinToken { token, info } = request(master, role, ttl).await?;
    print(&format!("{token}\n"))?;
    let usage = match role {
        JoinRole::Agent => "'sudo platformd join TOKEN' on each new machine",
        JoinRole::Master => "'sudo platformd join TOKEN --master' on one new machine",
    };
    print_note(&format!("{} is valid until {}; run {usage}", info.name, info.expires_at));
    Ok(())
}

pub async fn request(
    master: &MasterClient,
    role: JoinRole,
    ttl: Option<Duration>,
) -> Result<CreatedJoinToken, ExitError> {
    let body = JoinTokenRequest { role, ttl_seconds: ttl.map(|ttl| ttl.as_secs()) };
    send_request(master, Method::POST, PATH, Some(Json::of(&body))).await
}

/// Returns whether a join token had this name.
pub(crate) async fn revoke(master: &MasterClient, name: &str) -> Result<bool, ExitError> {
    if !name.starts_with(JOIN_TOKEN_PREFIX) {
        return Ok(false);
    }
    let response = send(master, Method::DELETE, &format!("{PATH}/{}", encode_segment(name)), None).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(false);
    }
    response.check(master)?;
    print(&format!("revoked token {name}; machines that have joined with it stay\n"))?;
    Ok(true)
}
