//! The traffic proxy of a simulated host. It applies each table at once, and survives restarts of the agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::{Mutex, MutexGuard};
use platformd::agent::{HostProxy, PrivatePorts};
use platformd::domain::{AgentId, PortRanges, TaskId};
use platformd::protocol::{RecentTraffic, Routes, RoutesApplied, ServiceRoutes};
use platformd::telemetry::Samples;
use tokio::sync::watch;

#[derive(Default)]
pub struct SimulatedProxy {
    services: Mutex<BTreeMap<u16, ServiceRoutes>>,
    report: watch::Sender<RoutesApplied>,
}

impl SimulatedProxy {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u16, ServiceRoutes>> {
        self.services.lock()
    }

    /// Tasks to which it would forward requests.
    pub fn tasks(&self) -> Vec<TaskId> {
        let services = self.lock();
        services
            .values()
            .flat_map(|service| &service.endpoints)
            .map(|endpoint| endpoint.task.clone())
            .collect()
    }
}

impl HostProxy for SimulatedProxy {
    fn update_routes(&self, routes: Routes) {
        let applied = self.report.borrow().fence.clone();
        if applied.map_or(!routes.full, |applied| !routes.fence.is_at_least(&applied)) {
            return;
        }
        let mut services = self.lock();
        if routes.full {
            services.clear();
        }
        routes.removed.iter().for_each(|port| drop(services.remove(port)));
        services.extend(routes.services.into_iter().map(|service| (service.service_port, service)));
        drop(services);
        self.report.send_replace(RoutesApplied { fence: Some(routes.fence), ..RoutesApplied::default() });
    }

    fn set_task_ports(&self, _: &AgentId, _: PortRanges) {}

    fn wait_until_closed<'a>(&'a self, _: &'a PortRanges) -> BoxFuture<'a, ()> {
        std::future::ready(()).boxed()
    }

    fn set_private_ports(&self, _: PrivatePorts) {}

    fn protect_private_ports(&self) -> BoxFuture<'_, std::io::Result<()>> {
        std::future::ready(Ok(())).boxed()
    }

    fn listening_ports(&self) -> PortRanges {
        PortRanges::default()
    }

    fn report(&self) -> watch::Receiver<RoutesApplied> {
        self.report.subscribe()
    }

    fn recent_traffic(&self, _: Option<&str>) -> RecentTraffic {
        RecentTraffic::default()
    }

    /// A simulated proxy has no metrics.
    fn sample(&self, _: &mut Samples) {}
}
