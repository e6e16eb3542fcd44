//! Finds the masters of a cluster, and sends requests to them.

pub(crate) mod attempts;
pub(crate) mod consent;
pub mod contexts;
pub mod http;
pub mod json;
pub(super) mod level;
pub(super) mod marathon;
pub(super) mod master_address;
pub(super) mod master_client;
pub(super) mod master_urls;
pub(super) mod metronome;
pub mod without_leader;
