//! Binds and starts the DNS server of a master, an agent or `dev`, and sets up the resolver for containers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::listen::bind_error;
use super::master::RunningMaster;
use crate::agent::{HostDns, ProxyClient};
use crate::cli::ExitError;
use crate::dns::{CatalogSource, DnsServer};
use crate::endpoints::{Catalog, SharedCatalog};
use crate::env;
use crate::protocol::CatalogChanges;
use crate::settings::DnsSettings;

/// Interval at which the default address is tried again while another process has it.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A server whose address is bound, unless another process has it.
pub(super) struct BoundDns {
    settings: DnsSettings,
    server: Option<DnsServer>,
}

/// Binds the address of `--dns`. A master and an agent on one machine have the same default address. Then the first one
/// gets it, and the other one takes over when the first one stops.
pub(super) async fn bind(settings: Option<DnsSettings>) -> Result<Option<BoundDns>, ExitError> {
    let Some(settings) = settings else { return Ok(None) };
    let server = match DnsServer::bind(settings.address, settings.ttl).await {
        Ok(server) => Some(server),
        Err(error) if settings.is_default && error.kind() == io::ErrorKind::AddrInUse => {
            let address = settings.address;
            tracing::info!(%address, "another process answers DNS queries here; taking over when it ends");
            None
        }
        Err(error) => return Err(bind_error("--dns", &settings.address, &error)),
    };
    Ok(Some(BoundDns { settings, server }))
}

impl BoundDns {
    /// `None` if another process was using the address.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.server.as_ref()?.address().ok()
    }

    /// Answers queries until the result is dropped.
    pub(super) fn start(self, catalog: CatalogSource) -> DropGuard {
        let Self { settings, server } = self;
        let shutdown = CancellationToken::new();
        let guard = shutdown.clone().drop_guard();
        env::spawn(async move {
            let server = match server {
                Some(server) => Some(server),
                None => shutdown.run_until_cancelled(wait_for_address(&settings)).await,
            };
            if let Some(server) = server {
                server.run(catalog, shutdown).await;
            }
        });
        guard
    }
}

async fn wait_for_address(settings: &DnsSettings) -> DnsServer {
    loop {
        sleep(RETRY_INTERVAL).await;
        if let Ok(server) = DnsServer::bind(settings.address, settings.ttl).await {
            tracing::info!(address = %settings.address, "answering DNS queries");
            return server;
        }
    }
}

/// The catalog of the latest state that a master has applied.
pub(super) fn catalog_of_master(master: &RunningMaster) -> CatalogSource {
    let (catalog, store) = (Arc::clone(&master.catalog), Arc::clone(&master.store));
    Arc::new(move || catalog.at(&store.snapshot()))
}

/// An agent's copy of the catalog, and the resolver for containers that follows it.
pub(super) struct AgentDns {
    catalog: Arc<SharedCatalog>,
    /// `None` unless the proxy is the name server of containers.
    proxy: Option<Arc<ProxyClient>>,
    /// The resolver then needs the whole catalog, too: it may have refused a stored one that was older than its own.
    was_replaced: Arc<AtomicBool>,
}

impl AgentDns {
    /// Call it before the proxy is started.
    pub(super) fn new(settings: &DnsSettings, proxy: Option<&Arc<ProxyClient>>) -> Arc<Self> {
        let catalog = Arc::<SharedCatalog>::default();
        let proxy = proxy.filter(|_| settings.has_resolver).cloned();
        let was_replaced = Arc::<AtomicBool>::default();
        if let Some(proxy) = &proxy {
            let was_replaced = Arc::clone(&was_replaced);
            let (catalog, mut sent) = (Arc::clone(&catalog), None::<Arc<Catalog>>);
            let feed = move |is_full: bool| {
                let is_full = was_replaced.swap(false, Ordering::SeqCst) || is_full;
                let latest = catalog.latest();
                let changes = latest.copy_changes_since(sent.as_deref().filter(|_| !is_full))?;
                sent = Some(latest);
                Some(changes)
            };
            proxy.resolver().enable(Box::new(feed), settings.ttl);
        }
        Arc::new(Self { catalog, proxy, was_replaced })
    }

    pub(super) fn catalog(&self) -> CatalogSource {
        let catalog = Arc::clone(&self.catalog);
        Arc::new(move || catalog.latest())
    }
}

impl HostDns for AgentDns {
    fn copy_catalog(&self) -> Option<CatalogChanges> {
        self.catalog.latest().copy_changes_since(None)
    }

    fn update_catalog(&self, changes: CatalogChanges) {
        let is_full = changes.full;
        self.catalog.merge(changes);
        self.was_replaced.fetch_or(is_full, Ordering::SeqCst);
        if let Some(proxy) = &self.proxy {
            proxy.resolver().notify_catalog_changed();
        }
    }
}
