use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::controllers::level::LevelRaiser;
use crate::controllers::{Controller as _, LeaderStore, MemberLevels};
use platformd_base::env::ManualClock;
use platformd_base::store::StateStore;
use platformd_base::store::in_memory::InMemoryStore;
use platformd_core::domain::{ClusterId, Level};
use platformd_core::state::Command;

pub(super) struct Members {
    common: Mutex<Option<Level>>,
    is_disk_full: Mutex<bool>,
}

impl Members {
    pub(super) fn latest() -> Self {
        Self { common: Mutex::new(Some(Level::LATEST)), is_disk_full: Mutex::new(false) }
    }
}

impl MemberLevels for Members {
    fn common_level(&self) -> Option<Level> {
        *self.common.lock()
    }

    fn keep_state_before(&self, _: Level) -> BoxFuture<'_, io::Result<PathBuf>> {
        let is_full = *self.is_disk_full.lock();
        Box::pin(
            async move { if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(PathBuf::new()) } },
        )
    }
}

#[tokio::test(start_paused = true)]
async fn raises_level_only_when_all_members_have_it_and_the_state_is_kept() {
    let clock = Arc::new(ManualClock::at(1_000));
    let store = Arc::new(InMemoryStore::new(clock.clone()));
    let initialize = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
    store.propose(vec![initialize, Command::RaiseLevel { level: Level::MIN }], None).await.unwrap();
    let members = Arc::new(Members::latest());
    let term = store.leadership().borrow().term;
    let mut raiser = LevelRaiser::new(LeaderStore::new(store.clone(), clock, term), members.clone());
    for (common, is_disk_full, expected) in [
        (None, false, Level::MIN),
        (Some(Level::MIN), false, Level::MIN),
        (Some(Level::LATEST), true, Level::MIN),
        (Some(Level::LATEST), false, Level::LATEST),
    ] {
        *members.common.lock() = common;
        *members.is_disk_full.lock() = is_disk_full;
        raiser.reconcile().await.unwrap();
        assert_eq!(store.snapshot().level(), expected, "{common:?}, {is_disk_full}");
        tokio::time::advance(Duration::from_secs(60)).await;
    }
}
