//! Sets the time of the state back when it is ahead of the leader's clock. Until then, no time would pass.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use platformd_core::domain::CLOCK_TOLERANCE;
use platformd_core::state::Command;

/// There is no event for a change of the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct TimeCorrector {
    store: LeaderStore,
}

impl TimeCorrector {
    pub(super) fn new(store: LeaderStore) -> Self {
        Self { store }
    }

    async fn correct(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, _) = self.store.snapshot();
        let (from, to) = (view.now, self.store.clock());
        if from.since(to) > CLOCK_TOLERANCE {
            self.store.propose(vec![Command::CorrectTime { to }]).await?;
            tracing::warn!(%from, %to, "cluster time set back to the leader's clock");
        }
        Ok(Some(Instant::now() + CHECK_INTERVAL))
    }
}

impl Controller for TimeCorrector {
    fn name(&self) -> &'static str {
        "clock"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.correct())
    }
}
