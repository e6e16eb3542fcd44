//! What servers and the command line stand on: the system, connections, access to the state, metrics and logs.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub mod backup_file;
pub mod env;
pub mod store;
pub mod telemetry;
pub mod transport;

#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
