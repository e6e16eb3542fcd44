//! Deletes the files that no image has.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ImageStore;
use platformd_core::planner::stored_images::UNNAMED_RETENTION;

const INTERVAL: Duration = Duration::from_secs(30);
/// The file of a deleted image stays for this long after a push has relied on it. That push is recorded by then.
const PUSH_TIME: Duration = Duration::from_secs(60);
/// Files that this master has never seen in an image are deleted only after it has had a leader for this long, since its
/// state may be outdated before.
const SETTLE_TIME: Duration = Duration::from_secs(600);

impl ImageStore {
    pub(super) async fn clean_up(&self) {
        let store = self.service.store();
        let (mut were_recorded, mut has_leader_since) = (BTreeSet::new(), Instant::now());
        loop {
            were_recorded.append(&mut store.snapshot().stored_blobs());
            sleep(INTERVAL).await;
            let (files, state) = (self.files.list().await, store.snapshot());
            if store.leadership().borrow().leader.is_none() || state.is_braked_after_restore() {
                has_leader_since = Instant::now();
            }
            let (recorded, is_settled) = (state.stored_blobs(), has_leader_since.elapsed() >= SETTLE_TIME);
            drop(state);
            were_recorded.retain(|digest| files.contains_key(digest));
            for digest in files.into_keys().filter(|digest| !recorded.contains(digest)) {
                if were_recorded.contains(&digest) {
                    self.files.remove_if_older(digest, PUSH_TIME).await;
                } else if is_settled {
                    self.files.remove_if_older(digest, UNNAMED_RETENTION).await;
                }
            }
        }
    }
}
