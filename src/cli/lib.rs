//! The client: the commands that need only the API of a cluster. It depends on no server.
//!
//! [`ClientCommand`] lists them, [`commands`] carries them out with a [`client`], and [`output`] formats the results.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// It has no part in the simulator.
#![cfg(not(feature = "sim"))]
// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod apps;
pub mod args;
pub mod client;
mod command;
pub mod commands;
pub mod compose;
mod definitions;
pub mod documents;
mod exit;
mod follow;
mod groups;
mod hosts;
mod images;
mod local_images;
pub mod output;
pub mod program;

pub use self::args::{
    EventFlags, FollowFlags, ImportFlags, LogFlags, LogRange, PortFlag, RunFlags, UpdateFlags,
};
pub use self::client::consent::{ChangeAddress, Consent};
pub use self::client::http::MasterClient;
pub use self::client::master_address::MasterAddress;
pub use self::commands::jobs::JobCommand;
pub use self::output::lists::OutputFormat;
pub use exit::{ExitError, disk_advice, exit_code};

pub use self::command::{AppCommand, ClientCommand};
pub use self::commands::cluster::{RebalanceFlags, WhatIfFlags};
pub use self::commands::drain::DrainFlags;
