//! What the workers know about one service port.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::{ArcSwap, Guard};
use tokio_util::sync::CancellationToken;

use super::balancer::Balancer;
use super::statistics::{RequestCounts, ResponseTimes};
use super::upstream::{OpenRequest, Upstream};
use crate::domain::AppId;
use crate::protocol::TrafficMode;

/// Maximum attempts to choose an instance. An attempt fails only if the instance left the table at that moment.
const CHOICES_MAX: usize = 10;

pub struct Service {
    pub port: u16,
    routes: ArcSwap<ActiveRoutes>,
    /// Cancelled when the port is closed: connections end after their current request.
    pub closed: CancellationToken,
    /// Set when another proxy has taken over. This proxy's connections end after their next response.
    pub is_replaced: Arc<AtomicBool>,
    pub counts: RequestCounts,
    pub response_times: ResponseTimes,
}

/// The routes of a service port that are in use.
pub struct ActiveRoutes {
    pub app: AppId,
    pub mode: TrafficMode,
    pub balancer: Balancer,
}

impl Service {
    pub fn new(
        port: u16,
        routes: ActiveRoutes,
        closed: CancellationToken,
        is_replaced: Arc<AtomicBool>,
    ) -> Self {
        let (routes, counts) = (ArcSwap::from_pointee(routes), RequestCounts::default());
        Self { port, routes, closed, is_replaced, counts, response_times: ResponseTimes::default() }
    }

    pub fn routes(&self) -> Guard<Arc<ActiveRoutes>> {
        self.routes.load()
    }

    pub fn publish(&self, routes: ActiveRoutes) {
        self.routes.store(Arc::new(routes));
    }

    /// Chooses an instance that is not in `tried`, and counts a request to it.
    pub fn begin_request(&self, tried: &[Arc<Upstream>]) -> Option<OpenRequest> {
        // An instance is flagged as draining after the table without it is published.
        (0..CHOICES_MAX).find_map(|_| match self.routes().balancer.choose(tried) {
            Some(upstream) => upstream.begin().map(Some),
            None => Some(None),
        })?
    }
}
