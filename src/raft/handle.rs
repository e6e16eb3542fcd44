//! Starts the Raft node of this master and provides a handle to it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{info, warn};

use super::address_book::AddressBook;
use super::disk_space::DiskSpace;
use super::leader_contact::LeaderContact;
use super::leader_loss::LeaderLoss;
use super::leadership::LeadershipWatcher;
use super::level::{OlderPeer, TooNew};
use super::local_node::LocalNode;
use super::log_store::LogStore;
use super::membership::Membership;
use super::membership_status::{MembershipStatus, PeerReports};
use super::network::ClientFactory;
use super::peer_discovery::{self, PeerDiscovery, Superseded};
use super::records::StoredMembershipRecord;
use super::server::Server;
use super::settings::{RaftSettings, StartError};
use super::snapshots::Snapshots;
use super::state_machine::{PublishedState, StateMachine};
use super::stats::{Counters, RaftStats};
use super::store::RaftStateStore;
use super::types::{MasterNode, Metrics, Raft};
use super::wal::recover::{Recovered, recover};
use super::{data_dir, way_back};
use platformd_base::env::{self, Clock};
use platformd_base::store::{Leadership, StateStore};
use platformd_base::transport::Connection;
use platformd_core::domain::Level;

const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum time for the leadership watcher to stop, and then for the log writer.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The Raft node of this master. Cheap to clone.
#[derive(Clone)]
pub struct RaftHandle {
    running: Arc<Running>,
}

struct Running {
    store: Arc<RaftStateStore>,
    server: Server,
    data_dir: PathBuf,
    published: Arc<PublishedState>,
    counters: Arc<Counters>,
    /// Held during a membership change.
    membership_lock: Arc<tokio::sync::Mutex<()>>,
    failed: watch::Receiver<Option<String>>,
    superseded: Arc<OnceLock<Superseded>>,
    older_peer: Arc<OnceLock<OlderPeer>>,
    leadership_watcher: Mutex<Option<JoinHandle<()>>>,
    peer_discovery: JoinHandle<()>,
    log_closed: Mutex<Option<oneshot::Receiver<()>>>,
}

/// Opens the data directory and starts the Raft node. A single master becomes leader within
/// milliseconds. Several masters discover each other first and then elect a leader.
///
/// # Errors
/// [`StartError`] if the settings are invalid or the data directory cannot be used.
pub async fn start(settings: RaftSettings, clock: Arc<dyn Clock>) -> Result<RaftHandle, StartError> {
    let config = Arc::new(settings.openraft_config()?);
    let dir = data_dir::open(&settings.data_dir)?;
    let (counters, timing) = (Arc::new(Counters::default()), settings.timing);
    let disk = DiskSpace { dir: dir.log.clone(), counters: Arc::clone(&counters) };

    let snapshot_error = |source: io::Error| match source.downcast::<TooNew>() {
        Ok(too_new) => StartError::TooNew(too_new),
        Err(source) => StartError::Snapshot { dir: dir.snapshots.clone(), source },
    };
    let snapshots = Snapshots::open(&dir.snapshots, Arc::clone(&counters)).map_err(snapshot_error)?;
    let published = Arc::new(PublishedState::default());
    let state_machine =
        StateMachine::open(snapshots.clone(), Arc::clone(&published)).map_err(snapshot_error)?;
    let recovered = recover(&dir.log)?;
    // Any other master gets a lost end from the leader again.
    if is_only_voter(dir.node, &recovered, &state_machine, &settings) {
        recovered.check_synced_end(&dir.log)?;
    }
    let (log, log_closed) =
        LogStore::open(&dir.log, recovered, settings.segment_bytes, Arc::clone(&counters), dir.lock)?;
    let log = log.with_identity(dir.identity, &dir.log)?;
    let log_reader = log.reader();

    let address_book = Arc::new(AddressBook::default());
    let clients = ClientFactory::new(Arc::clone(&address_book), settings.security.clone(), timing);
    let raft = Raft::new(dir.node, config, clients, log, state_machine.with_disk(disk.clone())).await;
    let raft = raft.map_err(|error| {
        published.too_new().map_or_else(|| StartError::Raft(error.to_string()), StartError::TooNew)
    })?;

    let (set_membership_status, membership_status) = watch::channel(MembershipStatus::default());
    let (set_leadership, leadership) = watch::channel(Leadership::default());
    let (set_failed, failed) = watch::channel(None);
    let (set_peer_reports, peer_reports) = watch::channel(PeerReports::default());
    let leader_contact = Arc::new(LeaderContact::new(timing));
    let local_node = LocalNode {
        clock: Arc::clone(&clock),
        node: dir.node,
        addresses: MasterNode {
            cluster_address: settings.advertise_cluster.clone(),
            http: settings.advertise_http.clone(),
            https: settings.advertise_https.clone(),
        },
        is_joining: settings.is_joining,
        raft: raft.clone(),
        disk: disk.clone(),
        election_timeout: settings.timing.election_timeout,
        report: watch::Sender::default(),
        published: Arc::clone(&published),
        membership_status,
        leadership: leadership.clone(),
    };
    address_book.record(&local_node.peer_info().await);
    elect_if_single(&local_node, settings.is_single_master()).await;

    let leader_loss = LeaderLoss {
        node: dir.node,
        raft: raft.clone(),
        address_book: Arc::clone(&address_book),
        leader_contact: Arc::clone(&leader_contact),
        security: settings.security.clone(),
        timing,
    };
    let leadership_watcher = LeadershipWatcher {
        node: dir.node,
        raft: raft.clone(),
        address_book: Arc::clone(&address_book),
        lease: timing.lease(),
        counters: Arc::clone(&counters),
        log: log_reader,
        leadership: set_leadership,
        membership_status: set_membership_status,
        peer_reports,
        leader_contact: Arc::clone(&leader_contact),
        failed: set_failed,
    };
    let (superseded, older_peer) = (Arc::default(), Arc::default());
    let peer_discovery = PeerDiscovery {
        local_node: local_node.clone(),
        masters: settings.masters,
        security: settings.security.clone(),
        address_book: Arc::clone(&address_book),
        peer_reports: set_peer_reports,
        data_dir: settings.data_dir.clone(),
        superseded: Arc::clone(&superseded),
        older_peer: Arc::clone(&older_peer),
    };
    info!(node = dir.node, cluster = %local_node.addresses.cluster_address, "master started");
    let membership = Membership {
        local_node: local_node.clone(),
        address_book: Arc::clone(&address_book),
        security: settings.security.clone(),
        lock: Arc::default(),
    };
    let membership_lock = Arc::clone(&membership.lock);
    let discovering = async move {
        tokio::select! {
            biased;
            () = peer_discovery.run() => {}
            () = membership.admit_joining_masters() => {}
            () = membership.watch_lag() => {}
            () = leader_loss.run() => {}
        }
    };
    let running = Running {
        store: Arc::new(RaftStateStore::new(raft, clock, Arc::clone(&published), leadership, disk, timing)),
        data_dir: settings.data_dir,
        published,
        server: Server { local_node, address_book, leader_contact, snapshots, security: settings.security },
        counters,
        membership_lock,
        failed,
        superseded,
        older_peer,
        leadership_watcher: Mutex::new(Some(env::spawn(leadership_watcher.run()))),
        peer_discovery: env::spawn(discovering),
        log_closed: Mutex::new(Some(log_closed)),
    };
    Ok(RaftHandle { running: Arc::new(running) })
}

/// Whether this master would become leader by its own vote.
fn is_only_voter(node: u64, log: &Recovered, snapshot: &StateMachine, settings: &RaftSettings) -> bool {
    let StoredMembershipRecord { at, membership } = snapshot.membership().into();
    let voters = &log.membership(at.map(|id| id.index)).unwrap_or(&membership).voters;
    if voters.is_empty() {
        settings.is_single_master()
    } else {
        voters.iter().flatten().all(|it| *it == node)
    }
}

/// Elects a single master immediately instead of after an election timeout.
async fn elect_if_single(local_node: &LocalNode, is_single_master: bool) {
    let LocalNode { node, addresses, raft, .. } = local_node;
    let is_empty = raft.is_initialized().await.is_ok_and(|initialized| !initialized);
    if is_empty && is_single_master {
        peer_discovery::initialize(raft, BTreeMap::from([(*node, addresses.clone())])).await;
    } else if raft.voter_ids().eq([*node]) {
        let _ = raft.trigger().elect(false).await;
    }
}

impl RaftHandle {
    pub fn store(&self) -> Arc<RaftStateStore> {
        Arc::clone(&self.running.store)
    }

    fn raft(&self) -> &Raft {
        &self.running.server.local_node.raft
    }

    /// Id of this master, which is stored in the data directory.
    pub fn node(&self) -> u64 {
        self.running.server.local_node.node
    }

    /// Serves a connection that another master has opened with `Purpose::Masters`, until that master
    /// closes it.
    ///
    /// # Errors
    /// The connection broke, or a message was invalid.
    pub async fn serve(&self, connection: Connection) -> io::Result<()> {
        self.running.server.serve(connection).await
    }

    pub fn membership(&self) -> Membership {
        let server = &self.running.server;
        Membership {
            local_node: server.local_node.clone(),
            address_book: Arc::clone(&server.address_book),
            security: server.security.clone(),
            lock: Arc::clone(&self.running.membership_lock),
        }
    }

    /// The reason why Raft has stopped, such as a failed fsync or [`RaftHandle::shutdown`]; `None` while
    /// it runs. Raft cannot be restarted within the process.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.running.failed.clone()
    }

    /// Set if Raft has stopped because it met data of a newer release.
    pub fn too_new(&self) -> Option<TooNew> {
        self.running.published.too_new()
    }

    /// Set if Raft has stopped because the cluster was restored or recovered without this master.
    pub fn superseded(&self) -> Option<Superseded> {
        self.running.superseded.get().cloned()
    }

    /// Set if Raft has stopped because another master is too old for a rolling upgrade.
    pub fn older_peer(&self) -> Option<OlderPeer> {
        self.running.older_peer.get().cloned()
    }

    /// Keeps the current state as the way back from `level`. Returns the directory of the copy.
    ///
    /// # Errors
    /// The snapshot or its copy cannot be written.
    pub async fn keep_state_before(&self, level: Level) -> io::Result<PathBuf> {
        way_back::keep(self.raft(), &self.running.server.snapshots, &self.running.data_dir, level).await
    }

    pub fn stats(&self) -> RaftStats {
        let last_index = self.raft().metrics().borrow_watched().last_log_index.unwrap_or(0);
        RaftStats { last_index, ..self.running.counters.read() }
    }

    /// Starts writing a snapshot.
    pub async fn trigger_snapshot(&self) {
        let _ = self.raft().trigger().snapshot().await;
    }

    /// Transfers leadership to the most up-to-date voter and waits up to 2 s for it to take over.
    /// Returns whether this master is no longer the leader.
    pub async fn transfer_leadership(&self) -> bool {
        let own = self.node();
        let mut metrics = self.raft().metrics();
        let Some(transfer_target) = transfer_target(&metrics.borrow_watched().clone(), own) else {
            return !self.raft().is_leader();
        };
        if self.raft().trigger().transfer_leader(transfer_target).await.is_err() {
            return true;
        }
        let transferred = async {
            loop {
                let leader = metrics.borrow_watched().current_leader;
                if leader.is_some_and(|leader| leader != own) || metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        let is_transferred = timeout(LEADER_TRANSFER_TIMEOUT, transferred).await.is_ok();
        if !is_transferred {
            warn!(transfer_target, "leadership transfer timed out");
        }
        is_transferred
    }

    /// Stops Raft and waits until the log is closed. Does not transfer leadership first.
    pub async fn shutdown(&self) {
        let running = &self.running;
        running.peer_discovery.abort();
        let _ = self.raft().shutdown().await;
        // The watcher publishes that this master is no longer the leader, and then stops.
        let watcher = running.leadership_watcher.lock().take();
        if let Some(watcher) = watcher {
            let _ = timeout(SHUTDOWN_TIMEOUT, watcher).await;
        }
        let log_closed = running.log_closed.lock().take();
        if let Some(log_closed) = log_closed
            && timeout(SHUTDOWN_TIMEOUT, log_closed).await.is_err()
        {
            warn!("log was not closed in time");
        }
    }
}

/// The voter with the longest log, except `own`, and of several the one that has answered last. `None` if this master is
/// not the leader or is the only voter.
fn transfer_target(metrics: &Metrics, own: u64) -> Option<u64> {
    let replication = metrics.replication.as_ref()?;
    let index = |node: &u64| replication.get(node)?.as_ref().map(|id| id.index);
    let answered_at = |node: &u64| metrics.heartbeat.as_ref()?.get(node)?.as_deref().copied();
    let others = metrics.membership_config.voter_ids().filter(|node| *node != own);
    others.max_by_key(|node| (index(node), answered_at(node)))
}

impl From<&RaftHandle> for Arc<dyn StateStore> {
    fn from(handle: &RaftHandle) -> Self {
        handle.store()
    }
}
