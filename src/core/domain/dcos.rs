//! What a definition from DC/OS asks for, and gets in another way.

use super::{AppId, Network, RunSpec};

/// The overlay network of DC/OS. Its containers join Docker's bridge.
pub const DCOS_NETWORK: &str = "dcos";

impl RunSpec {
    pub fn differences_from_dcos(&self, app: &AppId) -> Vec<String> {
        let is_overlay = |it: &Network| matches!(it, Network::Named { name, .. } if name == DCOS_NETWORK);
        let overlay = self.networks.iter().any(is_overlay).then(|| {
            format!("the network {DCOS_NETWORK} of {app} is Docker's bridge here, so other machines reach only its ports with a hostPort")
        });
        let of_host = self.port_definitions.iter().map(|port| &port.labels);
        let labels =
            of_host.chain(self.container.iter().flat_map(|it| &it.port_mappings).map(|port| &port.labels));
        let vips = labels.flatten().filter(|(name, _)| name.starts_with("VIP_")).map(|(_, vip)| {
            format!("the VIP {vip:.100} of {app} is not served; let its clients use the service port, or the app's name in DNS")
        });
        overlay.into_iter().chain(vips).collect()
    }
}
