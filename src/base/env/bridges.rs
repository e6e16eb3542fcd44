//! The bridges that container engines have created on this host.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Starts the names of the networks that agents create for projects, and of their bridges.
pub const PROJECT_BRIDGE_PREFIX: &str = "pd-";

/// Those that Docker, Podman or an agent has named, each with the name of its interface.
pub fn container_bridges() -> Vec<(String, Ipv4Net)> {
    attached_networks().into_iter().filter(|(interface, _)| is_bridge(interface)).collect()
}

/// The networks that this host reaches without a router, each with the name of its interface.
pub fn attached_networks() -> Vec<(String, Ipv4Net)> {
    std::fs::read_to_string("/proc/net/route").unwrap_or_default().lines().filter_map(attached).collect()
}

fn is_bridge(interface: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    interface == "docker0"
        || ["br-", PROJECT_BRIDGE_PREFIX].iter().any(|it| interface.strip_prefix(it).is_some_and(is_id))
        || interface.trim_start_matches("cni-").starts_with("podman")
}

/// The network in a line of `/proc/net/route`.
fn attached(line: &str) -> Option<(String, Ipv4Net)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [interface, destination, "00000000", _, _, _, _, mask, ..] = fields.as_slice() else { return None };
    let address = |hex| u32::from_str_radix(hex, 16).ok().map(|bits| Ipv4Addr::from(bits.to_ne_bytes()));
    let network = Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?;
    (network.prefix_len() > 0).then(|| ((*interface).to_owned(), network))
}
