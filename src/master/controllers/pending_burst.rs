//! Delays a scheduling cycle while thousands of instances are being created. Each cycle costs three messages for every agent
//! that gets tasks, so few large cycles end sooner than many small ones.

use std::time::Duration;

use tokio::time::Instant;

/// A burst adds at least this many pending instances at a time.
const GROWTH_MIN: usize = 2_000;

/// A burst has ended after this time without such a growth.
const PAUSE: Duration = Duration::from_millis(100);

/// Longest delay of a cycle.
const DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct PendingBurst {
    /// Pending instances at the last call.
    pending: usize,
    /// Times of the first and the latest growth.
    growth: Option<(Instant, Instant)>,
}

impl PendingBurst {
    /// When to ask again, or `None` if a cycle with at most `max` placements should run now.
    pub(super) fn delay(&mut self, pending: usize, max: usize, now: Instant) -> Option<Instant> {
        if pending.saturating_sub(std::mem::replace(&mut self.pending, pending)) >= GROWTH_MIN {
            self.growth = Some((self.growth.map_or(now, |(first, _)| first), now));
        }
        let (first, latest) = self.growth.take()?;
        let until = (latest + PAUSE).min(first + DELAY_MAX);
        (now < until && pending < max).then(|| {
            self.growth = Some((first, latest));
            until
        })
    }

    /// Records how many instances a cycle has left pending.
    pub(super) fn record_cycle(&mut self, left: usize) {
        self.pending = left;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 65_536;

    #[test]
    fn runs_at_once_for_few_instances_and_for_a_full_cycle() {
        let (mut burst, now) = (PendingBurst::default(), Instant::now());
        assert_eq!(burst.delay(GROWTH_MIN - 1, MAX, now), None);
        assert_eq!(burst.delay(MAX, MAX, now), None);
        burst.record_cycle(50_000);
        assert_eq!(burst.delay(50_001, MAX, now), None, "instances that fit nowhere are no burst");
    }

    #[test]
    fn waits_until_the_growth_pauses() {
        let (mut burst, start) = (PendingBurst::default(), Instant::now());
        assert_eq!(burst.delay(2_000, MAX, start), Some(start + PAUSE));
        let second = start + PAUSE / 2;
        assert_eq!(burst.delay(4_000, MAX, second), Some(second + PAUSE));
        assert_eq!(burst.delay(4_001, MAX, start + PAUSE), Some(second + PAUSE));
        assert_eq!(burst.delay(4_001, MAX, second + PAUSE), None);
    }

    #[test]
    fn stops_waiting_for_a_burst_that_goes_on() {
        let (mut burst, start) = (PendingBurst::default(), Instant::now());
        let at = |step: u32| start + PAUSE / 2 * step;
        let first_cycle =
            (0..30).find(|step| burst.delay((*step as usize + 1) * GROWTH_MIN, MAX, at(*step)).is_none());
        assert_eq!(first_cycle.map(at), Some(start + DELAY_MAX));
    }
}
