//! The pure core: types, the replicated state, and everything that decides. It has no clock, I/O or async code.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub mod api_types;
pub mod domain;
pub mod endpoints;
pub mod mesos;
pub mod planner;
pub mod policy;
pub mod protocol;
pub mod requests;
pub mod responses;
pub mod scheduler;
pub mod state;
pub mod what_if;

#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
