//! The firewall's rules that lead the addresses of VIPs to the service ports of this host's proxy.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use platformd_core::protocol::{ServiceRoutes, TrafficMode};

/// `listen` is the address of the service ports. Apps with the same VIP get equal shares of its connections, while they have
/// instances.
pub(super) fn rules<'a>(services: impl Iterator<Item = &'a ServiceRoutes>, listen: IpAddr) -> Vec<String> {
    let mut targets: BTreeMap<(Ipv4Addr, &str, u16), Vec<&ServiceRoutes>> = BTreeMap::new();
    for service in services {
        let protocol = if service.mode == TrafficMode::Udp { "udp" } else { "tcp" };
        for vip in &service.exposure.vips {
            targets.entry((vip.address(), protocol, vip.port)).or_default().push(service);
        }
    }
    // A proxy on loopback also listens on the gateways, which is where a redirect leads.
    let action = match listen {
        IpAddr::V4(own) if !own.is_unspecified() && !own.is_loopback() => format!("dnat ip to {own}"),
        _ => "redirect to ".to_owned(),
    };
    let mut rules = Vec::new();
    for ((address, protocol, port), mut services) in targets {
        if services.iter().any(|it| !it.endpoints.is_empty()) {
            services.retain(|it| !it.endpoints.is_empty());
        }
        for (after, ServiceRoutes { service_port, .. }) in services.into_iter().enumerate().rev() {
            let share =
                if after == 0 { String::new() } else { format!("numgen random mod {} == 0", after + 1) };
            rules.push(format!("ip daddr {address} {protocol} dport {port} {share} {action}:{service_port}"));
        }
    }
    rules
}
