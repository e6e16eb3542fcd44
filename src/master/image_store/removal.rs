//! Finds the images that the removal of masters would take from the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::{ImageStore, Peer};
use platformd_core::domain::Digest;
use platformd_core::protocol::ImageRequest;

/// Short, since the master that is removed is often dead.
const LIST_TIMEOUT: Duration = Duration::from_secs(4);

/// The blobs of each master that has answered, by its id.
pub type BlobLists = BTreeMap<u64, BTreeSet<Digest>>;

impl ImageStore {
    /// Keeps two removals from each relying on the copy of the other master.
    pub async fn start_removal(&self) -> Option<SemaphorePermit<'_>> {
        self.removals.acquire().await.ok()
    }

    /// Asks now, since the last survey may be older than a push or a new master. `own` is the id of this master.
    pub async fn list_blobs_of_masters(&self, own: u64) -> BlobLists {
        let list = |peer: Peer| async move {
            let (_, blobs) =
                timeout(LIST_TIMEOUT, self.query(&peer, &ImageRequest::List)).await.ok()?.ok()?;
            Some((peer.master.node, blobs))
        };
        let others = join_all((self.peers)().into_iter().map(list)).await;
        let local = self.files.list().await.into_keys().collect();
        others.into_iter().flatten().chain([(own, local)]).collect()
    }
}

/// Whether only `removed` masters have the blob. A `reachable` one without a list may have it. What a dead one had is
/// lost already.
pub fn is_only_copy(blob: &Digest, lists: &BlobLists, removed: &[u64], reachable: &[u64]) -> bool {
    let may_have =
        |node: &u64| lists.get(node).map_or(reachable.contains(node), |blobs| blobs.contains(blob));
    removed.iter().any(may_have)
        && !lists.iter().any(|(node, blobs)| !removed.contains(node) && blobs.contains(blob))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_confirmed_copies_and_ignores_dead_masters() {
        let blob = Digest::of(b"layer");
        let lists = BlobLists::from([(1, [blob].into()), (2, [blob].into()), (3, [].into())]);
        assert!(!is_only_copy(&blob, &lists, &[1], &[1, 2, 3]));
        assert!(is_only_copy(&blob, &lists, &[1, 2], &[1, 2, 3, 4]));
        let lost = Digest::of(b"lost");
        assert!(!is_only_copy(&lost, &lists, &[1, 4], &[1, 2, 3]));
        assert!(is_only_copy(&lost, &lists, &[4], &[1, 2, 3, 4]));
    }
}
