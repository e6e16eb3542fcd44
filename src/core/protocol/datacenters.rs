//! The service catalogs of other datacenters: how a master gets a copy, and how the leader passes it on to agents.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AppEndpoints, CatalogChanges, EndpointStatus, MasterAddress, Node};
use crate::domain::{AgentId, DatacenterName, TaskId};

/// The part of [`CatalogChanges`] that is about datacenters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatacenterChanges {
    /// The datacenter of the catalog.
    pub name: DatacenterName,
    /// All linked datacenters. An agent keeps its copies of their catalogs, even if the leader has none.
    pub links: Vec<DatacenterName>,
    pub catalogs: Vec<(DatacenterName, CatalogChanges)>,
}

/// Changes of a catalog for the masters of another datacenter. Unlike agents, they also get the instances that receive no
/// requests, and the attributes of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatalogExport {
    pub datacenter: DatacenterName,
    /// Index of the state from which the catalog was computed.
    pub index: u64,
    /// Whether this replaces the whole copy.
    pub is_full: bool,
    /// An app without groups was removed.
    pub apps: Vec<AppEndpoints>,
    /// Of the instances in `apps` that are not passing.
    pub statuses: BTreeMap<TaskId, EndpointStatus>,
    pub nodes: Vec<Node>,
    pub removed_nodes: Vec<AgentId>,
    pub attributes: BTreeMap<AgentId, BTreeMap<String, String>>,
    /// All masters, the leader first.
    pub masters: Vec<MasterAddress>,
}

impl CatalogExport {
    /// Whether it changes nothing but perhaps the masters.
    pub fn is_empty(&self) -> bool {
        !self.is_full
            && self.apps.is_empty()
            && self.nodes.is_empty()
            && self.removed_nodes.is_empty()
            && self.attributes.is_empty()
    }
}
