//! Raises the level of the cluster: at once to the lowest that this release works with, and further when all masters have it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use platformd_core::domain::Level;
use platformd_core::state::Command;

/// There is no event for the reports of other masters.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after the state could not be kept.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

pub trait MemberLevels: Send + Sync {
    /// The lowest level of all members. `None` if that of a member is unknown.
    fn common_level(&self) -> Option<Level>;

    /// Whether any member serves HTTPS.
    fn has_https(&self) -> bool {
        false
    }

    /// Keeps the current state as the way back from `level`. Returns where.
    fn keep_state_before(&self, level: Level) -> BoxFuture<'_, io::Result<PathBuf>>;
}

pub(super) struct LevelRaiser {
    store: LeaderStore,
    members: Arc<dyn MemberLevels>,
    retry_at: Option<Instant>,
}

impl LevelRaiser {
    pub(super) fn new(store: LeaderStore, members: Arc<dyn MemberLevels>) -> Self {
        Self { store, members, retry_at: None }
    }

    async fn raise(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, _) = self.store.snapshot();
        // A new cluster gets its level together with its identity.
        if view.level() >= Level::LATEST || view.cluster.is_none() {
            return Ok(None);
        }
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return Ok(self.retry_at);
        }
        let Some(level) = self.members.common_level().filter(|level| *level > view.level()) else {
            return Ok(Some(Instant::now() + CHECK_INTERVAL));
        };
        if !raise(&self.store, &*self.members, level).await? {
            self.retry_at = Some(Instant::now() + RETRY_PAUSE);
        }
        Ok(self.retry_at)
    }
}

/// Returns false if the way back cannot be kept. The level then stays.
pub(super) async fn raise(
    store: &LeaderStore,
    members: &dyn MemberLevels,
    level: Level,
) -> Result<bool, ControllerError> {
    match members.keep_state_before(level).await {
        Ok(dir) => {
            store.propose(vec![Command::RaiseLevel { level }]).await?;
            tracing::info!(%level, previous_state = %dir.display(), "cluster level raised");
            Ok(true)
        }
        Err(error) => {
            tracing::warn!(%level, %error, "failed to keep the state; the cluster level was not raised");
            Ok(false)
        }
    }
}

impl Controller for LevelRaiser {
    fn name(&self) -> &'static str {
        "level"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.raise())
    }
}
