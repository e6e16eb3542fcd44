//! The addresses that masters have reported since this master started.
//!
//! They take precedence over the addresses in the membership, which may be outdated, because a master can
//! restart on other ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::level::Release;
use super::messages::{DiskReport, PeerInfo};
use super::types::MasterNode;
use platformd_core::domain::{MasterReport, Timestamp};

/// Limits memory usage. Far more than any cluster has.
const MASTERS_MAX: usize = 64;

/// A master that has reported nothing for this long is assumed to have stopped. Masters that are not members
/// report every 2 s.
const PEER_EXPIRY: Duration = Duration::from_secs(15);

/// A master counts as unreachable after it has not answered this number of queries in a row.
const UNANSWERED_MAX: u32 = 2;

/// Addresses by node id.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    peers: Mutex<BTreeMap<u64, KnownPeer>>,
    /// Number of queries in a row that each member has not answered.
    unanswered: Mutex<BTreeMap<u64, u32>>,
    /// While the cluster forms: the addresses in `--masters` that have not answered the latest round of queries.
    awaited: Mutex<Vec<String>>,
    /// On the leader: the members that lack entries which it had a while ago.
    lagging: Mutex<BTreeSet<u64>>,
    notify: Notify,
}

#[derive(Debug)]
struct KnownPeer {
    addresses: MasterNode,
    members: ReportedMembers,
    release: Release,
    /// Its clock at `last_seen`.
    clock: Option<Timestamp>,
    last_seen: Instant,
    disk: DiskReport,
    election_timeout: Option<Duration>,
    report: Option<Arc<MasterReport>>,
    /// `None` until it has answered a query of this master.
    round_trip: Option<Duration>,
    /// `None` unless it was started with `--join`.
    joining: Option<JoinProgress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinProgress {
    EmptyLog,
    Copying,
    Ready,
}

/// The members of the cluster, as one master reported them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReportedMembers {
    /// Number of log entries up to the latest membership change.
    pub(crate) version: u64,
    pub(crate) nodes: BTreeMap<u64, MasterNode>,
}

impl AddressBook {
    pub(crate) fn awaited(&self) -> MutexGuard<'_, Vec<String>> {
        self.awaited.lock()
    }

    /// Records the members that have not answered the latest round of queries.
    pub(crate) fn record_unanswered(&self, nodes: &[u64]) {
        let mut unanswered = self.unanswered.lock();
        let count = |node: &u64| (*node, unanswered.get(node).map_or(1, |count| count.saturating_add(1)));
        *unanswered = nodes.iter().map(count).collect();
    }

    pub(crate) fn is_reachable(&self, node: u64) -> bool {
        self.unanswered.lock().get(&node).is_none_or(|count| *count < UNANSWERED_MAX)
    }

    pub(crate) fn record(&self, peer_info: &PeerInfo) {
        self.unanswered.lock().remove(&peer_info.node);
        let PeerInfo { node, addresses, membership_version, members, release, .. } = peer_info;
        let release = release.clone();
        let members = ReportedMembers { version: *membership_version, nodes: members.clone() };
        let last_seen = Instant::now();
        let clock = peer_info.clock.map(Timestamp::from_millis);
        let joining = peer_info.is_joining.then_some(match peer_info {
            PeerInfo { empty: true, .. } => JoinProgress::EmptyLog,
            PeerInfo { is_ready: true, .. } => JoinProgress::Ready,
            _ => JoinProgress::Copying,
        });
        let (addresses, disk, election_timeout) =
            (addresses.clone(), peer_info.disk, peer_info.election_timeout);
        let peer = KnownPeer {
            addresses,
            members,
            release,
            clock,
            last_seen,
            disk,
            election_timeout,
            report: peer_info.report.clone(),
            round_trip: None,
            joining,
        };
        let mut peers = self.peers.lock();
        if let Some(known) = peers.get_mut(node).filter(|known| known.addresses == peer.addresses) {
            *known = KnownPeer { round_trip: known.round_trip, ..peer };
            return;
        }
        if peers.len() >= MASTERS_MAX && !peers.contains_key(node) {
            return;
        }
        // An address belongs to the master that reported it last.
        peers.retain(|_, known| known.addresses.cluster_address != peer.addresses.cluster_address);
        peers.insert(*node, peer);
        drop(peers);
        self.notify.notify_waiters();
    }

    pub(crate) fn record_round_trip(&self, node: u64, round_trip: Duration) {
        if let Some(peer) = self.peers.lock().get_mut(&node) {
            peer.round_trip = Some(round_trip);
        }
    }

    /// The round trip to a master, the state of its disk and its election timeout, if it has reported recently.
    pub(crate) fn timing(&self, node: u64) -> Option<(Option<Duration>, DiskReport, Option<Duration>)> {
        let peers = self.peers.lock();
        let peer = peers.get(&node).filter(|peer| peer.last_seen.elapsed() < PEER_EXPIRY)?;
        Some((peer.round_trip, peer.disk, peer.election_timeout))
    }

    pub(crate) fn lagging(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.lagging.lock()
    }

    /// Completes when a master reports a new address.
    pub(crate) async fn changed(&self) {
        self.notify.notified().await;
    }

    pub(crate) fn get(&self, node: u64) -> Option<MasterNode> {
        self.peers.lock().get(&node).map(|peer| peer.addresses.clone())
    }

    /// The ids and cluster addresses of running masters that wait to be admitted.
    pub(crate) fn empty_joining_peers(&self) -> Vec<(u64, String)> {
        let peers = self.peers.lock();
        let waiting = peers.iter().filter(|(_, peer)| {
            peer.joining == Some(JoinProgress::EmptyLog) && peer.last_seen.elapsed() < PEER_EXPIRY
        });
        waiting.map(|(node, peer)| (*node, peer.addresses.cluster_address.clone())).collect()
    }

    /// Whether a running master was started with `--join`, and has the cluster's state.
    pub(crate) fn is_ready_joiner(&self, node: u64) -> bool {
        let is_ready = |peer: &KnownPeer| {
            peer.joining == Some(JoinProgress::Ready) && peer.last_seen.elapsed() < PEER_EXPIRY
        };
        self.peers.lock().get(&node).is_some_and(is_ready)
    }

    /// What a master reported last about its machine, however long ago.
    pub(crate) fn report(&self, node: u64) -> Option<Arc<MasterReport>> {
        self.peers.lock().get(&node)?.report.clone()
    }

    /// The release that a master reported last, however long ago.
    pub(crate) fn release(&self, node: u64) -> Option<Release> {
        self.peers.lock().get(&node).map(|peer| peer.release.clone())
    }

    /// The current time on a master's clock, if it has reported recently.
    pub(crate) fn clock(&self, node: u64) -> Option<Timestamp> {
        let (clock, age) = self.peers.lock().get(&node).map(|peer| (peer.clock, peer.last_seen.elapsed()))?;
        clock.filter(|_| age < PEER_EXPIRY).map(|clock| clock.plus(age))
    }

    /// The latest membership that any running master has reported.
    pub(crate) fn latest_members(&self) -> ReportedMembers {
        let peers = self.peers.lock();
        let live = peers.values().filter(|peer| peer.last_seen.elapsed() < PEER_EXPIRY);
        live.map(|peer| &peer.members).max_by_key(|members| members.version).cloned().unwrap_or_default()
    }

    /// Masters that have reported recently, and `own`, which does not report to itself.
    pub(crate) fn live_peers(&self, own: u64) -> BTreeMap<u64, MasterNode> {
        let peers = self.peers.lock();
        let live =
            peers.iter().filter(|(node, peer)| **node == own || peer.last_seen.elapsed() < PEER_EXPIRY);
        live.map(|(node, peer)| (*node, peer.addresses.clone())).collect()
    }
}
