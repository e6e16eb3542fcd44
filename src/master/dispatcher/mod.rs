//! The leader's connections to agents: sends assignments, records status updates.
//!
//! Each session compares the tasks that the state assigns to its agent with those it has sent, and sends the difference.
//! Status updates are acknowledged after they are committed. Agents with a traffic proxy also get its routing table.
//! Agents that answer DNS queries also get the service catalog.

mod admission;
mod assignments;
mod catalog;
mod certificates;
mod executor_messages;
mod frameworks;
mod handover;
mod images;
mod launch;
mod load_balancers;
mod measurements;
mod passwords;
mod pod;
mod projects;
mod proxies;
mod pulls_ahead;
mod recorder;
mod registration;
mod removed_agents;
mod reports;
mod restored;
mod routes;
mod secrets;
mod session;
pub mod sessions;
mod settings;
mod task_env;
mod volumes;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::assignments::desired_assignment;
use self::recorder::{Recorder, RecorderTask};
use self::routes::PublishedRoutes;
use crate::keyring::Keyring;
use crate::measurements::Measurements;
use platformd_base::env;
use platformd_base::store::StateStore;
use platformd_base::transport::Connection;
use platformd_core::domain::Timestamp;
use platformd_core::endpoints::SharedCatalog;
use platformd_core::protocol::Fence;

pub use catalog::MasterAddresses;
pub use executor_messages::ExecutorMessages;
pub use images::Pulls;
pub use proxies::Proxies;
pub(crate) use registration::key_error;
pub use removed_agents::RevokedKeyCalls;
pub use sessions::{ConnectionStatus, Sessions};
pub use task_env::MasterUrls;

/// Interval at which agents send heartbeats.
pub const HEARTBEAT: Duration = Duration::from_secs(1);

/// Serves agents while this master leads, and redirects them to the leader otherwise.
pub struct Dispatcher {
    store: Arc<dyn StateStore>,
    sessions: Arc<Sessions>,
    routes: Arc<watch::Sender<PublishedRoutes>>,
    proxies: Arc<Proxies>,
    pulls: Arc<Pulls>,
    revoked_key_calls: Arc<RevokedKeyCalls>,
    measurements: Arc<Measurements>,
    masters: MasterAddresses,
    /// Time of the latest log entry that this master had at its start.
    state_at_start: Timestamp,
    master_urls: OnceLock<Arc<MasterUrls>>,
    keyring: Keyring,
    catalog: Arc<SharedCatalog>,
    /// Index of the latest change of the catalog.
    catalog_changed_at: Arc<watch::Sender<u64>>,
    recorder: Recorder,
    /// Taken by the first [`Dispatcher::start`].
    recorder_task: Mutex<Option<RecorderTask>>,
}

impl Dispatcher {
    /// `masters` are listed in the service catalog.
    pub fn new(store: Arc<dyn StateStore>, masters: MasterAddresses) -> Arc<Self> {
        Self::with_keyring(store, masters, Keyring::default())
    }

    /// `keyring` opens the secrets of tasks.
    pub fn with_keyring(store: Arc<dyn StateStore>, masters: MasterAddresses, keyring: Keyring) -> Arc<Self> {
        let (recorder, recorder_task) = recorder::new();
        Arc::new(Self {
            state_at_start: store.snapshot().now,
            store,
            sessions: Arc::default(),
            routes: Arc::new(watch::channel(PublishedRoutes::default()).0),
            proxies: Arc::default(),
            pulls: Arc::default(),
            revoked_key_calls: Arc::default(),
            measurements: Arc::default(),
            masters,
            master_urls: OnceLock::new(),
            keyring,
            catalog: Arc::default(),
            catalog_changed_at: Arc::default(),
            recorder,
            recorder_task: Mutex::new(Some(recorder_task)),
        })
    }

    /// The connected agents, with the time of their last message.
    pub fn sessions(&self) -> Arc<Sessions> {
        Arc::clone(&self.sessions)
    }

    /// What the agents' proxies have reported.
    pub fn proxies(&self) -> Arc<Proxies> {
        Arc::clone(&self.proxies)
    }

    /// What agents and proxies have measured.
    pub fn measurements(&self) -> Arc<Measurements> {
        Arc::clone(&self.measurements)
    }

    /// The pulls that tasks wait for.
    pub fn pulls(&self) -> Arc<Pulls> {
        Arc::clone(&self.pulls)
    }

    /// The service catalog. It is also available while this master is not the leader.
    pub fn catalog(&self) -> Arc<SharedCatalog> {
        Arc::clone(&self.catalog)
    }

    /// Sends agents what has changed in the catalog without a change of the state.
    pub fn notify_catalog_changed(&self) {
        self.catalog_changed_at.send_modify(|_| ());
    }

    /// Tasks get them in a variable. Call it once, before agents connect.
    pub fn set_master_urls(&self, urls: MasterUrls) {
        self.master_urls.get_or_init(|| Arc::new(urls));
    }

    /// Serves one connection of an agent until it is closed or `shutdown` is cancelled.
    /// [`Dispatcher::start`] must have been called.
    pub async fn serve(self: Arc<Self>, connection: Connection, shutdown: CancellationToken) {
        session::run(&self, connection, shutdown).await;
    }

    /// Starts the background tasks that notify sessions of changes and record what agents report.
    pub fn start(self: &Arc<Self>, shutdown: CancellationToken) -> tokio::task::JoinHandle<()> {
        let recorder_task = self.recorder_task.lock().take();
        let watcher = Arc::clone(self).watch_changes(shutdown.clone());
        let store = || Arc::clone(&self.store);
        let hosts = (Arc::clone(&self.masters), self.proxies.app_hosts(), Arc::clone(&self.proxies));
        let publisher =
            routes::publish(store(), Arc::clone(&self.routes), hosts, self.keyring.clone(), shutdown.clone());
        let (masters, changed_at) = (Arc::clone(&self.masters), Arc::clone(&self.catalog_changed_at));
        let catalog = catalog::publish(store(), masters, self.catalog(), changed_at, shutdown.clone());
        let pulls = pulls_ahead::notify_sessions(store(), self.sessions(), shutdown.clone());
        let recorder_task = recorder_task.map(|task| env::spawn(task.run(store(), shutdown)));
        let recorder = async move {
            if let Some(task) = recorder_task
                && let Err(error) = task.await
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        };
        env::spawn(async move {
            tokio::join!(watcher, publisher, catalog, pulls, recorder);
        })
    }

    /// Notifies sessions when the assignments of their agents change.
    async fn watch_changes(self: Arc<Self>, shutdown: CancellationToken) {
        let mut applied = self.store.applied_index();
        let mut previous = self.store.snapshot();
        let mut reloads = self.keyring.changes();
        let mut was_locked = false;
        loop {
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                _ = reloads.changed() => {}
                () = shutdown.cancelled() => return,
            }
            let current = self.store.snapshot();
            let is_locked = self.keyring.is_locked(&current);
            if std::mem::replace(&mut was_locked, is_locked) && !is_locked {
                self.sessions.end_all(); // Agents then get the assignments that were omitted.
            }
            // As on a standby. A session that opens later begins with a state that is at least as new.
            if self.sessions.is_empty() {
                previous = current;
                continue;
            }
            if previous.is_braked_after_restore() != current.is_braked_after_restore() {
                self.sessions.end_all();
            }
            if !current.settings.changes_since(&previous.settings).is_empty() {
                self.sessions.notify_all();
            }
            for change in current.joins.keys().changes_since(previous.joins.keys()) {
                if change.before.is_some() {
                    self.sessions.end(change.key);
                }
            }
            if !current.project_volumes.is_empty() {
                // The first and the last app that needs a volume decide whether its agent keeps it.
                let apps = current.apps.changes_since(&previous.apps).into_iter();
                for row in apps.filter_map(|change| current.project_volume_for(change.key)) {
                    self.sessions.notify(&row.agent, &row.volume);
                }
            }
            for change in current.instances.changes_since(&previous.instances) {
                let lost_volumes = change.before.filter(|row| row.has_volumes && change.after.is_none());
                if let Some(task) = lost_volumes.and_then(|row| row.task.as_ref()) {
                    self.sessions.notify(&task.agent, change.key);
                }
                let before = change.before.and_then(|row| desired_assignment(row));
                let after = change.after.and_then(|row| desired_assignment(row));
                if before == after {
                    continue; // Most changes are status updates.
                }
                let (old_agent, new_agent) =
                    (before.map(|(agent, ..)| agent), after.map(|(agent, ..)| agent));
                for agent in old_agent.into_iter().chain(new_agent.filter(|agent| Some(*agent) != old_agent))
                {
                    self.sessions.notify(agent, change.key);
                }
            }
            for (agent, instance) in current.volumes.keys_changed_since(&previous.volumes) {
                self.sessions.notify(&agent, &instance);
            }
            previous = current;
        }
    }
}

/// `None` before the cluster is initialized.
fn fence(view: &platformd_base::store::View, term: u64) -> Option<Fence> {
    let cluster = view.cluster.clone()?;
    Some(Fence { cluster, epoch: view.epoch, term, index: view.index })
}

#[cfg(all(test, not(feature = "sim")))]
mod tests;
