//! Counters and gauges of the leader for the metrics endpoint.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// All are 0 on a master that has never been the leader.
#[derive(Debug, Default)]
pub struct LeaderStats {
    /// Pending instances after the latest scheduling cycle.
    pub pending: AtomicU64,
    pub deployments_active: AtomicU64,
    /// Number of times that an agent became unreachable.
    pub agents_lost: AtomicU64,
    /// Number of stalls of the leader's process, each of which restarted all agent timeouts.
    pub stalls: AtomicU64,
    /// Number of terms in which this master was the leader.
    pub terms: AtomicU64,
    leading_since: Mutex<Option<Instant>>,
}

impl LeaderStats {
    pub(super) fn add(counter: &AtomicU64, count: usize) {
        counter.fetch_add(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn set(gauge: &AtomicU64, count: usize) {
        gauge.store(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// 0 while this master is not the leader.
    pub fn leading_for(&self) -> Duration {
        let since = *self.leading_since.lock();
        since.map(|since| since.elapsed()).unwrap_or_default()
    }

    pub(super) fn start_term(&self) {
        Self::add(&self.terms, 1);
        *self.leading_since.lock() = Some(Instant::now());
    }

    pub(super) fn end_term(&self) {
        *self.leading_since.lock() = None;
        Self::set(&self.pending, 0);
        Self::set(&self.deployments_active, 0);
    }
}
