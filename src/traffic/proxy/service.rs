//! What the workers know about the instances behind one service port. Listeners and host names lead to them.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::balancer::Balancer;
use super::guard::Guard;
use super::private::PrivateClients;
use super::statistics::{RequestCounts, ResponseTimes};
use super::upstream::{OpenRequest, Upstream};
use platformd_core::domain::AppId;
use platformd_core::domain::request_log::RequestLogging;
use platformd_core::protocol::TrafficMode;

/// Maximum attempts to choose an instance. An attempt fails only if the instance left the table at that moment.
const CHOICES_MAX: usize = 10;
/// How long the clients of a project's app wait for an instance.
const WAIT_TIME_MAX: Duration = Duration::from_secs(30);
/// Minimum and maximum pause between their attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));

pub struct Service {
    pub port: u16,
    routes: ArcSwap<ActiveRoutes>,
    /// Cancelled when the port is closed: connections end after their current request.
    pub closed: CancellationToken,
    pub counts: RequestCounts,
    pub response_times: ResponseTimes,
}

/// The routes of a service port that are in use.
pub struct ActiveRoutes {
    pub app: AppId,
    pub mode: TrafficMode,
    pub is_private: bool,
    pub is_of_project: bool,
    /// Whether clients wait for an instance if none accepts them.
    pub waits: bool,
    /// Whether its host names yield to other routes, because it has had no instance yet.
    pub is_awaited: bool,
    pub guard: Option<Arc<Guard>>,
    pub is_sticky: bool,
    pub response_timeout: Option<Duration>,
    pub keeps_plain_http: bool,
    pub logging: RequestLogging,
    pub balancer: Balancer,
}

impl Service {
    pub fn new(port: u16, routes: ActiveRoutes, closed: CancellationToken) -> Self {
        let (routes, counts) = (ArcSwap::from_pointee(routes), RequestCounts::default());
        Self { port, routes, closed, counts, response_times: ResponseTimes::default() }
    }

    pub fn routes(&self) -> arc_swap::Guard<Arc<ActiveRoutes>> {
        self.routes.load()
    }

    pub fn mode(&self) -> TrafficMode {
        self.routes().mode
    }

    /// Whether a client may use the service port.
    pub fn admits(&self, client: IpAddr, private_clients: &PrivateClients) -> bool {
        let routes = self.routes();
        !routes.is_private
            || private_clients.contains(client, routes.is_of_project.then(|| routes.app.parent()))
    }

    /// Whether a client may send datagrams, or use a connection whose requests the proxy does not read.
    pub fn admits_unread(&self, client: IpAddr) -> bool {
        self.routes().guard.as_ref().is_none_or(|guard| guard.admits_unread(client))
    }

    /// Call it when no instance has accepted a client that came at `started_at`. Returns whether to try again.
    pub async fn wait_for_instance(&self, started_at: Instant) -> bool {
        let waits = self.routes().waits;
        waits && !self.closed.is_cancelled() && pause_for_instance(started_at).await
    }

    pub fn publish(&self, routes: ActiveRoutes) {
        self.routes.store(Arc::new(routes));
    }

    /// Counts a request to the instance of a session, unless that has left.
    pub fn resume(&self, key: u64) -> Option<OpenRequest> {
        self.routes().balancer.find(key)?.begin()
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

/// Waits until the next attempt of a client that came at `started_at`. Returns `false` if it has waited long enough.
pub async fn pause_for_instance(started_at: Instant) -> bool {
    let (elapsed, (min, max)) = (started_at.elapsed(), PAUSES);
    if elapsed < WAIT_TIME_MAX {
        sleep((elapsed / 10).clamp(min, max)).await;
    }
    elapsed < WAIT_TIME_MAX
}
