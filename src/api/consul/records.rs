//! Nodes, services and checks of the catalog in Consul's JSON.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};

use platformd_core::domain::{AgentId, DatacenterName, dns_label};
use platformd_core::endpoints::{Catalog, CatalogApp, ServiceEndpoint};
use platformd_core::protocol::{EndpointStatus, MasterAddress, Node};
use platformd_core::state::ClusterState;

/// Name of the service whose instances are the masters.
pub(super) const CONSUL: &str = "consul";

/// The check that tells whether a node is reachable. Some clients look for this id.
pub(super) const NODE_CHECK: &str = "serfHealth";

/// A machine with an agent or a master.
#[derive(Clone, Debug)]
pub(super) struct NodeRecord {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) address: String,
    pub(super) datacenter: DatacenterName,
    /// Attributes of the agent.
    meta: BTreeMap<String, String>,
    is_reachable: bool,
}

/// An instance of a service with its node.
#[derive(Clone, Debug)]
pub(super) struct ServiceRecord {
    pub(super) node: NodeRecord,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) tags: Vec<String>,
    pub(super) address: String,
    pub(super) port: u16,
    meta: BTreeMap<String, String>,
    pub(super) status: EndpointStatus,
    changed_at: u64,
}

impl NodeRecord {
    fn of(node: &Node, catalog: &Catalog, state: &ClusterState) -> Self {
        let attributes = state.agents.get(&node.agent).map(|row| &row.info.attributes);
        let meta = attributes.into_iter().flatten().map(|(name, value)| (name.clone(), value.to_string()));
        Self {
            id: node.agent.to_string(),
            name: node.name.clone(),
            address: node.address.map_or_else(|| node.name.clone(), |address| address.to_string()),
            datacenter: catalog.datacenter().clone(),
            meta: catalog.imported_attributes(&node.agent).cloned().unwrap_or_else(|| meta.collect()),
            is_reachable: node.is_reachable,
        }
    }

    /// The node of a master. If an agent runs on the same machine, this is the agent's node.
    fn of_master(master: &MasterAddress, catalog: &Catalog, state: &ClusterState) -> Self {
        let address: Option<IpAddr> = master.host.parse().ok();
        if let Some(node) = address.and_then(|address| catalog.nodes_with_address(address).next()) {
            return Self::of(node, catalog, state);
        }
        Self {
            id: format!("{:08x}-0000-0000-0000-000000000000", master.node & 0xffff_ffff),
            name: master.host.clone(),
            address: master.host.clone(),
            datacenter: catalog.datacenter().clone(),
            meta: BTreeMap::new(),
            is_reachable: master.is_reachable,
        }
    }

    /// Whether the node has all of the metadata in `filters`, which are like `rack:r1`.
    pub(super) fn matches(&self, filters: &[&str]) -> bool {
        filters.iter().all(|filter| {
            let (name, value) = filter.split_once(':').unwrap_or((filter, ""));
            self.meta.get(name).is_some_and(|own| value.is_empty() || own == value)
        })
    }

    pub(super) fn json(&self, changed_at: u64) -> Value {
        json!({
            "ID": self.id,
            "Node": self.name,
            "Address": self.address,
            "Datacenter": self.datacenter,
            "TaggedAddresses": { "lan": self.address, "wan": self.address },
            "Meta": self.meta,
            "CreateIndex": changed_at,
            "ModifyIndex": changed_at,
        })
    }

    pub(super) fn check_json(&self, changed_at: u64) -> Value {
        let output =
            if self.is_reachable { "Agent alive and reachable" } else { "Agent not live or unreachable" };
        json!({
            "Node": self.name,
            "CheckID": NODE_CHECK,
            "Name": "Serf Health Status",
            "Status": self.status().as_str(),
            "Notes": "",
            "Output": output,
            "ServiceID": "",
            "ServiceName": "",
            "ServiceTags": [],
            "Type": "",
            "Definition": {},
            "CreateIndex": changed_at,
            "ModifyIndex": changed_at,
        })
    }

    pub(super) fn status(&self) -> EndpointStatus {
        if self.is_reachable { EndpointStatus::Passing } else { EndpointStatus::Critical }
    }
}

/// Nodes of all agents, and of masters on machines without an agent, sorted by name.
pub(super) fn nodes(catalog: &Catalog, state: &ClusterState) -> Vec<NodeRecord> {
    let masters = catalog.masters().iter().map(|master| NodeRecord::of_master(master, catalog, state));
    let mut nodes: Vec<NodeRecord> =
        catalog.nodes().map(|node| NodeRecord::of(node, catalog, state)).chain(masters).collect();
    nodes.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    nodes.dedup_by(|a, b| a.id == b.id);
    nodes
}

impl ServiceRecord {
    fn of(endpoint: ServiceEndpoint<'_>, catalog: &Catalog, state: &ClusterState) -> Option<Self> {
        let ServiceEndpoint { app, service, instance, port_index, port } = endpoint;
        let node = NodeRecord::of(catalog.node(&instance.agent)?, catalog, state);
        let mut meta = service.meta.clone();
        meta.insert("marathon-app".to_owned(), app.to_string());
        meta.insert("marathon-task".to_owned(), instance.task.to_string());
        if let Some((row, _)) = state.task(&instance.task) {
            meta.insert("version".to_owned(), row.version.to_string());
        }
        Some(Self {
            id: format!("{}_{port_index}", instance.task),
            name: service.name.clone(),
            tags: service.tags.clone(),
            address: instance.address.map_or_else(|| node.name.clone(), |address| address.to_string()),
            port,
            meta,
            status: instance.status,
            changed_at: catalog.service_changed_at(&service.name),
            node,
        })
    }

    /// A master's HTTP API, as an instance of the service [`CONSUL`].
    fn of_master(master: &MasterAddress, catalog: &Catalog, state: &ClusterState) -> Self {
        Self {
            node: NodeRecord::of_master(master, catalog, state),
            id: master_service_id(master.node),
            name: CONSUL.to_owned(),
            tags: Vec::new(),
            address: master.host.clone(),
            port: master.http_port,
            meta: BTreeMap::new(),
            status: if master.is_reachable { EndpointStatus::Passing } else { EndpointStatus::Critical },
            changed_at: catalog.nodes_changed_at(),
        }
    }

    /// As in `/v1/catalog/service/NAME`.
    pub(super) fn catalog_json(&self) -> Value {
        let node = &self.node;
        json!({
            "ID": node.id,
            "Node": node.name,
            "Address": node.address,
            "Datacenter": node.datacenter,
            "TaggedAddresses": { "lan": node.address, "wan": node.address },
            "NodeMeta": node.meta,
            "ServiceKind": "",
            "ServiceID": self.id,
            "ServiceName": self.name,
            "ServiceTags": self.tags,
            "ServiceAddress": self.address,
            "ServiceWeights": { "Passing": 1, "Warning": 1 },
            "ServiceMeta": self.meta,
            "ServicePort": self.port,
            "ServiceEnableTagOverride": false,
            "CreateIndex": self.changed_at,
            "ModifyIndex": self.changed_at,
        })
    }

    pub(super) fn service_json(&self) -> Value {
        json!({
            "ID": self.id,
            "Service": self.name,
            "Tags": self.tags,
            "Address": self.address,
            "Meta": self.meta,
            "Port": self.port,
            "Weights": { "Passing": 1, "Warning": 1 },
            "EnableTagOverride": false,
            "CreateIndex": self.changed_at,
            "ModifyIndex": self.changed_at,
        })
    }

    /// As in `/v1/health/service/NAME`.
    pub(super) fn health_json(&self) -> Value {
        json!({
            "Node": self.node.json(self.changed_at),
            "Service": self.service_json(),
            "Checks": [self.node.check_json(self.changed_at), self.check_json()],
        })
    }

    pub(super) fn check_json(&self) -> Value {
        let output = match self.status {
            EndpointStatus::Passing => "",
            _ if self.name == CONSUL => "the master does not answer; see platformd members list",
            EndpointStatus::NoTraffic => "ready, but receives no requests during this upgrade",
            EndpointStatus::Unreachable | EndpointStatus::Critical => {
                "not ready for requests; see platformd explain"
            }
        };
        json!({
            "Node": self.node.name,
            "CheckID": self.check_id(),
            "Name": format!("Service '{}' check", self.name),
            "Status": self.status.as_str(),
            "Notes": "",
            "Output": output,
            "ServiceID": self.id,
            "ServiceName": self.name,
            "ServiceTags": self.tags,
            "Type": "",
            "Definition": {},
            "CreateIndex": self.changed_at,
            "ModifyIndex": self.changed_at,
        })
    }

    pub(super) fn check_id(&self) -> String {
        format!("service:{}", self.id)
    }

    /// Whether all checks of the instance and its node pass.
    pub(super) fn is_passing(&self) -> bool {
        self.status.is_passing() && self.node.status().is_passing()
    }

    pub(super) fn has_tags(&self, tags: &[&str]) -> bool {
        tags.iter().all(|tag| self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag)))
    }
}

/// The name of a service in the catalog. Clients may still ask for `my_db`, which is listed as `my-db`.
pub(super) fn service_name(requested: &str) -> String {
    dns_label(requested).unwrap_or_default()
}

/// The node of the master with this id.
pub(super) fn master_node(id: u64, catalog: &Catalog, state: &ClusterState) -> Option<NodeRecord> {
    let master = catalog.masters().iter().find(|master| master.node == id)?;
    Some(NodeRecord::of_master(master, catalog, state))
}

/// Id of a master in the service [`CONSUL`].
fn master_service_id(node: u64) -> String {
    format!("{CONSUL}-{node}")
}

fn sorted(mut records: Vec<ServiceRecord>) -> Vec<ServiceRecord> {
    records.sort_by(|a, b| (&a.node.name, &a.id).cmp(&(&b.node.name, &b.id)));
    records
}

/// Instances of one service, sorted by node and id.
pub(super) fn service(name: &str, catalog: &Catalog, state: &ClusterState) -> Vec<ServiceRecord> {
    let endpoints = catalog.service(name).filter_map(|endpoint| ServiceRecord::of(endpoint, catalog, state));
    let masters = catalog.masters().iter().filter(|_| name == CONSUL);
    let masters = masters.map(|master| ServiceRecord::of_master(master, catalog, state));
    sorted(endpoints.chain(masters).collect())
}

/// Instances of all services, sorted by node and id.
pub(super) fn all_services(catalog: &Catalog, state: &ClusterState) -> Vec<ServiceRecord> {
    let endpoints = catalog.endpoints().filter_map(|endpoint| ServiceRecord::of(endpoint, catalog, state));
    let masters = catalog.masters().iter().map(|master| ServiceRecord::of_master(master, catalog, state));
    sorted(endpoints.chain(masters).collect())
}

/// Instances on the nodes with this name.
pub(super) fn services_on(node: &str, catalog: &Catalog, state: &ClusterState) -> Vec<ServiceRecord> {
    let agents: Vec<&AgentId> =
        catalog.nodes_with_name(&node.to_ascii_lowercase()).map(|node| &node.agent).collect();
    let mut apps: Vec<_> =
        agents.iter().flat_map(|agent| state.live_instances_on(agent)).map(|row| &row.app).collect();
    if catalog.is_imported() {
        apps.extend(catalog.app_ids());
    }
    apps.sort();
    apps.dedup();
    let endpoints = apps.into_iter().flat_map(|app| catalog.app(app)).flat_map(CatalogApp::endpoints);
    let own = endpoints.filter(|endpoint| agents.contains(&&endpoint.instance.agent));
    let masters = catalog.masters().iter().map(|master| ServiceRecord::of_master(master, catalog, state));
    let masters = masters.filter(|master| master.node.name.eq_ignore_ascii_case(node));
    sorted(own.filter_map(|endpoint| ServiceRecord::of(endpoint, catalog, state)).chain(masters).collect())
}
