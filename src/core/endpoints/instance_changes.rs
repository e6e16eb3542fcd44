//! Finds the instances whose entries in the service catalog may differ between two states, and computes these entries.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::catalog_app::CatalogApp;
use crate::domain::{AgentId, AppId, NamedPort, Network, Port, RunSpec, SpecVersion, TaskId, TaskState};
use crate::protocol::{EndpointStatus, InstanceEndpoint};
use crate::state::{AgentRow, AppRow, ClusterState, InstanceRow, TaskRow};

/// An instance that is in the catalog, with its task.
type ListedInstance<'a> = (&'a InstanceRow, &'a TaskRow);

/// The changes of one app.
#[derive(Default)]
pub(super) struct InstanceChanges<'a> {
    removed: Vec<&'a TaskId>,
    /// May contain an instance twice, and instances that did not change.
    updated: Vec<ListedInstance<'a>>,
}

/// Visits all instances of an app only if it was created or removed, or if its requests move to other versions.
pub(super) fn instance_changes<'a>(
    old: &'a ClusterState,
    new: &'a ClusterState,
    changed_agents: &[&'a AgentId],
) -> BTreeMap<&'a AppId, InstanceChanges<'a>> {
    let mut apps: BTreeMap<&AppId, InstanceChanges<'_>> = BTreeMap::new();
    let relevant = |(row, task): ListedInstance<'a>| {
        (&task.id, row.version, row.is_ready(), was_ready(row, task), &task.status.ip_addresses)
    };
    for change in new.instances.changes_since(&old.instances) {
        let before = change.before.and_then(|row| listed(row));
        let after = change.after.and_then(|row| listed(row));
        if before.map(relevant) == after.map(relevant) {
            continue;
        }
        if let Some((row, task)) = before
            && after.is_none_or(|(_, next)| next.id != task.id)
        {
            apps.entry(&row.app).or_default().removed.push(&task.id);
        }
        if let Some((row, task)) = after {
            apps.entry(&row.app).or_default().updated.push((row, task));
        }
    }
    let traffic = |row: &'a Arc<AppRow>| row.rollout.as_ref().map(|rollout| &rollout.traffic);
    let switched = new.apps.changes_since(&old.apps).into_iter();
    let switched = switched.filter(|change| change.before.map(traffic) != change.after.map(traffic));
    let of_apps = switched.flat_map(|change| new.app_instances(change.key));
    let of_agents = changed_agents.iter().flat_map(|agent| new.live_instances_on(agent));
    for (row, task) in of_apps.chain(of_agents).filter_map(listed) {
        apps.entry(&row.app).or_default().updated.push((row, task));
    }
    apps
}

impl InstanceChanges<'_> {
    /// Returns whether `app` has changed.
    pub(super) fn apply(&self, state: &ClusterState, app: &mut CatalogApp) -> bool {
        let mut has_changed = false;
        let mut versions: BTreeMap<SpecVersion, Option<VersionPorts>> = BTreeMap::new();
        // Adjacent instances are often on the same agent.
        let mut last: Option<(&AgentId, Option<IpAddr>)> = None;
        for (row, task) in &self.updated {
            last.take_if(|(agent, _)| **agent != task.agent);
            let look_up = || (&task.agent, state.agents.get(&task.agent).and_then(|row| agent_address(row)));
            let (_, agent_address) = *last.get_or_insert_with(look_up);
            let ports = || Some(VersionPorts::of(&state.app_version_of(row)?.spec, &row.app));
            has_changed |= match versions.entry(row.version).or_insert_with(ports) {
                Some(ports) => app.insert(&ports.names, ports.endpoint(state, row, task, agent_address)),
                None => app.remove(&task.id),
            };
        }
        for task in &self.removed {
            has_changed |= app.remove(task);
        }
        has_changed
    }
}

/// An instance of an app is in the catalog if it runs, and was not replaced while its agent was unreachable.
fn listed(row: &InstanceRow) -> Option<ListedInstance<'_>> {
    let task = row.task.as_ref().filter(|task| task.status.state == TaskState::Running && !task.inactive)?;
    (!row.expunged && row.owner().has_endpoints()).then_some((row, task))
}

/// Whether the instance is ready, or was when its agent became unreachable.
fn was_ready(row: &InstanceRow, task: &TaskRow) -> bool {
    row.may_take_traffic() && task.status.ready
}

pub(super) fn agent_address(row: &AgentRow) -> Option<IpAddr> {
    let address = row.info.ip_address.as_deref().and_then(|address| address.parse().ok());
    address.or_else(|| row.info.hostname.parse().ok())
}

/// How clients reach a port.
enum PortSource {
    /// Position in the host ports of the task.
    Host(usize),
    /// Port in the container, which has an address of its own.
    Container(u16),
    None,
}

/// The ports of one version of an app.
struct VersionPorts {
    names: Arc<[NamedPort]>,
    sources: Vec<PortSource>,
    has_own_address: bool,
}

impl VersionPorts {
    fn of(spec: &RunSpec, app: &AppId) -> Self {
        let names = spec.named_ports(app).into();
        let has_named_network = spec.networks.iter().any(|network| matches!(network, Network::Named { .. }));
        let has_own_address = has_named_network && spec.ports().all(|port| port.host_port.is_none());
        let source = |port: Port<'_>| match (port.host_port, port.container_port) {
            (Some(host_port), _) => PortSource::Host(host_port.index),
            (None, Some(number)) if has_own_address => PortSource::Container(number),
            (None, _) => PortSource::None,
        };
        Self { names, sources: spec.ports().map(source).collect(), has_own_address }
    }

    fn endpoint(
        &self,
        state: &ClusterState,
        row: &InstanceRow,
        task: &TaskRow,
        agent_address: Option<IpAddr>,
    ) -> InstanceEndpoint {
        let own_address = task.status.ip_addresses.first().filter(|_| self.has_own_address);
        let own_address: Option<IpAddr> = own_address.and_then(|address| address.parse().ok());
        let port = |source: &PortSource| match source {
            PortSource::Host(index) => task.ports.get(*index).copied().unwrap_or_default(),
            PortSource::Container(port) if own_address.is_some() => *port,
            PortSource::Container(_) | PortSource::None => 0,
        };
        let status = match row.is_ready() {
            true if state.has_traffic(row) => EndpointStatus::Passing,
            true => EndpointStatus::NoTraffic,
            false if was_ready(row, task) && state.has_traffic(row) => EndpointStatus::Unreachable,
            false => EndpointStatus::Critical,
        };
        InstanceEndpoint {
            task: task.id.clone(),
            agent: task.agent.clone(),
            address: own_address.or(agent_address),
            ports: self.sources.iter().map(port).collect(),
            status,
        }
    }
}
