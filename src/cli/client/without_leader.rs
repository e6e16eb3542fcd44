//! Lets commands that only look answer from one master's copy of the state while there is no leader.
//!
//! No master accepts tokens then. On the machine of a master, its own password takes their place.

use std::time::Duration;

use hyper::{Method, StatusCode};
use tokio::time::timeout;

use super::http::{MasterClient, send};
use super::master_address::MasterAddress;
use super::master_urls::MasterUrl;
use crate::output::print_note;
use crate::{ExitError, exit_code};
use platformd_core::domain::Address;

/// Longest wait for the masters to say whether they have a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(8);

/// The master on this machine.
pub struct LocalMaster {
    /// Has the password, and talks only to this master.
    pub client: MasterClient,
    /// At which others reach its API.
    pub addresses: Vec<Address>,
}

/// Returns `None` unless there is a master on this machine, and this user can read its credentials.
pub type FindLocalMaster = Box<dyn Fn() -> Option<LocalMaster>>;

/// Runs `look`. If it fails because there is no leader, runs it again with a client that reads a master's copy.
pub(crate) async fn look<T>(
    address: &MasterAddress,
    local: &FindLocalMaster,
    look: impl AsyncFn(&MasterClient) -> Result<T, ExitError>,
) -> Result<T, ExitError> {
    let master = address.connect()?;
    let mut error = match look(&master).await {
        Err(error) if error.code == exit_code::FAILED && master.datacenter.is_none() => error,
        done => return done,
    };
    // As after `sudo`, since the login belongs to the user.
    let is_unnamed = address.url.is_none() && master.context.is_none() && master.authorization.is_none();
    let mut reader = match is_unnamed.then(local).flatten() {
        None => master,
        Some(LocalMaster { client, .. }) => match look(&client).await {
            Ok(done) => return Ok(done),
            Err(failure) => {
                error = failure;
                client
            }
        },
    };
    let ready = timeout(READY_TIMEOUT, send(&reader, Method::GET, "/ready", None)).await;
    if !matches!(ready, Ok(Ok(response)) if response.status == StatusCode::SERVICE_UNAVAILABLE) {
        return Err(error);
    }
    if reader.has_token() {
        let is_asked = |local: &LocalMaster| {
            reader.url.all().iter().any(|MasterUrl { address, .. }| local.addresses.contains(address))
        };
        reader = local().filter(is_asked).ok_or(error)?.client;
    }
    reader.reads_copy = true;
    print_note(&format!(
        "there is no leader; this is the copy of master {}, and tasks or agents may have failed since",
        reader.url
    ));
    look(&reader).await
}
