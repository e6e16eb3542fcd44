//! Replicates the cluster state between masters with Raft (openraft).
//!
//! [`start`] returns a [`RaftHandle`], which provides the state store, serves connections of other
//! masters and reports fatal errors.
//!
//! * Bootstrap: `peer_discovery`, `address_book`, `data_dir`
//! * Membership changes: `membership`, `membership_status`, `admission`, `health`
//! * Backups, restore and recovery: `backup`
//! * Upgrades of masters: `level`, `way_back`
//! * Leader election, lease and leadership transfer: `leadership`, `leader_contact`, `leader_loss`, `handle`
//! * Write-ahead log, snapshots, state machine: `log_store`, `wal`, `disk_space`, `snapshots`, `state_machine`
//! * Communication between masters: `network`, `pipeline`, `log_loss`, `snapshot_transfer`, `server`, `messages`, `records`
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod address_book;
mod admission;
pub mod backup;
mod clocks;
mod data_dir;
mod disk_space;
mod handle;
mod health;
mod leader_contact;
mod leader_loss;
mod leadership;
mod level;
mod local_node;
mod log_loss;
mod log_store;
mod membership;
mod membership_status;
mod messages;
mod network;
mod peer_discovery;
mod pipeline;
mod records;
mod server;
mod settings;
mod snapshot_transfer;
mod snapshots;
mod state_machine;
mod stats;
pub mod store;
mod types;
mod wal;
mod way_back;

#[cfg(all(test, not(feature = "sim")))]
mod tests;

pub use data_dir::{has_identity, node_id};
pub use handle::{RaftHandle, start};
pub use level::{OlderPeer, Release, TooNew};
pub use membership::{Member, Membership, MembershipError, ReplaceOutcome};
pub use membership_status::MembershipStatus;
pub use peer_discovery::Superseded;
pub use settings::{RaftSettings, RaftTiming, StartError};
pub use stats::{FSYNC_BUCKETS_US, RaftStats};
pub use types::MasterNode;
pub use wal::recover::LogError;
