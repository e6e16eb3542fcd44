//! Proposes the deletion of old idempotency keys and unused app versions.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use platformd_core::domain::Timestamp;
use platformd_core::state::{ClusterState, Command};

const COLLECT_INTERVAL: Duration = Duration::from_secs(3600);

/// Retention of idempotency keys. Clients retry within minutes.
const REQUEST_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of idempotency keys. If there are more, the older half is deleted.
const REQUESTS_MAX: usize = 100_000;

/// Minimum number of new versions after which garbage is collected before [`COLLECT_INTERVAL`] has passed.
/// Otherwise, a client that updates apps in a loop could fill the state.
const VERSIONS_GROWTH_MIN: usize = 1_000;

/// An early collection also requires that the number of versions has grown by 1/N since the last collection, because a
/// collection reads all versions.
const VERSIONS_GROWTH_DIVISOR: usize = 2;

pub(super) struct GarbageCollector {
    store: LeaderStore,
    due: Instant,
    /// Versions that remained after the last collection.
    versions_left: usize,
}

impl GarbageCollector {
    pub(super) fn new(store: LeaderStore) -> Self {
        let versions_left = stored_versions(&store.snapshot().0);
        Self { store, due: Instant::now() + COLLECT_INTERVAL, versions_left }
    }

    async fn collect_garbage(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        let grown = stored_versions(&view).saturating_sub(self.versions_left);
        let growth_max = VERSIONS_GROWTH_MIN.max(self.versions_left / VERSIONS_GROWTH_DIVISOR);
        if Instant::now() < self.due && grown < growth_max && view.requests.len() <= REQUESTS_MAX {
            return Ok(Some(self.due));
        }
        self.due = Instant::now() + COLLECT_INTERVAL;
        self.versions_left = stored_versions(&view);
        let requests_before = retention_start(now).max(oldest_kept(&view));
        if grown > 0
            || has_requests_before(&view, requests_before)
            || view.kv.has_garbage(now)
            || view.has_earlier_secret_values()
        {
            self.store.propose(vec![Command::CollectGarbage { requests_before }]).await?;
            self.versions_left = stored_versions(&self.store.snapshot().0);
        }
        Ok(Some(self.due))
    }
}

/// Versions of apps, and values of secrets.
fn stored_versions(state: &ClusterState) -> usize {
    state.versions.len() + state.secret_values.len()
}

fn retention_start(now: Timestamp) -> Timestamp {
    let retention = i64::try_from(REQUEST_RETENTION.as_millis()).unwrap_or(i64::MAX);
    Timestamp::from_millis(now.as_millis().saturating_sub(retention))
}

/// The time of the oldest request that is kept because of [`REQUESTS_MAX`].
fn oldest_kept(state: &ClusterState) -> Timestamp {
    if state.requests.len() <= REQUESTS_MAX {
        return Timestamp::default();
    }
    let mut times: Vec<Timestamp> = state.requests.values().map(|row| row.at).collect();
    times.sort_unstable();
    times.get(times.len() - REQUESTS_MAX / 2).copied().unwrap_or_default()
}

fn has_requests_before(state: &ClusterState, time: Timestamp) -> bool {
    state.requests.values().any(|row| row.at < time)
}

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "garbage_collector"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.collect_garbage())
    }
}
