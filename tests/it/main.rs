//! Integration tests with real processes, sockets and Docker, and checks of the repository itself.
//!
//! One binary, because linking several takes longer.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "tests may panic and are not simulated; `allow-*-in-tests` does not cover helper functions"
)]

#[cfg(not(feature = "sim"))]
mod api;
#[cfg(not(feature = "sim"))]
mod backup_expiry;
mod backups;
#[cfg(not(feature = "sim"))]
mod binary;
#[cfg(not(feature = "sim"))]
mod brake;
#[cfg(not(feature = "sim"))]
mod certificates;
#[cfg(not(feature = "sim"))]
mod ci_scripts;
#[cfg(not(feature = "sim"))]
mod cluster;
#[cfg(not(feature = "sim"))]
mod docker_proxy;
#[cfg(not(feature = "sim"))]
mod drivers;
mod examples;
#[cfg(not(feature = "sim"))]
mod files;
#[cfg(not(feature = "sim"))]
mod golden;
#[cfg(not(feature = "sim"))]
mod golden_recovery;
#[cfg(not(feature = "sim"))]
mod hosts;
#[cfg(not(feature = "sim"))]
mod image_versions;
#[cfg(not(feature = "sim"))]
mod install;
#[cfg(not(feature = "sim"))]
mod log_end;
#[cfg(not(feature = "sim"))]
mod measurements;
mod open_files;
#[cfg(not(feature = "sim"))]
mod order;
#[cfg(not(feature = "sim"))]
mod placement;
#[cfg(not(feature = "sim"))]
mod proxy;
#[cfg(not(feature = "sim"))]
mod quorum;
mod recoveries;
#[cfg(not(feature = "sim"))]
mod releases;
mod schedules;
#[cfg(not(feature = "sim"))]
mod secrets;
#[cfg(not(feature = "sim"))]
mod spawned;
mod supervision;
mod tidy;
#[cfg(not(feature = "sim"))]
mod time_limits;
#[cfg(not(feature = "sim"))]
mod tls;
#[cfg(not(feature = "sim"))]
mod volume_jobs;
#[cfg(not(feature = "sim"))]
mod volumes;
mod whole_releases;
