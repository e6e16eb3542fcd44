//! Discovers other masters: every master regularly exchanges [`PeerInfo`] with all known addresses.
//!
//! This also bootstraps a new cluster: once the masters at all addresses in `--masters` report an empty log,
//! the one with the smallest address initializes the cluster. A master that has lost its disk restarts with a
//! new id, which is not a member. It neither votes nor initializes a cluster until an operator runs `platformd
//! members replace`. A master that finds its cluster with a higher epoch at one of these addresses stops for good.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::address_book::AddressBook;
use super::data_dir;
use super::level::OlderPeer;
use super::local_node::LocalNode;
use super::membership_status::{MembershipStatus, PeerReports};
use super::messages::{PeerInfo, Reply, ReplyEnvelope, Request, RequestEnvelope};
use super::types::{MasterNode, Raft};
use platformd_base::env;
use platformd_base::transport::{Purpose, Security};

/// Longest wait for the reply, once there is a connection.
const PEER_INFO_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after the first round. It grows by half each time.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Longest pause while a listed master does not answer or this master is not ready.
const PAUSE_WHILE_SEARCHING: Duration = Duration::from_secs(2);

/// Longest pause when all listed masters answer and this master is ready.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The cluster was restored or recovered without this master.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the state in '{}' is outdated: master {by} has restored or recovered the cluster since; move the directory away, \
     start this master with an empty one, then run 'platformd members add'",
    dir.display()
)]
pub struct Superseded {
    pub(super) dir: PathBuf,
    /// Cluster address of a master with the higher epoch.
    pub(super) by: String,
}

pub(crate) struct PeerDiscovery {
    pub(crate) local_node: LocalNode,
    /// Addresses from `--masters`.
    pub(crate) masters: Vec<String>,
    pub(crate) security: Security,
    pub(crate) address_book: Arc<AddressBook>,
    pub(crate) peer_reports: watch::Sender<PeerReports>,
    pub(crate) data_dir: PathBuf,
    pub(crate) superseded: Arc<OnceLock<Superseded>>,
    pub(crate) older_peer: Arc<OnceLock<OlderPeer>>,
}

/// Answers of one round by address, including the info of this master.
type PeerInfos = BTreeMap<String, PeerInfo>;

impl PeerDiscovery {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut pause = PAUSE_MIN;
        let mut has_warned = false;
        loop {
            let own = self.local_node.peer_info().await;
            let peers = self.query_peers(&own).await;
            if let Some(address) = higher_epoch_at(&own, &peers) {
                return self.stop_for_good(address).await;
            }
            if let Some(older) = OlderPeer::find(self.local_node.published.view().level(), &own, &peers) {
                self.older_peer.get_or_init(|| older);
                let _ = self.local_node.raft.shutdown().await;
                return;
            }
            self.update_peer_reports(&own, &peers);
            let is_forming = peers.values().all(|peer| peer.members.is_empty());
            *self.address_book.awaited() =
                self.masters.iter().filter(|it| is_forming && !peers.contains_key(*it)).cloned().collect();
            if own.empty && !own.is_joining {
                self.initialize_if_complete(&peers).await;
            }
            has_warned = has_warned || self.warn_if_not_member(&own, &peers);
            let has_answered = |node: &u64| peers.values().any(|peer| peer.node == *node);
            let unanswered: Vec<u64> =
                own.members.keys().copied().filter(|node| !has_answered(node)).collect();
            self.address_book.record_unanswered(&unanswered);
            let all_answered =
                unanswered.is_empty() && self.masters.iter().all(|address| peers.contains_key(address));
            let longest = if all_answered && own.is_ready { PAUSE_MAX } else { PAUSE_WHILE_SEARCHING };
            pause = (pause * 3 / 2).min(longest);
            tokio::select! {
                () = sleep(pause) => {}
                () = self.address_book.changed() => pause = PAUSE_MIN,
            }
        }
    }

    /// Otherwise, masters that return could form a second majority.
    async fn stop_for_good(&self, by: &str) {
        let superseded = Superseded { dir: self.data_dir.clone(), by: by.to_owned() };
        let superseded = self.superseded.get_or_init(|| superseded).clone();
        if let Err(error) = env::blocking(move || data_dir::mark_superseded(&superseded)).await {
            warn!(%error, "failed to mark the data directory as outdated");
        }
        let _ = self.local_node.raft.shutdown().await;
    }

    /// Exchanges info with all listed masters and all members.
    async fn query_peers(&self, own: &PeerInfo) -> PeerInfos {
        let mut addresses: BTreeSet<String> = self.masters.iter().cloned().collect();
        let members = self.local_node.raft.metrics().borrow_watched().membership_config.clone();
        for (node, recorded) in members.nodes().filter(|(node, _)| **node != self.local_node.node) {
            addresses
                .insert(self.address_book.get(*node).unwrap_or_else(|| recorded.clone()).cluster_address);
        }
        if own.empty && own.is_joining {
            // The leader, which admits this master, may not be listed.
            addresses
                .extend(self.address_book.latest_members().nodes.into_values().map(|at| at.cluster_address));
        }
        addresses.remove(&self.local_node.addresses.cluster_address);
        let queries = addresses.into_iter().map(|address| async move {
            let answer = timed_exchange(&self.security, &address, own).await;
            // At once: its clock would seem to be behind after the wait for a master that hangs.
            if let Some((peer, round_trip)) =
                answer.as_ref().ok().filter(|(it, _)| it.node != self.local_node.node)
            {
                self.address_book.record(peer);
                self.address_book.record_round_trip(peer.node, *round_trip);
            }
            (address, answer)
        });
        let mut peers = BTreeMap::from([(self.local_node.addresses.cluster_address.clone(), own.clone())]);
        for (address, answer) in join_all(queries).await {
            match answer {
                Ok((peer, _)) => {
                    peers.insert(address, peer);
                }
                // The cluster secrets differ. Retrying does not help.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    warn!(address, %error, "another master rejected the connection");
                }
                Err(error) => debug!(address, %error, "another master did not answer"),
            }
        }
        peers
    }

    fn update_peer_reports(&self, own: &PeerInfo, peers: &PeerInfos) {
        // If a peer lists none of the members that this master knows, it belongs to another cluster that reuses an old
        // address.
        let is_same_cluster =
            |peer: &&PeerInfo| peer.members.keys().any(|node| own.members.contains_key(node));
        let excluded_in_version = peers
            .values()
            .filter(is_same_cluster)
            .filter(|peer| !peer.members.contains_key(&self.local_node.node))
            .map(|peer| peer.membership_version)
            .max();
        // A master that knows no members yet trusts the addresses in `--masters`.
        let leader = peers
            .values()
            .filter(|peer| peer.node != self.local_node.node)
            .filter(|peer| own.members.is_empty() || is_same_cluster(peer))
            .filter_map(|peer| peer.leader.clone())
            .max_by_key(|leader| leader.term);
        self.peer_reports.send_if_modified(|current| {
            let excluded_in_version = current.excluded_in_version.max(excluded_in_version);
            let latest = PeerReports { has_queried_peers: true, excluded_in_version, leader };
            let is_modified = *current != latest;
            *current = latest;
            is_modified
        });
    }

    /// Initializes a new cluster if all listed masters have an empty log and this master has the smallest address.
    async fn initialize_if_complete(&self, peers: &PeerInfos) {
        let Some(smallest) = self.masters.iter().min() else { return };
        let listed: Option<Vec<&PeerInfo>> = self.masters.iter().map(|address| peers.get(address)).collect();
        let Some(listed) = listed else { return };
        let is_first = peers.get(smallest).is_some_and(|first| first.node == self.local_node.node);
        if !is_first || listed.iter().any(|peer| !peer.empty || !peer.members.is_empty()) {
            return;
        }
        let nodes: BTreeMap<u64, MasterNode> =
            listed.iter().map(|peer| (peer.node, peer.addresses.clone())).collect();
        if nodes.len() != self.masters.len() {
            warn!(masters = ?self.masters, "two addresses in --masters belong to the same master");
            return;
        }
        initialize(&self.local_node.raft, nodes).await;
    }

    /// Logs a warning if this master is not a member of the cluster. Returns whether it did.
    fn warn_if_not_member(&self, own: &PeerInfo, peers: &PeerInfos) -> bool {
        let node = self.local_node.node;
        if !own.empty {
            let is_replaced = *self.local_node.membership_status.borrow() == MembershipStatus::Replaced;
            if is_replaced {
                warn!(node, "this master was replaced and its state is outdated; stop it");
            }
            return is_replaced;
        }
        if own.is_joining {
            info!(node, masters = ?self.masters, "waiting for the leader of a running cluster to admit this master");
            return true;
        }
        // A cluster that is being initialized has no members yet.
        let excludes_this = |peer: &PeerInfo| !peer.members.is_empty() && !peer.members.contains_key(&node);
        let cluster = peers.iter().find(|(_, peer)| !peer.empty && excludes_this(peer));
        if let Some((address, peer)) = cluster {
            warn!(
                node,
                cluster = address,
                members = ?peer.members.keys(),
                "this master is not a member of the cluster; run 'platformd members add' or 'platformd members replace'"
            );
        }
        cluster.is_some()
    }
}

/// Only masters that this one has queried count. A copy of the cluster that somebody restores elsewhere, to rehearse, must
/// not stop it.
fn higher_epoch_at<'a>(own: &PeerInfo, peers: &'a PeerInfos) -> Option<&'a str> {
    let (cluster, epoch) = own.epoch.as_ref()?;
    let is_higher = |peer: &PeerInfo| peer.epoch.as_ref().is_some_and(|it| it.0 == *cluster && it.1 > *epoch);
    peers.iter().find(|(_, peer)| is_higher(peer)).map(|(address, _)| address.as_str())
}

/// Initializes a cluster of `nodes`, which include this master. Does nothing if it is already initialized.
pub(crate) async fn initialize(raft: &Raft, nodes: BTreeMap<u64, MasterNode>) {
    match raft.initialize(nodes.clone()).await {
        Ok(()) => info!(members = ?nodes.keys().collect::<Vec<_>>(), "cluster initialized"),
        Err(error) => debug!(%error, "cluster is already initialized"),
    }
}

/// Sends `own` to the master at `address` and returns its info.
pub(super) async fn exchange_peer_info(
    security: &Security,
    address: &str,
    own: &PeerInfo,
) -> io::Result<PeerInfo> {
    timed_exchange(security, address, own).await.map(|(peer, _)| peer)
}

/// Also returns the time between request and reply.
async fn timed_exchange(
    security: &Security,
    address: &str,
    own: &PeerInfo,
) -> io::Result<(PeerInfo, Duration)> {
    let mut connection = security.dial(address, Purpose::Masters).await?;
    let sent_at = Instant::now();
    let exchange = async {
        let request = Request::PeerInfo(own.clone());
        connection.send(&RequestEnvelope { number: 0, to: None, request }).await?;
        match connection.receive::<ReplyEnvelope>().await?.map(|envelope| envelope.reply) {
            Some(Reply::PeerInfo(peer)) => Ok((peer, sent_at.elapsed())),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    timeout(PEER_INFO_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
