//! Keeps the containers of a project from the apps that they share no segment with, and internal ones from all else.
//!
//! The host of the client enforces this, before the packet is sent on to a container, the proxy or another host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::project_rules::{ClosedPorts, set};
use crate::ProjectTasks;
use platformd_core::domain::{AppId, Membership, PROJECT_ADDRESSES};
use platformd_core::protocol::{ContainerNetwork, ProjectApp, RESOLVER_PORT};

/// Of one project on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barriers {
    network: ContainerNetwork,
    clients: BTreeMap<Membership, Clients>,
}

/// The containers with one membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Clients {
    addresses: BTreeSet<Ipv4Addr>,
    /// The addresses of the apps, instances and containers that they reach.
    reached: BTreeSet<Ipv4Addr>,
    /// The private ports of the project's other apps.
    closed: ClosedPorts,
}

impl Barriers {
    /// `None` if all `apps` of the project reach everything. `all` has those of every project and the runs of jobs.
    pub(super) fn plan(
        apps: &[&ProjectApp],
        all: &BTreeMap<&AppId, &ProjectApp>,
        (network, local): (ContainerNetwork, &ProjectTasks),
        close: impl Fn(&AppId, &mut ClosedPorts),
    ) -> Option<Self> {
        if apps.iter().all(|app| app.membership.is_default()) {
            return None;
        }
        let containers = local.iter().filter_map(|(task, address)| {
            let address = address.filter(|address| network.contains((*address).into()))?;
            Some((&all.get(&task.app()?)?.membership, address))
        });
        let containers: Vec<(&Membership, Ipv4Addr)> = containers.collect();
        let mut clients: BTreeMap<Membership, Clients> = BTreeMap::new();
        for (membership, address) in &containers {
            clients.entry((*membership).clone()).or_default().addresses.insert(*address);
        }
        for (own, Clients { reached, closed, .. }) in &mut clients {
            reached
                .extend(containers.iter().filter(|(other, _)| own.meets(other)).map(|(_, address)| address));
            for app in apps {
                if own.meets(&app.membership) {
                    let instances =
                        app.tasks.iter().filter_map(|it| Some(it.task.parts()?.0.project_address()));
                    reached.extend(instances.chain([app.app.project_address()]));
                } else {
                    close(&app.app, closed);
                }
            }
        }
        Some(Self { network, clients })
    }

    /// A container whose address is not known yet reaches only the name server.
    pub(super) fn rules(&self, bridge: &str, machines: &BTreeSet<IpAddr>) -> Vec<String> {
        let ContainerNetwork { gateway, prefix_length } = self.network;
        let from = format!("iifname \"{bridge}\"");
        let mut rules = vec![
            format!("{from} ct state established,related accept"),
            format!("{from} ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {RESOLVER_PORT} accept"),
            // The agent probes this address, which no app has, to find other firewalls.
            format!("{from} ip daddr {} tcp dport 1 accept", PROJECT_ADDRESSES.network()),
        ];
        for (membership, Clients { addresses, reached, closed }) in &self.clients {
            let Some((addresses, reached)) = set(addresses.iter()).zip(set(reached.iter())) else { continue };
            let from = format!("{from} ip saddr {addresses}");
            rules.push(format!("{from} ip daddr {reached} accept"));
            if !membership.is_internal {
                rules.extend(
                    closed.conditions(machines).iter().map(|condition| format!("{from} {condition} drop")),
                );
                rules.push(format!("{from} ip daddr {gateway} accept"));
                rules.push(format!(
                    "{from} ip daddr != {gateway}/{prefix_length} ip daddr != {PROJECT_ADDRESSES} accept"
                ));
            }
        }
        rules.push(format!("{from} drop"));
        rules
    }
}
