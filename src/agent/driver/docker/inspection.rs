//! What the engine's description of a container says about its life and its addresses.

use std::path::Path;

use bollard::models::{ContainerInspectResponse, ContainerState};

use crate::driver::rotation;
use platformd_core::domain::Timestamp;

/// Docker's value for an unset time.
pub(super) const UNSET_TIME: &str = "0001-01-01T00:00:00Z";

pub(super) fn has_run(inspect: &ContainerInspectResponse) -> bool {
    let started = inspect.state.as_ref().and_then(|state| state.started_at.as_deref());
    started.is_some_and(|at| !at.is_empty() && at != UNSET_TIME)
}

pub(super) fn has_ended(inspect: &ContainerInspectResponse) -> bool {
    let is_alive = |state: &ContainerState| {
        use bollard::models::ContainerStateStatusEnum::{RUNNING, STOPPING};
        // Podman clears the flags as soon as it has sent the stop signal.
        [state.running, state.paused, state.restarting].contains(&Some(true))
            || matches!(state.status, Some(RUNNING | STOPPING))
    };
    has_run(inspect) && !inspect.state.as_ref().is_some_and(is_alive)
}

/// Only root can see the files.
pub(super) fn output_kept_since(inspect: &ContainerInspectResponse) -> Option<Timestamp> {
    let started_at = Timestamp::parse(inspect.state.as_ref()?.started_at.as_deref()?)?;
    rotation::kept_since(Path::new(inspect.log_path.as_deref()?), started_at)
}

pub(super) fn addresses(inspect: &ContainerInspectResponse) -> Vec<String> {
    let networks = inspect.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
    let mut found: Vec<String> = networks
        .into_iter()
        .flat_map(|networks| networks.values().filter_map(|network| network.ip_address.clone()))
        .filter(|address| !address.is_empty())
        .collect();
    found.sort();
    found
}
