//! The bridges that container engines have created on this host.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Each with the name of its interface.
pub fn container_bridges() -> Vec<(String, Ipv4Net)> {
    std::fs::read_to_string("/proc/net/route").unwrap_or_default().lines().filter_map(bridge).collect()
}

/// The network in a line of `/proc/net/route`, if it is on a bridge that Docker or Podman has named.
fn bridge(line: &str) -> Option<(String, Ipv4Net)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [interface, destination, "00000000", _, _, _, _, mask, ..] = fields.as_slice() else { return None };
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_bridge = *interface == "docker0"
        || interface.strip_prefix("br-").is_some_and(is_id)
        || interface.trim_start_matches("cni-").starts_with("podman");
    let address = |hex| u32::from_str_radix(hex, 16).ok().map(|bits| Ipv4Addr::from(bits.to_ne_bytes()));
    let network = Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?;
    (is_bridge && network.prefix_len() > 0).then(|| ((*interface).to_owned(), network))
}
