//! Spaces the passes of a controller that need not follow each change of the state.

use std::time::Duration;

use tokio::time::Instant;

pub(super) struct Interval {
    period: Duration,
    due_at: Instant,
}

impl Interval {
    pub(super) fn due_now(period: Duration) -> Self {
        Self { period, due_at: Instant::now() }
    }

    pub(super) fn due_later(period: Duration) -> Self {
        Self { period, due_at: Instant::now() + period }
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.due_at
    }

    pub(super) fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Begins the next period now.
    pub(super) fn restart(&mut self) {
        self.due_at = Instant::now() + self.period;
    }
}
