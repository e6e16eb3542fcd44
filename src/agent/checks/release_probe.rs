//! Runs one attempt of the check that `core::release_check` repeats.

use std::time::Duration;

use super::check_target::CheckContext;
use super::open_ports;
use crate::core::release_check::Obstacle;
use crate::core::task_network::TaskNetwork;
use crate::driver::{CheckExit, DriverError};
use platformd_core::domain::CheckCommand;

/// Docker's default.
const IMAGE_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const NAMED_PORTS_MAX: usize = 8;

/// `None` if one of the host ports leads to an open port of the task. Without a port probe, as in the simulator, tasks have
/// no sockets and count as listening.
pub(crate) async fn check_ports(
    context: &CheckContext,
    network: &TaskNetwork,
    ports: &[u16],
) -> Option<Obstacle> {
    if ports.is_empty()
        || context.port_probe.is_none()
        || open_ports::has_open_port(context, network, ports).await
    {
        return None;
    }
    let mut inside: Vec<u16> =
        network.ports.iter().filter(|it| ports.contains(&it.host)).map(|it| it.container).collect();
    inside.sort_unstable();
    inside.dedup();
    let inside: Vec<String> = inside.iter().take(NAMED_PORTS_MAX).map(u16::to_string).collect();
    let cause = format!(
        "nothing listens on port {} of the container; listen there on 0.0.0.0, or correct or remove the port",
        inside.join(" or ")
    );
    Some(Obstacle { cause, output: String::new() })
}

/// `None` if the `HEALTHCHECK` of the image passes, or if it has none.
pub(crate) async fn check_image(context: &CheckContext, network: &TaskNetwork) -> Option<Obstacle> {
    let checked = context.driver.run_check(&network.handle, CheckCommand::Image, IMAGE_CHECK_TIMEOUT).await;
    let (how, output) = match checked {
        Ok(CheckExit { code: 0, .. }) | Err(DriverError::Refused(_)) => return None,
        Ok(CheckExit { code, output }) => (format!("exits with {code}"), output),
        Err(error) => (format!("fails: {error}"), String::new()),
    };
    let cause =
        format!("the HEALTHCHECK of its image {how} (to ignore it, set 'healthcheck: {{disable: true}}')");
    Some(Obstacle { cause, output })
}
