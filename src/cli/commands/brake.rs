//! `platformd brake release`, and the brake in `platformd status` and `ps`.

use clap::Subcommand;
use hyper::Method;

use crate::client::http::{self, MasterClient, send_request};
use crate::output::print;
use crate::{ChangeAddress, ExitError};
use platformd_core::api_types::brake::{BrakeRelease, BrakeStatus, CurrentBrake};

#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum BrakeCommand {
    /// Release the brake: replace the instances of lost agents, or make a restored cluster run what its state says
    Release {
        #[command(flatten)]
        master: ChangeAddress,
    },
}

pub(crate) async fn run(BrakeCommand::Release { master }: BrakeCommand) -> Result<(), ExitError> {
    let master = &master.connect()?;
    let response: BrakeRelease = send_request(master, Method::POST, "/v1/brake/release", None).await?;
    let Some(brake) = response.released else { return print("The brake is not on.\n") };
    let lines = brake.differences().into_iter().map(|problem| format!("  {problem}\n"));
    print(&format!("Released the brake.\n{}", lines.collect::<String>()))
}

/// `None` if the brake is off, or the request fails.
pub(crate) async fn get(master: &MasterClient) -> Option<BrakeStatus> {
    http::get::<CurrentBrake>(master, "/v1/brake").await.ok()?.brake
}

/// What a list of apps lacks while the brake is on.
pub(crate) fn footer(brake: &BrakeStatus) -> String {
    let lines = brake.problems().into_iter().map(|problem| format!("  {problem}\n"));
    format!("\nThe brake is {}.\n{}", summary(brake), lines.collect::<String>())
}

pub fn summary(brake: &BrakeStatus) -> String {
    match brake {
        BrakeStatus::LostAgents { since, .. } => {
            format!("on since {since}, because many agents were lost at once")
        }
        BrakeStatus::Restored { since, state_at, .. } => {
            format!("on since {since}, because the cluster was restored to its state of {state_at}")
        }
    }
}
