//! platformd runs containers and processes on a cluster of machines. `docs/internals/architecture.md`
//! describes the modules; each depends only on those above it in this file.
//!
//! This library serves only the tests and benchmarks of platformd. Any release may change it.

// On other systems, the error in `main.rs` is then the only one.
#![cfg(target_os = "linux")]
// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`; code outside
// tests is checked in the build without `test`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub mod domain;
pub mod env;

pub mod api_types;
pub mod mesos;
pub mod protocol;
pub mod state;

pub mod endpoints;

pub mod planner;
pub mod scheduler;

pub mod what_if;

pub mod keyring;
pub mod measurements;
pub mod store;
pub mod telemetry;
pub mod transport;

pub mod dispatcher;
pub mod raft;

pub mod agent;
#[cfg(not(feature = "sim"))]
pub mod proxy;

pub mod controllers;

pub mod service;

pub mod api;
#[cfg(not(feature = "sim"))]
pub mod dns;

pub mod cli;
pub mod daemon;
pub mod hello;
pub mod settings;

#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
