//! The last routes, certificates and catalog on disk, from which a machine serves after a restart without any master.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::checksummed_file;
use crate::{HostDns, HostProxy};
use platformd_base::env::{self, Clock, fs};
use platformd_core::domain::{TaskId, Timestamp};
use platformd_core::protocol::{CatalogChanges, IngressChanges, LoadBalancing, ProjectChanges, Routes};

/// Has mode 600, since it contains the keys of certificates.
const FILE: &str = "traffic.copy";

/// After this time, the ports of an older copy may belong to other apps.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How often an unchanged copy is written again while there is a leader, to renew its time.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

/// The pause after a write is at least this long, and [`PAUSE_FACTOR`] times as long as the write took.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Content {
    /// When the agent was last registered with a leader.
    confirmed_at: Timestamp,
    routes: Option<Routes>,
    catalog: Option<CatalogChanges>,
}

pub(crate) struct TrafficCopy {
    file: PathBuf,
    proxy: Option<Arc<dyn HostProxy>>,
    dns: Option<Arc<dyn HostDns>>,
    clock: Arc<dyn Clock>,
    /// Whether the agent is registered. Also notifies of changes of the routes and the catalog.
    has_leader: watch::Sender<bool>,
}

impl TrafficCopy {
    pub(crate) fn new(
        data_dir: &Path,
        proxy: Option<Arc<dyn HostProxy>>,
        dns: Option<Arc<dyn HostDns>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { file: data_dir.join(FILE), proxy, dns, clock, has_leader: watch::Sender::new(false) }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.clock.now_millis())
    }

    /// Gives the stored copy to the proxy and the name server.
    pub(crate) fn load(&self) {
        let file = self.file.display();
        let content: Content = match fs::read(&self.file).and_then(|bytes| checksummed_file::open(&bytes)) {
            Ok(content) => content,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => return tracing::warn!(%file, %error, "ignored damaged copy of the routes"),
        };
        if self.now().since(content.confirmed_at) > AGE_MAX {
            let confirmed_at = content.confirmed_at;
            return tracing::warn!(%file, %confirmed_at, "ignored routes that no leader has confirmed for 24 hours");
        }
        if let Some((proxy, routes)) = self.proxy.as_ref().zip(content.routes) {
            proxy.set_stored_routes(routes);
        }
        if let Some((dns, catalog)) = self.dns.as_ref().zip(content.catalog) {
            dns.update_catalog(catalog);
        }
    }

    /// Call it when the agent gains or loses its leader, and after the leader has changed routes or catalog.
    pub(crate) fn notify(&self, has_leader: bool) {
        self.has_leader
            .send_if_modified(|had_leader| std::mem::replace(had_leader, has_leader) || has_leader);
    }

    /// Does what a leader would do for tasks of this agent that have ended.
    pub(crate) fn remove_tasks(&self, is_ended: &dyn Fn(&TaskId) -> bool) {
        if let Some(proxy) = &self.proxy {
            proxy.remove_endpoints(is_ended);
        }
        let Some(dns) = &self.dns else { return };
        let Some(mut catalog) = dns.copy_catalog() else { return };
        catalog
            .apps
            .retain(|app| app.groups.iter().flat_map(|it| &it.instances).any(|it| is_ended(&it.task)));
        for group in catalog.apps.iter_mut().flat_map(|app| &mut Arc::make_mut(app).groups) {
            group.instances.retain(|instance| !is_ended(&instance.task));
        }
        dns.update_catalog(CatalogChanges {
            apps: catalog.apps,
            ..CatalogChanges::new(catalog.fence, false)
        });
    }

    /// Closes all service ports and forgets all names. The fences stay, so that the tables of a leader replace these after
    /// another join.
    pub(crate) fn clear(&self) {
        if let Some(proxy) = &self.proxy {
            let applied = proxy.report().borrow().fence.clone();
            let fences = applied.into_iter().chain(proxy.copy_routes().map(|routes| routes.fence));
            if let Some(fence) = fences.max_by_key(|fence| (fence.epoch, fence.term, fence.index)) {
                let projects = ProjectChanges { full: true, ..ProjectChanges::default() };
                let load_balancing = Some(LoadBalancing { is_draining: true, ..LoadBalancing::default() });
                let ingress = IngressChanges { projects, load_balancing, ..IngressChanges::default() };
                proxy.update_routes(Routes {
                    fence,
                    full: true,
                    services: Vec::new(),
                    removed: Vec::new(),
                    ingress,
                });
            }
        }
        if let Some(dns) = &self.dns
            && let Some(catalog) = dns.copy_catalog()
        {
            dns.update_catalog(CatalogChanges::new(catalog.fence, true));
        }
        self.has_leader.send_replace(false);
    }

    /// Keeps the file up to date until it is dropped. Without a leader, the file keeps its time.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = self.has_leader.subscribe();
        let mut has_failed = false;
        loop {
            if timeout(RENEWAL_INTERVAL, changes.changed()).await.is_err() && !*changes.borrow() {
                continue;
            }
            let (copy, started_at) = (Arc::clone(&self), Instant::now());
            let written = env::blocking(move || copy.write()).await;
            if let Some(error) = written.as_ref().err().filter(|_| !has_failed) {
                tracing::warn!(file = %self.file.display(), %error, "failed to store the routes");
            }
            has_failed = written.is_err();
            sleep((started_at.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    fn write(&self) -> io::Result<()> {
        let routes = self.proxy.as_ref().and_then(|proxy| proxy.copy_routes());
        let catalog = self.dns.as_ref().and_then(|dns| dns.copy_catalog());
        if routes.is_none() && catalog.is_none() {
            return Ok(());
        }
        let content = Content { confirmed_at: self.now(), routes, catalog };
        fs::write_atomic(&self.file, &checksummed_file::seal(&content)?)
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use crate::{IngressSettings, ProxyClient, ProxySettings};
    use platformd_base::env::ManualClock;
    use platformd_core::domain::{AppId, ClusterId, TrafficMode};
    use platformd_core::protocol::{Exposure, Fence, IngressChanges, ServiceRoutes};

    #[test]
    fn keeps_private_ports_private_and_ignores_an_old_or_damaged_copy() {
        let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(ManualClock::at(1_000_000)));
        let start = || {
            let proxy = ProxyClient::new(ProxySettings {
                dir: dir.path().to_owned(),
                listen: [127, 0, 0, 1].into(),
                ingress: IngressSettings::default(),
                closes_ports: false,
                program: PathBuf::new(),
            });
            let copy = TrafficCopy::new(dir.path(), Some(proxy.clone()), None, clock.clone());
            copy.load();
            (copy, proxy)
        };
        let service = ServiceRoutes {
            service_port: 5432,
            app: AppId::parse("/db").unwrap(),
            mode: TrafficMode::Tcp,
            endpoints: Vec::new(),
            exposure: Exposure { is_private: true, ..Exposure::default() },
        };
        let routes = Routes {
            fence: Fence { cluster: ClusterId::new("c"), epoch: 0, term: 1, index: 9 },
            full: true,
            services: vec![service],
            removed: Vec::new(),
            ingress: IngressChanges {
                cluster_hosts: Some(vec!["192.0.2.1".to_owned()]),
                ..Default::default()
            },
        };
        let (copy, proxy) = start();
        proxy.update_routes(routes.clone());
        copy.write().unwrap();
        clock.advance(AGE_MAX);
        assert_eq!(start().1.copy_routes(), Some(routes));
        clock.advance(Duration::from_secs(1));
        assert_eq!(start().1.copy_routes(), None);
        std::fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert_eq!(start().1.copy_routes(), None);
    }
}
