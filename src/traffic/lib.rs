//! The traffic of apps: the proxy and the name server.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// It has no part in the simulator.
#![cfg(not(feature = "sim"))]
// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub mod dns;
pub mod proxy;
