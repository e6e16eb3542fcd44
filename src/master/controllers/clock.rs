//! Sets the time of the state back when it is ahead of the leader's clock. Until then, no time would pass.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use platformd_core::domain::{CLOCK_TOLERANCE, Level};
use platformd_core::state::Command;

/// There is no event for a change of the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct TimeCorrector {
    store: LeaderStore,
    has_warned: bool,
}

impl TimeCorrector {
    pub(super) fn new(store: LeaderStore) -> Self {
        Self { store, has_warned: false }
    }

    async fn correct(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, _) = self.store.snapshot();
        let (from, to) = (view.now, self.store.clock());
        if from.since(to) <= CLOCK_TOLERANCE {
            self.has_warned = false;
        } else if view.level() >= Level::RECOVERY {
            self.store.propose(vec![Command::CorrectTime { to }]).await?;
            tracing::warn!(%from, %to, "cluster time set back to the leader's clock");
        } else if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                cluster_time = %from,
                clock = %to,
                "clock is behind the cluster time, so backoffs and schedules wait; upgrade all masters to correct it"
            );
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
