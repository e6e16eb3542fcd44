//! The bridges that container engines have created on this host.

use ipnet::Ipv4Net;

/// Starts the names of the networks that agents create for projects, and of their bridges.
pub const PROJECT_BRIDGE_PREFIX: &str = "pd-";

/// Those that Docker, Podman or an agent has named, each with the name of its interface.
pub fn container_bridges() -> Vec<(String, Ipv4Net)> {
    attached_networks().into_iter().filter(|(interface, _)| is_bridge(interface)).collect()
}

/// The networks that this host reaches without a router, each with the name of its interface.
pub fn attached_networks() -> Vec<(String, Ipv4Net)> {
    let routes = super::proc_files::routes().into_iter();
    let attached = routes.filter(|route| route.gateway.is_unspecified() && !route.mask.is_unspecified());
    attached.filter_map(|it| Some((it.iface, Ipv4Net::with_netmask(it.destination, it.mask).ok()?))).collect()
}

fn is_bridge(interface: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    interface == "docker0"
        || ["br-", PROJECT_BRIDGE_PREFIX].iter().any(|it| interface.strip_prefix(it).is_some_and(is_id))
        || interface.trim_start_matches("cni-").starts_with("podman")
}
