//! Gets the user's consent to the hazards of a request. Only the leader knows what a hazard is.

use std::collections::BTreeSet;
use std::io::Write as _;

use super::attempts::outcome_unknown;
use super::http::{MasterClient, Response};
use super::master_address::MasterAddress;
use crate::output::screen::ask_on_terminal;
use crate::output::terminal::escape_line;
use crate::{ExitError, exit_code};
use platformd_core::api_types::error::{ErrorBody, ErrorCode, HazardInfo};

/// The flags of a command that can have a hazard.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct ChangeAddress {
    #[command(flatten)]
    pub address: MasterAddress,
    /// Ask no questions, and accept hazards, such as an app that would start without its data
    #[arg(short, long)]
    pub yes: bool,
}

impl ChangeAddress {
    /// # Errors
    /// Those of [`MasterAddress::connect`].
    pub fn connect(&self) -> Result<MasterClient, ExitError> {
        let mut client = self.address.connect()?;
        client.consent =
            if self.yes { Consent::Given } else { Consent::Missing("repeat the command with --yes") };
        Ok(client)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    Given,
    /// With the way to give it without a terminal.
    Missing(&'static str),
}

impl Default for Consent {
    fn default() -> Self {
        Self::Missing("run the command on a terminal")
    }
}

pub(crate) fn print_hazards(hazards: &[HazardInfo]) {
    for hazard in hazards {
        let _ = writeln!(std::io::stderr(), "Hazard: {}", escape_line(&hazard.message));
    }
}

/// Sends a request to `path`, and again with the hazards that the leader names and the user accepts.
///
/// # Errors
/// Those of `send`, and exit code 1 without consent.
pub(super) async fn send_with_consent<F: Future<Output = Result<Response, ExitError>>>(
    master: &MasterClient,
    path: &str,
    send: impl Fn(String) -> F,
) -> Result<Response, ExitError> {
    let (mut target, mut accepted) = (path.to_owned(), BTreeSet::<String>::new());
    let mut may_have_changed = false;
    loop {
        let response = send(target).await?.after_attempts(master, may_have_changed)?;
        may_have_changed = response.is_retry;
        if response.code != ErrorCode::Hazard {
            return Ok(response);
        }
        let (ErrorBody { hazards, .. }, known) = (response.body_or_default(), accepted.len());
        accepted.extend(hazards.iter().map(|hazard| super::http::encode_segment(&hazard.kind)));
        if accepted.len() == known {
            return Ok(response);
        }
        master.announce();
        print_hazards(&hazards);
        if let Consent::Missing(advice) = master.consent {
            let refusal = || {
                ExitError::new(
                    exit_code::FAILED,
                    format!("this change was not made; to accept that, {advice}"),
                )
            };
            match ask_on_terminal("Go on?").ok_or_else(refusal).and_then(|answer| answer) {
                Err(_) if may_have_changed => return Err(outcome_unknown("the hazard was not accepted")),
                answer => answer?,
            }
        }
        let kinds: Vec<&str> = accepted.iter().map(String::as_str).collect();
        target = format!("{path}{}accept={}", if path.contains('?') { '&' } else { '?' }, kinds.join(","));
    }
}
