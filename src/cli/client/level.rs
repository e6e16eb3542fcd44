//! Refuses masters that would ignore a part of a definition.

use hyper::Method;
use serde::Deserialize;

use super::http::{MasterClient, UPGRADE_ADVICE, send};
use crate::{ExitError, exit_code};
use platformd_core::domain::Level;

#[derive(Deserialize)]
struct StateIndex {
    level: Option<Level>,
}

/// Call it before sending definitions. Other changes need no check, since masters refuse a route that they lack.
/// Returns the level of the cluster, if it is known.
pub(crate) async fn check_level(master: &MasterClient) -> Result<Option<Level>, ExitError> {
    let response = send(master, Method::GET, "/v1/index", None).await?;
    // The change itself waits for a leader.
    if response.status.is_server_error() {
        return Ok(None);
    }
    let StateIndex { level } = response.into_result(master)?;
    // A new cluster has no level until its first leader has recorded one.
    if level.is_some_and(|level| level >= Level::MIN || level.is_initial()) {
        return Ok(level.filter(|level| !level.is_initial()));
    }
    Err(ExitError::new(exit_code::FAILED, format!("a master of {} is too old; {UPGRADE_ADVICE}", master.url)))
}
