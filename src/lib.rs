//! platformd runs containers and processes on a cluster of machines. This crate puts the others together, and
//! re-exports their modules. `docs/internals/architecture.md` describes them.
//!
//! This library serves only the tests and benchmarks of platformd. Any release may change it.

// The client alone is all in its own crate.
#![cfg(all(target_os = "linux", feature = "servers"))]
// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub use platformd_agent as agent;
pub use platformd_api as api;
pub use platformd_base::{env, store, telemetry, transport};
pub use platformd_core::{
    api_types, domain, endpoints, mesos, planner, policy, protocol, requests, responses, scheduler, state,
    what_if,
};
pub use platformd_master::{
    agent_client, controllers, dispatcher, frameworks, image_store, keyring, links, measurements, webhooks,
};
pub use platformd_raft as raft;
#[cfg(not(feature = "sim"))]
pub use platformd_traffic::{dns, proxy};

/// The requests of clients, and of frameworks.
pub mod service {
    pub use platformd_master::frameworks;
    pub use platformd_master::service::*;
}

/// The client, and the parser of the whole command line.
#[cfg(not(feature = "sim"))]
pub mod cli {
    pub use platformd_cli::*;

    pub use crate::commands::{Command, parse, parse_from, runs_until_stopped};
}

#[cfg(not(feature = "sim"))]
pub mod commands;
pub mod daemon;
#[cfg(not(feature = "sim"))]
mod exit;
pub mod hello;
pub mod settings;
pub mod web;

#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
