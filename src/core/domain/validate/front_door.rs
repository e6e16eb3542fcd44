//! Validates the labels for redirects, protection and sticky sessions. An empty value is an error, since it may be what an
//! unset variable has left of a protection.

use super::shortened;
use crate::domain::host_route::{entries, parse_path};
use crate::domain::routed_port::OWN_PREFIX;
use crate::domain::{
    HOST_ROUTES_MAX, HostRoute, Port, PortHost, PortProtocol, RunSpec, TrafficMode, Violation,
    parse_networks, parse_secret_name,
};

const PATHS_MAX: usize = 32;

pub(super) fn check(
    spec: &RunSpec,
    (index, mode): (usize, TrafficMode),
    name: &str,
    value: &str,
) -> Result<(), String> {
    match name {
        _ if entries(value).next().is_none() => {
            return Err("is empty; give it a value, or remove it".to_owned());
        }
        "STICKY" | "HTTPS_REDIRECT" if value.eq_ignore_ascii_case("false") => return Ok(()),
        "STICKY" | "HTTPS_REDIRECT" if !value.eq_ignore_ascii_case("true") => {
            return Err(format!("expected true or false, not '{}'", shortened(value)));
        }
        "RESPONSE_TIMEOUT" if crate::domain::protection::parse_response_timeout(value).is_none() => {
            return Err(format!("expected 1 to 86400 seconds, not '{}'", shortened(value)));
        }
        "ALLOW_FROM" => return parse_networks(value).map(drop).map_err(|_| expected_networks(value)),
        "BASIC_AUTH" => drop(parse_secret_name(value)?),
        "PROTECTED_PATHS" => check_paths(spec, index, value)?,
        "REDIRECT_FROM" => check_redirects(spec, index, value)?,
        _ => {}
    }
    if mode.has_requests() {
        return Ok(());
    }
    let mode = mode.as_str();
    Err(format!(
        "needs the mode http or grpc, but port {index} has {mode}; give it a host name, or set {OWN_PREFIX}{index}_MODE=http"
    ))
}

fn expected_networks(value: &str) -> String {
    let expected = "at most 256 addresses or networks, such as 10.0.0.0/24,192.0.2.7";
    format!("expected {expected}, not '{}'", shortened(value))
}

fn check_paths(spec: &RunSpec, index: usize, list: &str) -> Result<(), String> {
    if let Some(path) = entries(list).find(|path| parse_path(path).is_err()) {
        Err(format!("'{}' is not a path; expected a list such as /admin,/metrics", shortened(path)))
    } else if entries(list).count() > PATHS_MAX {
        Err(format!("has more than {PATHS_MAX} paths; use shorter ones, which cover more"))
    } else if spec.protection(index).is_none() {
        Err(format!(
            "protects nothing by itself; add {OWN_PREFIX}{index}_BASIC_AUTH or {OWN_PREFIX}{index}_ALLOW_FROM"
        ))
    } else {
        Ok(())
    }
}

fn check_redirects(spec: &RunSpec, index: usize, list: &str) -> Result<(), String> {
    let hosts = spec.port_hosts();
    if !hosts.iter().any(|it| it.port_index == index && !it.route.host.starts_with('*')) {
        return Err(format!("port {index} has no host name to redirect to; give it one without a wildcard"));
    }
    for entry in entries(list).take(HOST_ROUTES_MAX) {
        let route = HostRoute::parse(entry).map_err(|error| format!("'{}' {error}", shortened(entry)))?;
        if !route.path.is_empty() {
            return Err(format!("'{route}' has a path; only whole host names are redirected"));
        }
        let is_taken = |it: &&PortHost| {
            it.route.host == route.host && (it.route.target.is_none() || it.port_index != index)
        };
        if let Some(host) = hosts.iter().find(is_taken) {
            return Err(format!("'{route}' already leads to port {}; remove one", host.port_index));
        }
    }
    Ok(())
}

/// Ports that lead to the same port of the container as a protected one, and are open to other machines without that
/// protection.
pub(super) fn ways_around(spec: &RunSpec) -> Vec<Violation> {
    let protected: Vec<Port<'_>> = spec.ports().filter(|port| spec.is_protected_port(port.index)).collect();
    if protected.is_empty() {
        return Vec::new();
    }
    let hosts = spec.port_hosts();
    let is_public = |port: &Port<'_>| {
        port.host_port.is_some()
            && (!spec.is_private_port(port.index) || hosts.iter().any(|it| it.port_index == port.index))
    };
    let is_same_target = |a: &Port<'_>, b: &Port<'_>| {
        let is_same_transport =
            a.transport == b.transport || [a.transport, b.transport].contains(&PortProtocol::UdpTcp);
        is_same_transport
            && a.container_port.is_some_and(|port| port != 0)
            && a.container_port == b.container_port
    };
    let way_around = |open: Port<'_>| {
        let mut same = protected.iter().filter(|port| is_same_target(port, &open));
        let port = same.find(|port| spec.protection(port.index) != spec.protection(open.index))?.index;
        let message = format!(
            "leads to the same port of the container as port {port}, without its protection; remove it, or make it private, in a Compose file with 127.0.0.1: before it"
        );
        Some(Violation::new(format!("/container/portMappings({})", open.index), message))
    };
    spec.ports().filter(is_public).filter_map(way_around).collect()
}
