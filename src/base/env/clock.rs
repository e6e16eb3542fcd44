//! Wall-clock time. For timeouts and intervals use `tokio::time`, which the simulator also controls.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
#[cfg(not(feature = "sim"))]
use std::time::{SystemTime, UNIX_EPOCH};

pub trait Clock: Send + Sync + 'static {
    /// Milliseconds since the Unix epoch. May jump forwards or backwards.
    fn now_millis(&self) -> i64;
}

/// The system's clock; in the simulator, the simulated time, which is the same on all hosts.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemClock;

#[cfg(not(feature = "sim"))]
impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
    fn now_millis(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    }
}

#[cfg(feature = "sim")]
impl Clock for SystemClock {
    fn now_millis(&self) -> i64 {
        // Simulated time starts at 2026-01-01T00:00:45Z, so that scheduled jobs run 15 s later, during fault injection.
        const EPOCH_MILLIS: i64 = 1_767_225_645_000;
        let elapsed = turmoil::sim_elapsed().unwrap_or(Duration::ZERO);
        EPOCH_MILLIS.saturating_add(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
    }
}

/// A clock for tests. Only its own methods change it.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicI64);

impl ManualClock {
    pub fn at(millis: i64) -> Self {
        Self(AtomicI64::new(millis))
    }

    pub fn set(&self, millis: i64) {
        self.0.store(millis, Ordering::SeqCst);
    }

    pub fn advance(&self, by: Duration) {
        self.0.fetch_add(i64::try_from(by.as_millis()).unwrap_or(i64::MAX), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now_millis(&self) -> i64 {
        self.0.load(Ordering::SeqCst)
    }
}
