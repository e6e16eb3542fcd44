//! Warns about upgrades that cannot be judged.

use crate::domain::RunSpec;

/// A warning if an upgrade to `spec` is judged by its requests, but proxies cannot see those of some ports.
pub(super) fn unjudged_ports(spec: &RunSpec) -> Option<String> {
    let mut ports = spec.routed_ports();
    ports.retain(|port| !port.mode.has_requests() && spec.upgrade.options.judges_requests());
    let first = ports.first()?.index;
    let names: Vec<String> =
        ports.iter().map(|port| format!("{} ({})", port.service_port, port.mode.as_str())).collect();
    Some(format!(
        "the upgrade is not judged by the traffic of service port {}; if that is HTTP, set the label PLATFORMD_{first}_MODE=http",
        names.join(", ")
    ))
}
