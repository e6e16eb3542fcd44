//! The JSON of definitions, tasks and joins, which the API and the command line share: `decode_` functions read it, `_json`
//! functions write it.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub mod app;
pub mod counts;
pub mod decode;
pub mod definitions;
pub mod group;
pub mod job;
pub mod join;
pub mod limits;
pub mod number;
pub mod pod;
mod reader;
pub mod task;
