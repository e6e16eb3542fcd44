//! The service catalog: instances by the names under which clients find them.
//!
//! Masters compute it from the state. Agents merge the changes that the leader sends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::domain::{
    AgentId, AppId, NamedPort, Network, PortMapping, RunSpec, ServiceName, SpecVersion, TaskState, dns_label,
};
use crate::protocol::{
    AppEndpoints, CatalogChanges, EndpointGroup, EndpointStatus, Fence, InstanceEndpoint, MasterAddress, Node,
};
use crate::state::{AgentAvailability, AgentRow, ClusterState, Index, InstanceRow, Table, TaskRow};

use super::changed_apps;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Index of the state from which it was computed.
    index: u64,
    /// Whether the catalog reflects the state of an initialized cluster.
    is_known: bool,
    apps: Table<AppId, AppEndpoints>,
    nodes: Table<AgentId, Node>,
    /// The leader first.
    masters: Vec<MasterAddress>,
    apps_by_service: Index<String, AppId>,
    /// Keyed by the reversed path of the app, as in mesos-dns: `web-shop` is `/shop/web`.
    apps_by_reversed_path: Index<String, AppId>,
    nodes_by_name: Index<String, AgentId>,
    nodes_by_address: Index<IpAddr, AgentId>,
    changed_at: ChangeIndexes,
    /// Fence of the latest merged changes.
    fence: Option<Fence>,
}

/// State indexes of the latest changes, as this process has seen them. After a restart, everything counts as changed.
#[derive(Clone, Debug, Default)]
struct ChangeIndexes {
    services: Table<String, u64>,
    /// The latest change of any service.
    any_service: u64,
    /// The latest change of the list of services and tags.
    service_names: u64,
    /// The latest removal of a service.
    removal: u64,
    nodes: u64,
    masters: u64,
}

/// An instance with one of its ports, found by the name of a service.
#[derive(Clone, Copy, Debug)]
pub struct ServiceEndpoint<'a> {
    pub app: &'a AppId,
    pub service: &'a ServiceName,
    pub instance: &'a InstanceEndpoint,
    /// Position in [`EndpointGroup::ports`].
    pub port_index: usize,
    pub port: u16,
}

impl Catalog {
    pub fn of(state: &ClusterState) -> Self {
        let mut catalog = Self::default();
        catalog.update(&ClusterState::default(), state);
        catalog
    }

    /// Updates the catalog from one state to another. The cost depends on the apps and agents that changed.
    pub fn update(&mut self, old: &ClusterState, new: &ClusterState) {
        (self.index, self.is_known) = (new.index, new.cluster.is_some());
        let mut apps = changed_apps(old, new, |row| {
            let task = row.task.as_ref().filter(|task| is_listed(row, task))?;
            Some((task.attempt, row.is_ready(), task.status.ip_addresses.clone()))
        });
        for change in new.agents.changes_since(&old.agents) {
            let (before, after) = (change.before.map(|row| node(row)), change.after.map(|row| node(row)));
            if before == after {
                continue; // Most changes are about resources.
            }
            apps.extend(new.live_instances_on(change.key).map(|row| row.app.clone()));
            self.set_node(change.key, after);
        }
        for app in apps {
            self.set_app(&app, app_endpoints(new, &app));
        }
    }

    /// Index of the state from which the catalog was computed.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Whether the catalog reflects a cluster's state. False on an agent until a leader has sent the catalog.
    pub fn is_known(&self) -> bool {
        self.is_known
    }

    /// The first element of `masters` must be the leader.
    pub fn set_masters(&mut self, masters: Vec<MasterAddress>) {
        if self.masters != masters {
            self.masters = masters;
            self.changed_at.masters = self.index;
        }
    }

    fn set_node(&mut self, agent: &AgentId, node: Option<Node>) {
        let before = self.nodes.get(agent).cloned();
        if before.as_deref() == node.as_ref() {
            return;
        }
        if let Some(before) = before {
            self.nodes_by_name.remove(&before.name.to_ascii_lowercase(), agent);
            before.address.iter().for_each(|address| self.nodes_by_address.remove(address, agent));
        }
        self.changed_at.nodes = self.index;
        let Some(node) = node else {
            self.nodes.remove(agent);
            return;
        };
        self.nodes_by_name.insert(&node.name.to_ascii_lowercase(), agent.clone());
        node.address.iter().for_each(|address| self.nodes_by_address.insert(address, agent.clone()));
        self.nodes.insert(agent.clone(), node);
    }

    fn set_app(&mut self, app: &AppId, endpoints: Option<AppEndpoints>) {
        let before = self.apps.get(app).cloned();
        if before.as_deref() == endpoints.as_ref() {
            return;
        }
        let index = self.index;
        let (old, new) = (before.as_deref().map(services), endpoints.as_ref().map(services));
        let (old, new) = (old.unwrap_or_default(), new.unwrap_or_default());
        if old != new {
            self.changed_at.service_names = index;
        }
        self.changed_at.any_service = index;
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            self.apps_by_service.remove(name, app);
            self.changed_at.services.insert(name.clone(), index);
            if self.apps_by_service.get(name).is_empty() {
                self.changed_at.services.remove(name);
                self.changed_at.removal = index;
            }
        }
        for name in new.into_keys() {
            self.apps_by_service.insert(&name, app.clone());
            self.changed_at.services.insert(name, index);
        }
        let reversed_path = reversed_path(app);
        match endpoints {
            Some(endpoints) => {
                reversed_path.iter().for_each(|name| self.apps_by_reversed_path.insert(name, app.clone()));
                self.apps.insert(app.clone(), endpoints);
            }
            None => {
                reversed_path.iter().for_each(|name| self.apps_by_reversed_path.remove(name, app));
                self.apps.remove(app);
            }
        }
    }

    /// The changes that update an agent's copy from `old`. The full catalog if `old` is `None`.
    pub fn changes_since(&self, old: Option<&Self>, fence: Fence) -> CatalogChanges {
        let empty = Self::default();
        let before = old.unwrap_or(&empty);
        let mut changes = CatalogChanges::new(fence, old.is_none());
        changes.masters = (self.masters != before.masters).then(|| self.masters.clone());
        for change in self.apps.changes_since(&before.apps) {
            match (change.before, change.after) {
                (Some(before), Some(after)) if is_same_for_agents(before, after) => {}
                (_, Some(after)) => changes.apps.push(Arc::clone(after)),
                (_, None) => changes.removed_apps.push(change.key.clone()),
            }
        }
        for change in self.nodes.changes_since(&before.nodes) {
            match change.after {
                Some(node) => changes.nodes.push(Node::clone(node)),
                None => changes.removed_nodes.push(change.key.clone()),
            }
        }
        changes
    }

    /// Ignores changes that are older than this copy, and incremental changes before the first full catalog.
    pub fn merge(&mut self, changes: CatalogChanges) {
        match &self.fence {
            Some(current) if !changes.fence.is_at_least(current) => return,
            None if !changes.full => return,
            _ => {}
        }
        if changes.full {
            *self = Self::default();
        }
        (self.index, self.is_known) = (changes.fence.index, true);
        self.fence = Some(changes.fence);
        for app in changes.removed_apps {
            self.set_app(&app, None);
        }
        for endpoints in changes.apps {
            self.set_app(&endpoints.app.clone(), Some(Arc::unwrap_or_clone(endpoints)));
        }
        for agent in changes.removed_nodes {
            self.set_node(&agent, None);
        }
        for node in changes.nodes {
            self.set_node(&node.agent.clone(), Some(node));
        }
        if let Some(masters) = changes.masters {
            self.set_masters(masters);
        }
    }

    /// Endpoints of a service, including those that receive no requests. Omits ports to which clients cannot connect.
    pub fn service<'a>(&'a self, name: &'a str) -> impl Iterator<Item = ServiceEndpoint<'a>> {
        let apps = self.apps_by_service.get(name).iter().filter_map(|app| self.apps.get(app));
        apps.flat_map(|endpoints| endpoints.endpoints()).filter(move |endpoint| endpoint.service.name == name)
    }

    /// Names of all services with their tags.
    pub fn services(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (name, tags) in self.apps.values().flat_map(|endpoints| services(endpoints)) {
            all.entry(name).or_default().extend(tags);
        }
        all
    }

    /// Endpoints of all services, as in [`Catalog::service`].
    pub fn endpoints(&self) -> impl Iterator<Item = ServiceEndpoint<'_>> {
        self.apps.values().flat_map(|endpoints| endpoints.endpoints())
    }

    pub fn app(&self, app: &AppId) -> Option<&AppEndpoints> {
        self.apps.get(app).map(|endpoints| &**endpoints)
    }

    /// Apps whose path segments, reversed and joined with hyphens, equal `name`.
    pub fn apps_by_reversed_path(&self, name: &str) -> impl Iterator<Item = &AppEndpoints> {
        let apps = self.apps_by_reversed_path.get(name).iter();
        apps.filter_map(|app| self.app(app))
    }

    pub fn masters(&self) -> &[MasterAddress] {
        &self.masters
    }

    /// Ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().map(|node| &**node)
    }

    pub fn node(&self, agent: &AgentId) -> Option<&Node> {
        self.nodes.get(agent).map(|node| &**node)
    }

    /// Several agents may have the same host name. `name` must be in lower case.
    pub fn nodes_with_name(&self, name: &str) -> impl Iterator<Item = &Node> {
        self.nodes_by_name.get(name).iter().filter_map(|agent| self.node(agent))
    }

    pub fn nodes_with_address(&self, address: IpAddr) -> impl Iterator<Item = &Node> {
        self.nodes_by_address.get(&address).iter().filter_map(|agent| self.node(agent))
    }

    /// State index of the latest change of a service. For an unknown name, the index at which any service was last removed.
    pub fn service_changed_at(&self, name: &str) -> u64 {
        self.changed_at.services.get(name).map_or(self.changed_at.removal, |index| **index)
    }

    /// Names of the services that changed, appeared or disappeared.
    pub fn services_changed_since(&self, old: &Self) -> Vec<String> {
        self.changed_at.services.keys_changed_since(&old.changed_at.services)
    }

    /// State index of the latest change of any instance, node or master.
    pub fn changed_at(&self) -> u64 {
        self.changed_at.any_service.max(self.nodes_changed_at())
    }

    /// State index of the latest change of [`Catalog::services`].
    pub fn service_names_changed_at(&self) -> u64 {
        self.changed_at.service_names
    }

    /// State index of the latest change of nodes or masters.
    pub fn nodes_changed_at(&self) -> u64 {
        self.changed_at.nodes.max(self.changed_at.masters)
    }
}

impl AppEndpoints {
    /// One endpoint for each combination of instance, port and service.
    pub fn endpoints(&self) -> impl Iterator<Item = ServiceEndpoint<'_>> {
        self.groups.iter().flat_map(move |group| {
            group.instances.iter().chain(&group.others).flat_map(move |instance| {
                let ports = group.ports.iter().zip(&instance.ports).enumerate();
                ports.filter(|(_, (_, port))| **port != 0).flat_map(move |(port_index, (named, port))| {
                    named.services.iter().map(move |service| ServiceEndpoint {
                        app: &self.app,
                        service,
                        instance,
                        port_index,
                        port: *port,
                    })
                })
            })
        })
    }
}

/// Names and tags of the services of an app.
fn services(endpoints: &AppEndpoints) -> BTreeMap<String, BTreeSet<String>> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let ports = endpoints.groups.iter().flat_map(|group| &group.ports);
    for service in ports.flat_map(|port| &port.services) {
        all.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
    }
    all
}

/// Whether two versions differ only in data that is not sent to agents.
fn is_same_for_agents(a: &AppEndpoints, b: &AppEndpoints) -> bool {
    a.groups.len() == b.groups.len()
        && a.groups.iter().zip(&b.groups).all(|(a, b)| a.instances == b.instances && a.ports == b.ports)
}

fn reversed_path(app: &AppId) -> Option<String> {
    let segments: Vec<&str> = app.as_str().rsplit('/').filter(|segment| !segment.is_empty()).collect();
    dns_label(&segments.join("-"))
}

fn node(row: &AgentRow) -> Node {
    let info = &row.info;
    Node {
        agent: info.id.clone(),
        name: info.hostname.clone(),
        address: address(row),
        is_reachable: row.availability == AgentAvailability::Registered,
    }
}

fn address(row: &AgentRow) -> Option<IpAddr> {
    row.info
        .ip_address
        .as_deref()
        .and_then(|address| address.parse().ok())
        .or_else(|| row.info.hostname.parse().ok())
}

/// Whether an instance is in the catalog: it runs, and was not replaced while its agent was unreachable.
fn is_listed(row: &InstanceRow, task: &TaskRow) -> bool {
    task.status.state == TaskState::Running && !row.expunged && !task.inactive
}

/// How clients reach a port.
enum PortSource {
    /// Position in the host ports of the task.
    Host(usize),
    /// Port in the container, which has an address of its own.
    Container(u16),
    None,
}

struct VersionPorts {
    /// Position in the groups of the app.
    group: usize,
    sources: Vec<PortSource>,
    has_own_address: bool,
}

/// Running instances of an app. `None` if there are none, or if the app has no ports.
pub fn app_endpoints(state: &ClusterState, app: &AppId) -> Option<AppEndpoints> {
    let mut groups: Vec<EndpointGroup> = Vec::new();
    let mut versions: BTreeMap<SpecVersion, Option<VersionPorts>> = BTreeMap::new();
    for row in state.app_instances(app) {
        let Some(task) = row.task.as_ref().filter(|task| is_listed(row, task)) else { continue };
        let version = versions.entry(row.version).or_insert_with(|| {
            let spec = &state.app_version_of(row)?.spec;
            let ports = spec.named_ports(app);
            (!ports.is_empty()).then(|| version_ports(spec, ports, &mut groups))
        });
        let Some(version) = version else { continue };
        let own_address = task.status.ip_addresses.first().filter(|_| version.has_own_address);
        let own_address: Option<IpAddr> = own_address.and_then(|address| address.parse().ok());
        let port = |source: &PortSource| match source {
            PortSource::Host(index) => task.ports.get(*index).copied().unwrap_or_default(),
            PortSource::Container(port) if own_address.is_some() => *port,
            PortSource::Container(_) | PortSource::None => 0,
        };
        let status = match (row.is_ready(), state.has_traffic(row)) {
            (true, true) => EndpointStatus::Passing,
            (true, false) => EndpointStatus::Warning,
            (false, _) => EndpointStatus::Critical,
        };
        let instance = InstanceEndpoint {
            task: task.id.clone(),
            agent: task.agent.clone(),
            address: own_address.or_else(|| state.agents.get(&task.agent).and_then(|row| address(row))),
            ports: version.sources.iter().map(port).collect(),
            status,
        };
        match groups.get_mut(version.group) {
            Some(group) if status.is_passing() => group.instances.push(instance),
            Some(group) => group.others.push(instance),
            None => {}
        }
    }
    (!groups.is_empty()).then(|| AppEndpoints { app: app.clone(), groups })
}

fn version_ports(spec: &RunSpec, ports: Vec<NamedPort>, groups: &mut Vec<EndpointGroup>) -> VersionPorts {
    let group = groups.iter().position(|group| group.ports == ports).unwrap_or_else(|| {
        groups.push(EndpointGroup { ports, instances: Vec::new(), others: Vec::new() });
        groups.len() - 1
    });
    if spec.is_host_network() {
        let sources = (0..spec.port_definitions.len()).map(PortSource::Host).collect();
        return VersionPorts { group, sources, has_own_address: false };
    }
    let mappings = || spec.container.iter().flat_map(|container| &container.port_mappings);
    let has_named_network = spec.networks.iter().any(|network| matches!(network, Network::Named { .. }));
    let has_own_address = has_named_network && mappings().all(|mapping| mapping.host_port.is_none());
    let mut host_ports = 0..;
    let source = |mapping: &PortMapping| match mapping.host_port.and_then(|_| host_ports.next()) {
        Some(index) => PortSource::Host(index),
        None if has_own_address => PortSource::Container(mapping.container_port),
        None => PortSource::None,
    };
    let sources = mappings().map(source).collect();
    VersionPorts { group, sources, has_own_address }
}
