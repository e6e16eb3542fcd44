//! Which release the members run, and what a master does with data of a newer one and with peers of a much older one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::membership::Membership;
use super::messages::PeerInfo;
use platformd_core::domain::Level;

/// What a master reports about its binary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub version: String,
    pub level: Level,
}

impl Release {
    pub(super) fn own() -> Self {
        Self { version: env!("CARGO_PKG_VERSION").to_owned(), level: Level::LATEST }
    }
}

/// The release of a master that reports none.
impl Default for Release {
    fn default() -> Self {
        Self { version: "0.1.0".to_owned(), level: Level::INITIAL }
    }
}

/// The data is intact, but a newer release wrote it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{what} needs a newer release than {}: {why}; install the release of the other masters and start it with the \
     same data directory",
    env!("CARGO_PKG_VERSION")
)]
pub struct TooNew {
    pub(super) what: String,
    pub(super) why: String,
}

impl TooNew {
    pub(super) fn check(what: impl FnOnce() -> String, level: Level) -> Result<(), Self> {
        if level <= Level::LATEST {
            return Ok(());
        }
        Err(Self {
            what: what(),
            why: format!("it has level {level}, and this master has {}", Level::LATEST),
        })
    }
}

/// This master would raise the cluster to a level at which the other one stops.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "master {address} runs {version}, which is too old to work beside {}; start this master with its previous binary, \
     and upgrade all masters and agents to 0.4.0 first",
    env!("CARGO_PKG_VERSION")
)]
pub struct OlderPeer {
    address: String,
    version: String,
}

impl OlderPeer {
    /// Looks for one among the masters of the cluster that `own` belongs to, or is about to join. Once the cluster's `level`
    /// has risen, the older master is the one that stops.
    pub(super) fn find(level: Level, own: &PeerInfo, peers: &BTreeMap<String, PeerInfo>) -> Option<Self> {
        if level >= Level::MIN {
            return None;
        }
        let is_same_cluster = |peer: &PeerInfo| own.empty || own.members.contains_key(&peer.node);
        let (address, peer) =
            peers.iter().find(|(_, peer)| peer.release.level < Level::MIN && is_same_cluster(peer))?;
        Some(Self { address: address.clone(), version: peer.release.version.clone() })
    }
}

impl Membership {
    /// The release that a master reported last. `None` if it has not reported since this master started.
    pub fn release(&self, node: u64) -> Option<Release> {
        self.address_book.release(node)
    }

    /// The lowest level of all members, including non-voters. `None` unless each has reported recently: one that is down
    /// may return with any release.
    pub fn common_level(&self) -> Option<Level> {
        let live = self.address_book.live_peers(self.local_node.node);
        let level = |node: u64| Some(self.release(node).filter(|_| live.contains_key(&node))?.level);
        // `None` is less than any level.
        self.members().iter().map(|member| level(member.node)).min().flatten()
    }
}
