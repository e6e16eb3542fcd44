//! The links of one master to other datacenters.
//!
//! Every master has a task for each link, which asks the other datacenter for the changes of its catalog, again and again
//! (`catalog_feed`). That keeps a copy for outages, and shows whether the link works.

mod catalog_feed;
mod client;
mod delegation;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::catalog_feed::FeedUpdate;
pub use self::catalog_feed::{Cursors, FEED_WAIT, FeedClient, FeedResponse};
pub use self::client::{LinkClient, link_refusal};
pub use self::delegation::{Delegation, ON_BEHALF_OF, is_delegated};
use crate::service::ClusterService;
use platformd_base::env::{self, open_files};
use platformd_core::api_types::datacenters::{DatacenterInfo, DatacenterStatus};
use platformd_core::domain::{DatacenterName, Timestamp};
use platformd_core::endpoints::{Catalog, SharedCatalog};
use platformd_core::state::LinkRow;

/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after each change, so that a busy cluster causes few updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of open requests to all other datacenters, if there are enough descriptors.
const REQUESTS_MAX: usize = 4_096;

pub struct Links {
    running: Mutex<BTreeMap<DatacenterName, Arc<Link>>>,
    catalog: Arc<SharedCatalog>,
    on_catalog_change: Box<dyn Fn() + Send + Sync>,
    shutdown: CancellationToken,
    pub cursors: Cursors,
    /// One permit for each request that may be open.
    pub requests: Arc<Semaphore>,
}

/// Replaced whenever its row changes.
pub struct Link {
    pub name: DatacenterName,
    row: Arc<LinkRow>,
    status: watch::Sender<LinkStatus>,
    /// The time and the round trip of the latest response.
    contact: Mutex<Option<(Instant, Duration)>>,
    stop: CancellationToken,
}

enum LinkStatus {
    Connecting,
    /// With the position of the URL that answers.
    Up(Arc<LinkClient>, usize),
    /// With the reason.
    Down(String),
}

impl Default for Links {
    fn default() -> Self {
        Self::new(Arc::default(), || ())
    }
}

impl Links {
    /// `catalog` gets the copies of other catalogs. `on_catalog_change` is called after each change of one.
    pub fn new(catalog: Arc<SharedCatalog>, on_catalog_change: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            running: Mutex::default(),
            catalog,
            on_catalog_change: Box::new(on_catalog_change),
            shutdown: CancellationToken::new(),
            cursors: Cursors::default(),
            requests: Arc::new(Semaphore::new(open_files::leader_connections_max().min(REQUESTS_MAX))),
        }
    }

    /// Starts and stops links as the state changes, until `shutdown`.
    pub async fn run(self: Arc<Self>, service: Arc<ClusterService>, shutdown: CancellationToken) {
        let mut applied = service.store().applied_index();
        let following = async {
            loop {
                self.all(&service);
                sleep(UPDATE_INTERVAL).await;
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        shutdown.run_until_cancelled(following).await;
        self.shutdown.cancel();
    }

    /// The links of the current state, by name. Starts those that do not run yet, and stops others.
    pub fn all(self: &Arc<Self>, service: &Arc<ClusterService>) -> Vec<Arc<Link>> {
        let mut running = self.running.lock();
        let mut old = std::mem::take(&mut *running);
        for (name, row) in service.store().snapshot().datacenters.links().iter() {
            let link = match old.get(name).filter(|link| link.row == *row).cloned() {
                Some(link) => {
                    old.remove(name);
                    link
                }
                None => self.start(service, name, row, old.get(name).and_then(|link| link.contact())),
            };
            running.insert(name.clone(), link);
        }
        old.values().for_each(|link| link.stop.cancel());
        running.values().cloned().collect()
    }

    pub fn get(self: &Arc<Self>, service: &Arc<ClusterService>, name: &str) -> Option<Arc<Link>> {
        self.all(service).into_iter().find(|link| link.name.as_str().eq_ignore_ascii_case(name))
    }

    /// The linked datacenters, by name.
    pub fn describe(self: &Arc<Self>, service: &Arc<ClusterService>, now: Timestamp) -> Vec<DatacenterInfo> {
        self.all(service).iter().map(|link| link.describe(now)).collect()
    }

    pub fn last_copy(&self, name: &DatacenterName) -> Option<Arc<Catalog>> {
        self.catalog.latest().copy_of(name.as_str()).cloned()
    }

    fn start(
        self: &Arc<Self>,
        service: &Arc<ClusterService>,
        name: &DatacenterName,
        row: &Arc<LinkRow>,
        contact: Option<(Instant, Duration)>,
    ) -> Arc<Link> {
        let link = Arc::new(Link {
            name: name.clone(),
            row: Arc::clone(row),
            status: watch::Sender::new(LinkStatus::Connecting),
            contact: Mutex::new(contact),
            stop: self.shutdown.child_token(),
        });
        if row.is_disconnected {
            link.set_down(format!("it is disconnected; run 'platformd datacenters reconnect {name}'"));
            return link;
        }
        let (links, service, followed) = (Arc::clone(self), Arc::clone(service), Arc::clone(&link));
        env::spawn(async move {
            followed.stop.run_until_cancelled(links.follow(&service, &followed)).await;
            followed.status.send_replace(LinkStatus::Down("the link was changed or stopped".to_owned()));
        });
        link
    }

    async fn follow(&self, service: &Arc<ClusterService>, link: &Link) -> Infallible {
        let client = loop {
            let (service, name, row) = (Arc::clone(service), link.name.clone(), Arc::clone(&link.row));
            match env::blocking(move || client_of(&service, &name, &row)).await {
                Ok(client) => break Arc::new(client),
                Err(problem) => link.set_down(problem),
            }
            sleep(RETRY_INTERVAL).await;
        };
        let own = service.store().snapshot().datacenters.name().clone();
        let feed = FeedClient { client: &client, from: &own, to: &link.name };
        let (mut copy, mut next) = (Arc::<Catalog>::default(), None);
        loop {
            match feed.next(next.take()).await {
                Ok(FeedUpdate { position, round_trip, catalog }) => {
                    if !catalog.is_empty() || catalog.masters != copy.masters() {
                        let mut changed = Catalog::clone(&copy);
                        copy = env::blocking(move || {
                            changed.import(catalog);
                            Arc::new(changed)
                        })
                        .await;
                    }
                    if self.catalog.set_copy(&service.store().snapshot(), &copy) {
                        (self.on_catalog_change)();
                    }
                    link.set_up(&client, position.url, round_trip);
                    next = Some(position);
                    sleep(UPDATE_INTERVAL).await;
                }
                Err(problem) => {
                    link.set_down(problem);
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

fn client_of(service: &ClusterService, name: &DatacenterName, row: &LinkRow) -> Result<LinkClient, String> {
    let state = service.store().snapshot();
    let token = row.token.as_ref().map(|it| service.keyring().open(&state, &LinkRow::token_name(name), it));
    let token = token.transpose().map_err(|error| format!("cannot decrypt the link's token: {error}"))?;
    let token = token.as_ref().map(|token| String::from_utf8_lossy(token.expose()));
    LinkClient::new(&row.urls, token.as_deref(), row.certificates.as_deref())
}

impl Link {
    fn set_up(&self, client: &Arc<LinkClient>, url: usize, round_trip: Duration) {
        *self.contact.lock() = Some((Instant::now(), round_trip));
        if !matches!(*self.status.borrow(), LinkStatus::Up(_, known) if known == url) {
            tracing::info!(datacenter = %self.name, url = self.row.urls.get(url), "reached datacenter");
            self.status.send_replace(LinkStatus::Up(Arc::clone(client), url));
        }
    }

    fn set_down(&self, problem: String) {
        if self.problem().is_none() {
            tracing::warn!(datacenter = %self.name, problem, "lost datacenter");
        }
        self.status.send_replace(LinkStatus::Down(problem));
    }

    /// The time and the round trip of the latest response.
    pub fn contact(&self) -> Option<(Instant, Duration)> {
        *self.contact.lock()
    }

    /// Why the link is down.
    pub fn problem(&self) -> Option<String> {
        match &*self.status.borrow() {
            LinkStatus::Down(problem) => Some(problem.clone()),
            LinkStatus::Connecting | LinkStatus::Up(..) => None,
        }
    }

    /// Waits until `read` returns something for the status.
    async fn wait_for<T>(&self, read: impl Fn(&LinkStatus) -> Option<T>) -> T {
        let mut status = self.status.subscribe();
        loop {
            let found = read(&status.borrow_and_update());
            if let Some(found) = found {
                return found;
            }
            let _sender_is_alive = status.changed().await;
        }
    }

    /// The client and the position of the URL that answers, or why there is none. Waits for the first attempt.
    pub async fn client(&self) -> Result<(Arc<LinkClient>, usize), String> {
        self.wait_for(|status| match status {
            LinkStatus::Connecting => None,
            LinkStatus::Up(client, url) => Some(Ok((Arc::clone(client), *url))),
            LinkStatus::Down(problem) => Some(Err(problem.clone())),
        })
        .await
    }

    /// Completes when the link is down, or has moved to a URL for which `is_kept` is false.
    pub async fn lost(&self, is_kept: impl Fn(usize) -> bool) {
        self.wait_for(|status| (!matches!(status, LinkStatus::Up(_, url) if is_kept(*url))).then_some(()))
            .await;
    }

    /// Completes when the link is up, or was replaced.
    pub async fn recovered(&self) {
        let is_up = self.wait_for(|status| matches!(status, LinkStatus::Up(..)).then_some(()));
        self.stop.run_until_cancelled(is_up).await;
    }

    pub fn describe(&self, now: Timestamp) -> DatacenterInfo {
        let status = match &*self.status.borrow() {
            _ if self.row.is_disconnected => DatacenterStatus::Disconnected,
            LinkStatus::Connecting => DatacenterStatus::Connecting,
            LinkStatus::Up(..) => DatacenterStatus::Reachable,
            LinkStatus::Down(_) => DatacenterStatus::Unreachable,
        };
        let contact = self.contact();
        let round_trip = contact.filter(|_| status == DatacenterStatus::Reachable).map(|(_, time)| time);
        DatacenterInfo {
            name: self.name.to_string(),
            is_local: false,
            status,
            urls: self.row.urls.clone(),
            round_trip_millis: round_trip.map(|time| (time.as_secs_f64() * 1e6).round() / 1e3),
            last_contact_at: contact.map(|(at, _)| now.minus(at.elapsed()).to_string()),
            problem: self.problem(),
        }
    }
}
