//! The routing table: service ports with their listeners and host names, and instances that are draining.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::sync::Notify;

use super::balancer::Balancer;
use super::guard::Guard;
use super::handover::{Inheritance, ProxyState, SharedSocket};
use super::ingress_table::IngressTable;
use super::listener::{Listeners, bind_error};
use super::port_sockets::PortSockets;
use super::projects::Projects;
use super::service::{ActiveRoutes, Service};
use super::upstream::Upstream;
use super::workers::{Shared, Workers};
use platformd_base::env;
use platformd_core::domain::TaskId;
use platformd_core::protocol::{
    ClosedPort, ContainerNetwork, DurationHistogram, Exposure, Fence, IngressChanges, ProjectChanges, Routes,
    RoutesApplied, ServiceRoutes, ServiceTraffic, Traffic, TrafficMode,
};

/// Maximum searches per pass for the process that occupies a port. A search takes up to 50 ms.
const SEARCHES_MAX: usize = 5;

/// Maximum number of service ports with their own metrics. The lowest port numbers are chosen.
const PORTS_WITH_METRICS_MAX: usize = 1_000;

/// Maximum number of instances whose requests are reported per second.
const REPORTED_TASKS_MAX: usize = 10_000;

pub struct RoutingTable {
    workers: Workers,
    ingress: IngressTable,
    pub projects: Arc<Projects>,
    fence: Option<Fence>,
    ports: BTreeMap<u16, ServicePort>,
    /// Instances that left the table and had open requests when last checked.
    draining: Vec<Arc<Upstream>>,
    /// Notified when a draining instance has no open requests any more.
    drained: Arc<Notify>,
    /// Response times of service ports that were removed.
    earlier_durations: DurationHistogram,
    /// Networks whose containers cannot reach the address of the service ports.
    networks: BTreeSet<ContainerNetwork>,
}

struct ServicePort {
    service: Arc<Service>,
    /// As the agent has sent them.
    routes: ServiceRoutes,
    upstreams: BTreeMap<TaskId, Arc<Upstream>>,
    state: PortState,
    /// Listeners on the gateways of [`RoutingTable::networks`].
    gateways: BTreeMap<ContainerNetwork, PortSockets>,
}

impl ServicePort {
    fn listeners(&mut self) -> impl Iterator<Item = &mut Listeners> {
        let own = if let PortState::Open(sockets) = &mut self.state { Some(sockets) } else { None };
        own.into_iter().chain(self.gateways.values_mut()).flat_map(PortSockets::listeners)
    }

    async fn close_listeners(&mut self) {
        for listeners in self.listeners() {
            listeners.close().await;
        }
        self.gateways.clear();
    }

    /// Also makes containers reach an open port. A gateway on which that fails is tried again later.
    fn listen_on_gateways(&mut self, networks: &BTreeSet<ContainerNetwork>, workers: &mut Workers) {
        for network in networks.iter().filter(|_| matches!(self.state, PortState::Open(_))) {
            if !self.gateways.contains_key(network)
                && let Ok(sockets) = PortSockets::open(&self.service, &self.routes, Some(*network), workers)
            {
                self.gateways.insert(*network, sockets);
            }
        }
    }
}

enum PortState {
    Open(PortSockets),
    /// Left to a task of this host.
    Withheld,
    Closed {
        reason: String,
        /// Whether the proxy has already looked up which process uses the port.
        was_searched: bool,
    },
}

impl PortState {
    fn open(service: &Arc<Service>, routes: &ServiceRoutes, workers: &mut Workers) -> Self {
        if routes.exposure.is_withheld {
            return Self::Withheld;
        }
        match PortSockets::open(service, routes, None, workers) {
            Ok(sockets) => Self::Open(sockets),
            Err(error) => Self::Closed { reason: bind_error(&error, None), was_searched: false },
        }
    }
}

impl RoutingTable {
    pub fn new(mut workers: Workers, ingress: IngressTable) -> Self {
        workers.reserved = ingress.addresses();
        Self {
            projects: Projects::new(&workers),
            workers,
            ingress,
            fence: None,
            ports: BTreeMap::new(),
            draining: Vec::new(),
            drained: Arc::default(),
            earlier_durations: DurationHistogram::default(),
            networks: BTreeSet::new(),
        }
    }

    fn shared(&self) -> &Shared {
        &self.workers.shared
    }

    /// Applies a table that the agent sent, unless a newer one is in use. Ignores incremental changes before the first full
    /// table.
    pub async fn apply(&mut self, mut routes: Routes) {
        let is_next = self.fence.as_ref().is_none_or(|fence| routes.fence.is_at_least(fence));
        let is_other_cluster = self.fence.as_ref().is_some_and(|fence| fence.cluster != routes.fence.cluster);
        if !(if routes.full { is_next || is_other_cluster } else { is_next && self.fence.is_some() }) {
            tracing::warn!(fence = ?routes.fence, in_use = ?self.fence, "ignored outdated routes");
            return;
        }
        let has_cluster_hosts = routes.ingress.cluster_hosts.is_some();
        if let Some(hosts) = routes.ingress.cluster_hosts.take() {
            self.shared().private_clients.set_hosts(hosts);
        }
        if has_cluster_hosts && self.has_private_port()
            || routes.services.iter().any(|it| it.exposure.is_private)
        {
            self.shared().private_clients.refresh();
        }
        self.apply_projects(std::mem::take(&mut routes.ingress.projects));
        self.ingress.apply(routes.ingress);
        let is_served =
            |it: &ServiceRoutes| it.exposure.group.is_none() || it.exposure.group == self.ingress.group;
        let (services, of_other_groups): (Vec<_>, Vec<_>) = routes.services.into_iter().partition(is_served);
        let mut removed: BTreeSet<u16> = if routes.full {
            self.ports.keys().copied().collect()
        } else {
            routes.removed.into_iter().collect()
        };
        removed.extend(of_other_groups.iter().map(|service| service.service_port));
        let mut earlier_hosts = BTreeMap::new();
        for service in services {
            removed.remove(&service.service_port);
            let previous = self.ports.get(&service.service_port).map(|port| &port.routes);
            if previous == Some(&service) {
                continue;
            }
            let hosts = previous.map(host_routes).unwrap_or_default();
            if hosts != host_routes(&service) {
                earlier_hosts.entry(service.service_port).or_insert(hosts);
            }
            self.update(service).await;
        }
        self.update_hosts(&earlier_hosts, &removed);
        for port in removed {
            self.remove(port).await;
        }
        self.fence = Some(routes.fence);
    }

    pub fn apply_projects(&mut self, changes: ProjectChanges) {
        let left = self.projects.write().apply(changes, &self.drained);
        left.iter().for_each(|upstream| upstream.drain());
        self.draining.extend(left);
    }

    /// Whether a connection to an app of a project is open, by its name or through a service port.
    pub fn has_project_connections(&self) -> bool {
        let ports = self.ports.values().filter(|port| port.routes.exposure.is_of_project);
        self.projects.has_connections()
            || ports.flat_map(|port| port.upstreams.values()).any(|upstream| upstream.open_requests() > 0)
    }

    /// Changes all host names at once, so that one that moves to another port is never unknown.
    fn update_hosts(&self, earlier_hosts: &BTreeMap<u16, Exposure>, removed: &BTreeSet<u16>) {
        let mut names = self.ingress.router().write();
        names.has_table = true;
        for port in removed.iter().filter_map(|port| self.ports.get(port)) {
            names.remove_routes(port.service.port, &host_routes(&port.routes));
        }
        for (port, earlier) in earlier_hosts.iter().filter_map(|(port, it)| Some((self.ports.get(port)?, it)))
        {
            names.remove_routes(port.service.port, earlier);
            names.add_routes(&port.service, &host_routes(&port.routes));
        }
    }

    fn has_private_port(&self) -> bool {
        self.ports.values().any(|port| port.routes.exposure.is_private)
    }

    async fn update(&mut self, routes: ServiceRoutes) {
        let port = routes.service_port;
        match routes.exposure.vips.as_slice() {
            [] => self.projects.write().vips.remove(&port),
            vips => self.projects.write().vips.insert(port, vips.to_vec()),
        };
        let mut previous = self.ports.remove(&port);
        let mut known = previous.as_mut().map(|port| std::mem::take(&mut port.upstreams)).unwrap_or_default();
        let mut upstreams = BTreeMap::new();
        let mut weighted = Vec::with_capacity(routes.endpoints.len());
        for endpoint in &routes.endpoints {
            let (task, weight) = (endpoint.task.clone(), endpoint.weight);
            let is_same = |known: &Arc<Upstream>| {
                known.endpoint.host == endpoint.host && known.endpoint.port == endpoint.port
            };
            let upstream = match known.remove(&task) {
                Some(upstream) if is_same(&upstream) => upstream,
                moved => {
                    known.extend(moved.map(|upstream| (task.clone(), upstream)));
                    let drained = Arc::clone(&self.drained);
                    Arc::new(Upstream::new(port, endpoint.clone(), self.workers.count(), drained))
                }
            };
            weighted.push((weight, Arc::clone(&upstream)));
            upstreams.insert(task, upstream);
        }
        // An unchanged guard keeps the passwords that it has checked.
        let guard = previous.as_ref().and_then(|port| port.service.routes().guard.clone());
        let active = active_routes(&routes, Balancer::new(weighted), guard);
        let mut port = match previous {
            Some(mut previous) => {
                previous.service.publish(active);
                let sockets = |ServiceRoutes { mode, exposure, .. }: &ServiceRoutes| {
                    (*mode == TrafficMode::Udp, exposure.is_withheld, exposure.shared, exposure.has_udp)
                };
                if sockets(&previous.routes) != sockets(&routes) {
                    previous.close_listeners().await;
                    previous.state = PortState::open(&previous.service, &routes, &mut self.workers);
                }
                ServicePort { routes, upstreams, ..previous }
            }
            None => {
                let service = Arc::new(Service::new(port, active, self.shared().closed.child_token()));
                let state = PortState::open(&service, &routes, &mut self.workers);
                ServicePort { service, routes, upstreams, state, gateways: BTreeMap::new() }
            }
        };
        port.listen_on_gateways(&self.networks, &mut self.workers);
        self.ports.insert(port.service.port, port);
        self.drain(known);
    }

    async fn remove(&mut self, port: u16) {
        self.projects.write().vips.remove(&port);
        let Some(mut port) = self.ports.remove(&port) else { return };
        port.service.closed.cancel();
        port.close_listeners().await;
        port.service.publish(active_routes(&port.routes, Balancer::default(), None));
        self.earlier_durations.add(&port.service.response_times.histogram());
        self.drain(port.upstreams);
    }

    /// Starts draining these instances. Call it after a table without them is published.
    fn drain(&mut self, upstreams: BTreeMap<TaskId, Arc<Upstream>>) {
        upstreams.values().for_each(|upstream| upstream.drain());
        self.draining.extend(upstreams.into_values());
    }

    /// Completes when a draining instance has no open requests any more.
    pub async fn drained(&self) {
        self.drained.notified().await;
    }

    /// The current state, for the agent.
    pub fn report(&mut self) -> RoutesApplied {
        self.draining.retain(|upstream| upstream.open_requests() > 0);
        let is_active = |upstream: &Upstream| {
            let port = self.ports.get(&upstream.service_port);
            port.is_some_and(|port| port.upstreams.contains_key(&upstream.endpoint.task))
        };
        let busy = self.draining.iter().filter(|upstream| !is_active(upstream));
        let mut busy: Vec<TaskId> = busy.map(|upstream| upstream.endpoint.task.clone()).collect();
        busy.sort();
        busy.dedup();
        let closed_ports = self.ports.iter().filter_map(|(port, it)| match &it.state {
            PortState::Open(_) | PortState::Withheld => None,
            PortState::Closed { reason, .. } => {
                Some(ClosedPort { service_port: *port, reason: reason.clone() })
            }
        });
        RoutesApplied {
            fence: self.fence.clone(),
            busy,
            closed_ports: closed_ports.collect(),
            ingress: self.ingress.report(),
        }
    }

    /// Also resets the counts per instance.
    pub fn traffic(&self) -> Traffic {
        let mut durations = self.earlier_durations.clone();
        self.ports.values().for_each(|port| durations.add(&port.service.response_times.histogram()));
        let services = self.ports.iter().take(PORTS_WITH_METRICS_MAX).map(|(service_port, port)| {
            let draining = self.draining.iter().filter(|upstream| upstream.service_port == *service_port);
            let open = port.upstreams.values().chain(draining).map(|upstream| upstream.open_requests());
            ServiceTraffic {
                service_port: *service_port,
                results: port.service.counts.results(),
                retries: port.service.counts.retries(),
                open: u64::try_from(open.sum::<usize>()).unwrap_or(u64::MAX),
                durations: port.service.response_times.histogram(),
            }
        });
        let tasks = self.ports.values().flat_map(|port| &port.upstreams).filter_map(|(task, upstream)| {
            let attempts = upstream.attempts.take()?;
            Some((upstream.service_port, task.clone(), attempts))
        });
        Traffic { services: services.collect(), durations, tasks: tasks.take(REPORTED_TASKS_MAX).collect() }
    }

    /// Closes expired idle connections, probes instances that are avoided, and looks up the clients of private ports.
    pub fn check_upstreams(&self) {
        for upstream in self.ports.values().flat_map(|port| port.upstreams.values()) {
            upstream.close_expired();
            upstream.probe_if_avoided();
        }
        if self.has_private_port() {
            self.shared().private_clients.refresh();
        }
    }

    /// Makes the service ports reachable for the containers of these networks, and of no others.
    pub fn set_networks(&mut self, mut networks: BTreeSet<ContainerNetwork>) {
        networks.retain(|network| !network.is_loopback());
        self.shared().private_clients.set_networks(networks.clone(), self.projects.read().networks.clone());
        networks.retain(|network| self.workers.is_hidden_from(network));
        if networks == self.networks {
            return;
        }
        for port in self.ports.values_mut() {
            for removed in self.networks.difference(&networks) {
                port.gateways.remove(removed).iter_mut().for_each(PortSockets::stop);
            }
            port.listen_on_gateways(&networks, &mut self.workers);
        }
        self.networks = networks;
    }

    /// Opens the ports of the ingress, unless they are open.
    pub fn open_ingress(&mut self) {
        self.ingress.listen(&mut self.workers);
        self.workers.reserved = self.ingress.addresses();
    }

    /// Takes over the sockets and the state of the previous proxy.
    pub async fn inherit(&mut self, inheritance: Inheritance<OwnedFd>) {
        let Inheritance { sockets, state, certificates } = inheritance;
        self.workers.inherit(sockets);
        self.shared().private_clients.inherit(state.cluster_hosts);
        self.ingress.inherit(&state.listeners, certificates);
        self.workers.reserved = self.ingress.addresses();
        self.ingress.router().write().set_challenges(state.challenges);
        let (fence, services) = (state.fence, state.services);
        let ingress = IngressChanges { load_balancing: Some(state.load_balancing), ..Default::default() };
        self.apply(Routes { fence, full: true, services, removed: Vec::new(), ingress }).await;
        // Last, since clients are waiting on these sockets.
        self.open_ingress();
        self.workers.inherit(Vec::new());
    }

    /// What to hand over to the next proxy. `None` before the first table.
    pub fn inheritance(&mut self) -> Option<Inheritance<SharedSocket>> {
        let sockets = self.listeners().flat_map(|listeners| listeners.sockets.clone()).collect();
        let services = self.ports.values().map(|port| port.routes.clone()).collect();
        let load_balancing = self.ingress.router().read().load_balancing.clone();
        let state = ProxyState {
            load_balancing,
            listeners: self.ingress.report(),
            challenges: self.ingress.router().read().challenges(),
            cluster_hosts: self.shared().private_clients.hosts(),
            projects: self.projects.read().copy(),
            ..ProxyState::new(self.fence.clone()?, services)
        };
        Some(Inheritance { sockets, state, certificates: self.ingress.certificates() })
    }

    fn listeners(&mut self) -> impl Iterator<Item = &mut Listeners> {
        self.ports.values_mut().flat_map(ServicePort::listeners).chain(self.ingress.listeners())
    }

    /// Stops accepting connections, because the next proxy accepts them now.
    pub fn set_replaced(&mut self) {
        self.shared().set_replaced();
        self.listeners().for_each(Listeners::stop);
        self.networks.clear();
    }

    /// Tries to listen on closed ports again, and looks up which process uses them.
    pub async fn retry_closed_ports(&mut self) {
        if self.shared().is_replaced() {
            return;
        }
        self.open_ingress();
        self.ingress.find_holders().await;
        let mut searches = 0;
        for (number, port) in &mut self.ports {
            port.listen_on_gateways(&self.networks, &mut self.workers);
            if let PortState::Open(sockets) = &mut port.state {
                let _is_tried_again =
                    sockets.add_missing(&port.service, &port.routes, None, &mut self.workers);
            }
            let PortState::Closed { reason, was_searched } = &mut port.state else { continue };
            match PortSockets::open(&port.service, &port.routes, None, &mut self.workers) {
                Ok(sockets) => port.state = PortState::Open(sockets),
                Err(error) if !*was_searched && searches < SEARCHES_MAX => {
                    searches += 1;
                    let number = *number;
                    let process = env::blocking(move || env::process::process_on_port(number)).await;
                    *reason = bind_error(&error, process.as_deref());
                    *was_searched = true;
                }
                Err(_) => {}
            }
        }
    }

    /// Closes all ports. Connections end after their current request.
    pub async fn close_ports(&mut self) {
        self.shared().closed.cancel();
        for listeners in self.listeners() {
            listeners.close().await;
        }
        self.ports.clear();
    }
}

fn active_routes(routes: &ServiceRoutes, balancer: Balancer, guard: Option<Arc<Guard>>) -> ActiveRoutes {
    let guard = routes.exposure.protection.as_deref().map(|protection| {
        guard
            .filter(|it| it.source == *protection)
            .unwrap_or_else(|| Arc::new(Guard::new(protection.clone())))
    });
    ActiveRoutes {
        guard,
        is_sticky: routes.exposure.is_sticky,
        response_timeout: routes.exposure.response_timeout,
        keeps_plain_http: routes.exposure.keeps_plain_http,
        logging: routes.exposure.request_logging,
        app: routes.app.clone(),
        mode: routes.mode,
        is_private: routes.exposure.is_private,
        is_of_project: routes.exposure.is_of_project,
        waits: routes.exposure.waits,
        is_awaited: routes.exposure.is_awaited,
        balancer,
    }
}

/// Requests cannot be passed on as datagrams.
fn host_routes(routes: &ServiceRoutes) -> Exposure {
    if routes.mode == TrafficMode::Udp {
        return Exposure::default();
    }
    let Exposure { hosts, former_hosts, shared, .. } = &routes.exposure;
    Exposure {
        hosts: hosts.clone(),
        former_hosts: former_hosts.clone(),
        shared: *shared,
        ..Exposure::default()
    }
}
