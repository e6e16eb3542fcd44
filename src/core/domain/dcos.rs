//! What a definition from DC/OS asks for: its default network, and addresses that stand for a port of an app.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::project_network::hashed_address;
use super::{AppId, Network, Port, RunSpec};

/// The overlay network of DC/OS. Its containers join Docker's bridge.
pub const DCOS_NETWORK: &str = "dcos";
/// Follows the name of a VIP in DNS.
pub const VIP_DOMAIN: &str = ".marathon.l4lb.thisdcos.directory";
/// Beside those of projects. These have no blackhole route, since the host itself connects to them, too.
pub const VIP_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(248, 0, 0, 0), 6);

const VIPS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 200;

/// A name and a port that lead to a service port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vip {
    pub name: String,
    pub port: u16,
}

impl Vip {
    /// `/shop/orders:8080` has the name `shoporders`, as in DC/OS.
    fn parse(text: &str) -> Option<Self> {
        let (name, port) = text.rsplit_once(':')?;
        let is_kept = |it: &char| it.is_ascii_alphanumeric() || matches!(it, '-' | '.');
        let is_address = name.contains(':') || name.parse::<Ipv4Addr>().is_ok();
        let name = String::from_iter(name.chars().filter(is_kept)).to_ascii_lowercase();
        let port = port.parse().ok().filter(|port| *port != 0)?;
        (!is_address && (1..=NAME_BYTES_MAX).contains(&name.len())).then_some(Self { name, port })
    }

    /// Clients keep it, so it must never change.
    pub fn address(&self) -> Ipv4Addr {
        hashed_address(&self.name, VIP_ADDRESSES)
    }
}

impl Network {
    pub fn is_dcos(&self) -> bool {
        matches!(self, Self::Named { name, .. } if name == DCOS_NETWORK)
    }
}

fn vip_labels<'a>(port: &Port<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    port.labels.iter().filter(|(name, _)| name.starts_with("VIP_")).map(|(_, text)| text.as_str())
}

impl RunSpec {
    /// The apps of a project have its names instead, which follow its segments.
    pub fn vips(&self, port: &Port<'_>) -> Vec<Vip> {
        let labels = vip_labels(port).take(VIPS_MAX).filter(|_| !self.is_on_project_network());
        labels.filter_map(Vip::parse).collect()
    }

    pub fn differences_from_dcos(&self, app: &AppId) -> Vec<String> {
        let overlay = self.networks.iter().any(Network::is_dcos).then(|| {
            format!("the network {DCOS_NETWORK} of {app} is Docker's bridge here, so other machines do not reach the addresses of its containers")
        });
        let of_port = |port: Port<'_>| -> Vec<String> {
            let describe = |(position, text): (usize, &str)| {
                let problem = if Vip::parse(text).is_none() {
                    "is not served; give it a name and a port, as in /orders:8080".to_owned()
                } else if position >= VIPS_MAX {
                    format!("is not served; a port can have {VIPS_MAX}")
                } else if self.is_on_project_network() {
                    "is not served; use the app's name in its project".to_owned()
                } else if port.host_port.is_none() {
                    "is not served; set the hostPort of its port to 0".to_owned()
                } else if self.traffic_mode(&port).is_none() {
                    format!("is not served, like its service port; set PLATFORMD_{}_MODE", port.index)
                } else {
                    let group = self.marathon_lb_group(port.index)?;
                    format!("is served only on agents with --ingress-group {group:.100}")
                };
                Some(format!("the VIP {text:.100} of {app} {problem}"))
            };
            vip_labels(&port).take(VIPS_MAX + 1).enumerate().filter_map(describe).collect()
        };
        overlay.into_iter().chain(self.ports().flat_map(of_port)).collect()
    }
}
