//! Runs health and readiness checks. The core decides what their results mean.

pub(super) mod check_target;
pub(super) mod health;
#[cfg(all(test, not(feature = "sim")))]
pub(super) mod health_tests;
pub(super) mod http_probe;
pub(super) mod open_ports;
pub(super) mod readiness_probe;
pub(super) mod release_probe;
