//! The host names that lead to an app, and the hosts that belong to the cluster.

use std::collections::BTreeSet;

use crate::domain::{AppVersion, HostRoute, RoutedPort};
use crate::state::ClusterState;

/// Which host names apps have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppHosts {
    #[default]
    OfLabels,
    /// In `platformd dev`, an app also has `NAME.localhost`, unless a label names this host.
    WithLocalhost,
}

impl AppHosts {
    /// The routes of one version of an app, each with its port. Those of labels come first.
    pub fn of(self, state: &ClusterState, version: &AppVersion) -> Vec<(RoutedPort, HostRoute)> {
        let spec = &version.spec;
        let hosts = spec.port_hosts();
        if hosts.is_empty() && self == Self::OfLabels {
            return Vec::new();
        }
        let ports = spec.routed_ports();
        let port = |index| ports.iter().copied().find(|port| port.index == index);
        let labelled = hosts.into_iter().filter_map(|host| Some((port(host.port_index)?, host.route)));
        let localhost = || {
            let (port, route) = spec.localhost_route(&version.app)?;
            let is_free = state.apps_with_route(&route).next().is_none();
            is_free.then_some((port, route))
        };
        labelled.chain((self == Self::WithLocalhost).then(localhost).flatten()).collect()
    }
}

/// Names and addresses of all agents and `masters`, sorted, and then the trusted networks.
pub fn cluster_hosts(state: &ClusterState, masters: &[String]) -> Vec<String> {
    let agents = state.agents.values().flat_map(|row| row.info.ip_address.iter().chain([&row.info.hostname]));
    let hosts: BTreeSet<&String> = agents.chain(masters).collect();
    let trusted = state.trusted_networks().into_iter().map(|network| network.trunc().to_string());
    hosts.into_iter().cloned().chain(trusted).collect()
}
