//! Keeps the service catalog up to date, and sends it to agents that answer DNS queries.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::routes::wait_for_change;
use platformd_base::store::{StateStore, View};
use platformd_core::endpoints::{Catalog, SharedCatalog};
use platformd_core::protocol::{CatalogChanges, DatacenterChanges, Fence, MasterAddress};

/// Keeps messages far below the maximum frame size: an instance takes about 200 bytes.
const INSTANCES_PER_MESSAGE_MAX: usize = 50_000;

/// Number of agents that the master of a restored cluster asks for their catalog. All have nearly the same one.
const COPIES_MAX: usize = 20;

/// A master that stops or returns does not change the state, so they are also compared at this interval.
const MASTERS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Lists the masters of the cluster, the leader first.
pub type MasterAddresses = Arc<dyn Fn() -> Vec<MasterAddress> + Send + Sync>;

/// Keeps `catalog` up to date on every master. `changed_at` is the index of its latest change.
pub(super) async fn publish(
    store: Arc<dyn StateStore>,
    masters: MasterAddresses,
    catalog: Arc<SharedCatalog>,
    changed_at: Arc<watch::Sender<u64>>,
    shutdown: CancellationToken,
) {
    let (mut applied, mut leadership) = (store.applied_index(), store.leadership());
    loop {
        applied.borrow_and_update();
        leadership.borrow_and_update();
        let have_masters_changed = catalog.set_masters(masters());
        let latest = catalog.at(&store.snapshot()).changed_at();
        changed_at.send_if_modified(|last| std::mem::replace(last, latest) != latest || have_masters_changed);
        let change = wait_for_change(&mut applied, &mut leadership, &shutdown);
        if !timeout(MASTERS_CHECK_INTERVAL, change).await.unwrap_or(true) {
            return;
        }
    }
}

/// The catalog that was sent to one agent.
pub(super) struct SentCatalog {
    /// Whether the agent answers DNS queries.
    pub(super) is_needed: bool,
    catalog: Arc<SharedCatalog>,
    changed_at: watch::Receiver<u64>,
    sent: Option<Arc<Catalog>>,
}

impl SentCatalog {
    pub(super) fn new(
        catalog: Arc<SharedCatalog>,
        changed_at: watch::Receiver<u64>,
        is_needed: bool,
    ) -> Self {
        Self { is_needed, catalog, changed_at, sent: None }
    }

    /// Returns a receiver that is notified immediately, and then whenever the catalog changes.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        let mut changes = self.changed_at.clone();
        changes.mark_changed();
        changes
    }

    /// Whether the master of a restored cluster asks this agent for its copy of the catalog.
    pub(super) fn should_request_copy(&self) -> bool {
        self.is_needed && self.catalog.count_request() <= COPIES_MAX
    }

    /// See [`SharedCatalog::offer`].
    pub(super) fn offer(&self, copy: CatalogChanges, view: &View) -> bool {
        view.is_braked_after_restore()
            && view.cluster.as_ref() == Some(&copy.fence.cluster)
            && self.catalog.offer(copy)
    }

    /// Returns the messages that update the agent's copy to `view`, which includes all that earlier leaders sent.
    pub(super) fn next_messages(&mut self, view: &View, fence: Fence) -> Vec<CatalogChanges> {
        let catalog = self.catalog.at(view);
        if view.is_braked_after_restore() && !catalog.is_inherited() {
            return Vec::new();
        }
        let fence = Fence { index: catalog.index(), ..fence };
        let changes = catalog.changes_since(self.sent.as_deref(), fence);
        self.sent = Some(catalog);
        if changes.is_empty() { Vec::new() } else { split(changes) }
    }
}

fn split(mut changes: CatalogChanges) -> Vec<CatalogChanges> {
    let apps = std::mem::take(&mut changes.apps);
    let next = CatalogChanges::new(changes.fence.clone(), false);
    let copies = split_copies(&mut changes);
    let mut messages = vec![changes];
    let mut instances = 0;
    for app in apps {
        let count = app.groups.iter().map(|group| group.instances.len()).sum::<usize>();
        instances += count;
        if instances > INSTANCES_PER_MESSAGE_MAX {
            instances = count;
            messages.push(next.clone());
        }
        if let Some(last) = messages.last_mut() {
            last.apps.push(app);
        }
    }
    messages.extend(copies);
    messages
}

/// Moves the catalogs of other datacenters into messages of their own.
fn split_copies(changes: &mut CatalogChanges) -> Vec<CatalogChanges> {
    let Some(datacenters) = &mut changes.datacenters else { return Vec::new() };
    let mut messages = Vec::new();
    for (name, copy) in std::mem::take(&mut datacenters.catalogs) {
        messages.extend(split(copy).into_iter().map(|part| {
            let catalogs = vec![(name.clone(), part)];
            let datacenters =
                Some(Box::new(DatacenterChanges { catalogs, ..DatacenterChanges::clone(datacenters) }));
            CatalogChanges { datacenters, ..CatalogChanges::new(changes.fence.clone(), false) }
        }));
    }
    messages
}
