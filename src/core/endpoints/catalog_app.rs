//! The instances of one app in the service catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::domain::{AppId, NamedPort, ServiceName, TaskId};
use crate::protocol::{AppEndpoints, EndpointGroup, EndpointStatus, InstanceEndpoint};
use crate::state::Table;

/// Names of services with their tags.
pub(super) type Services = BTreeMap<String, BTreeSet<String>>;

/// The cost of cloning and changing it does not depend on the number of instances.
#[derive(Clone, Debug)]
pub struct CatalogApp {
    app: AppId,
    /// None is empty.
    groups: Vec<Group>,
    services: Arc<Services>,
    /// Computed when the first agent needs it.
    message: OnceLock<Arc<AppEndpoints>>,
}

/// Instances whose ports have the same names and services.
#[derive(Clone, Debug)]
struct Group {
    ports: Arc<[NamedPort]>,
    instances: Table<TaskId, InstanceEndpoint>,
}

/// An instance with one of its ports, found by the name of a service.
#[derive(Clone, Copy, Debug)]
pub struct ServiceEndpoint<'a> {
    pub app: &'a AppId,
    pub service: &'a ServiceName,
    pub instance: &'a InstanceEndpoint,
    /// Position among the ports of the app.
    pub port_index: usize,
    pub port: u16,
}

impl CatalogApp {
    pub(super) fn new(app: AppId) -> Self {
        Self { app, groups: Vec::new(), services: Arc::default(), message: OnceLock::new() }
    }

    /// Replaces all instances with those that the leader has sent.
    pub(super) fn replace(&mut self, groups: Vec<EndpointGroup>) {
        let group = |group: EndpointGroup| Group {
            ports: group.ports.into(),
            instances: group.instances.into_iter().map(|it| (it.task.clone(), it)).collect(),
        };
        self.groups = groups.into_iter().map(group).collect();
        self.message.take();
        self.update_groups();
    }

    /// Adds or replaces an instance. Returns whether that has changed anything.
    pub(super) fn insert(&mut self, ports: &Arc<[NamedPort]>, instance: InstanceEndpoint) -> bool {
        let task = instance.task.clone();
        let mut has_group = false;
        let mut has_moved = false;
        for group in &mut self.groups {
            if group.ports != *ports {
                has_moved |= group.instances.remove(&task).is_some();
            } else if group.instances.get(&task).is_some_and(|own| **own == instance) {
                return false;
            } else {
                group.instances.insert(task.clone(), instance.clone());
                has_group = true;
            }
        }
        if !has_group {
            let instances = [(task, instance)].into_iter().collect();
            self.groups.push(Group { ports: Arc::clone(ports), instances });
        }
        if has_moved || !has_group {
            self.update_groups();
        }
        self.message.take();
        true
    }

    /// Returns whether the task was listed.
    pub(super) fn remove(&mut self, task: &TaskId) -> bool {
        if !self.groups.iter_mut().any(|group| group.instances.remove(task).is_some()) {
            return false;
        }
        if self.groups.iter().any(|group| group.instances.is_empty()) {
            self.update_groups();
        }
        self.message.take();
        true
    }

    /// Drops empty groups, and collects the services of the others.
    fn update_groups(&mut self) {
        self.groups.retain(|group| !group.instances.is_empty());
        let mut services = Services::new();
        for service in self.groups.iter().flat_map(|group| group.ports.iter()).flat_map(|port| &port.services)
        {
            services.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
        }
        self.services = Arc::new(services);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// All instances, including those that receive no requests, each with the names of its ports.
    pub fn instances(&self) -> impl Iterator<Item = (&[NamedPort], &InstanceEndpoint)> {
        let groups = self.groups.iter();
        groups.flat_map(|group| group.instances.values().map(|instance| (&*group.ports, &**instance)))
    }

    /// The status of the instances that DNS lists: those of lost agents only if the app has no other.
    pub fn resolved_status(&self) -> EndpointStatus {
        let has_passing = self.instances().any(|(_, instance)| instance.status.is_passing());
        if has_passing { EndpointStatus::Passing } else { EndpointStatus::Unreachable }
    }

    /// One endpoint for each combination of instance, port and service.
    pub fn endpoints(&self) -> impl Iterator<Item = ServiceEndpoint<'_>> {
        self.instances().flat_map(move |(names, instance)| {
            let ports = names.iter().zip(&instance.ports).enumerate();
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
    }

    /// What agents get: the instances that receive requests.
    pub(super) fn message(&self) -> Arc<AppEndpoints> {
        let message = || {
            let status = self.resolved_status();
            let groups = self.groups_where(|instance| instance.status == status);
            Arc::new(AppEndpoints { app: self.app.clone(), groups })
        };
        Arc::clone(self.message.get_or_init(message))
    }

    /// All groups, each with the instances that `is_kept` accepts.
    pub(super) fn groups_where(&self, is_kept: impl Fn(&InstanceEndpoint) -> bool) -> Vec<EndpointGroup> {
        let group = |group: &Group| {
            let kept = group.instances.values().filter(|instance| is_kept(instance));
            let instances = kept.map(|instance| InstanceEndpoint::clone(instance)).collect();
            EndpointGroup { ports: group.ports.to_vec(), instances }
        };
        self.groups.iter().map(group).collect()
    }

    /// Whether an earlier clone differs only in data that is not sent to agents.
    pub(super) fn is_same_for_agents(&self, old: &Self) -> bool {
        let status = self.resolved_status();
        let is_same = |(own, old): (&Group, &Group)| {
            let is_sent =
                |instance: &&Arc<InstanceEndpoint>| instance.status.is_passing() || instance.status == status;
            let mut changes = own.instances.changes_since(&old.instances).into_iter();
            own.ports == old.ports
                && changes.all(|change| change.before.filter(is_sent) == change.after.filter(is_sent))
        };
        status == old.resolved_status()
            && self.groups.len() == old.groups.len()
            && self.groups.iter().zip(&old.groups).all(is_same)
    }
}
