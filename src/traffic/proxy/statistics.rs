//! Counts requests, for the metrics of the agent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use platformd_core::domain::ErrorRate;
use platformd_core::protocol::{DURATION_BOUNDS_MICROS, DurationHistogram, RequestResult};

/// Results of the requests to one service port, or of its connections in TCP mode.
#[derive(Default)]
pub struct RequestCounts {
    /// In the order of [`RequestResult::ALL`].
    results: [AtomicU64; RequestResult::ALL.len()],
    connections: AtomicU64,
    /// Further attempts, with other instances or new connections.
    retries: AtomicU64,
}

impl RequestCounts {
    pub fn count(&self, result: RequestResult) {
        if let Some(count) = self.results.get(result as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn count_connection(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub fn count_failure(&self) {
        self.count(RequestResult::Failed);
    }

    pub fn count_retry(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts by result. Omits counts of 0.
    pub fn results(&self) -> Vec<(String, u64)> {
        let names = ["connected"].into_iter().chain(RequestResult::ALL.map(RequestResult::as_str));
        let counts = [&self.connections].into_iter().chain(&self.results);
        names
            .zip(counts.map(|count| count.load(Ordering::Relaxed)))
            .filter(|(_, count)| *count > 0)
            .map(|(name, n)| (name.to_owned(), n))
            .collect()
    }

    pub fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }
}

/// Results of the attempts to get a response from one instance.
#[derive(Default)]
pub struct Attempts {
    begun: AtomicU64,
    successes: AtomicU64,
    errors: AtomicU64,
    abandoned: AtomicU64,
}

#[derive(Clone, Copy)]
pub enum AttemptEnd {
    Success,
    Error,
    Abandoned,
}

impl Attempts {
    pub fn begin(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    pub fn end(&self, end: AttemptEnd) {
        let count = match end {
            AttemptEnd::Success => &self.successes,
            AttemptEnd::Error => &self.errors,
            AttemptEnd::Abandoned => &self.abandoned,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Those that have begun or ended since the previous call, if there were any.
    pub fn take(&self) -> Option<ErrorRate> {
        let [successes, errors, abandoned, requests] =
            [&self.successes, &self.errors, &self.abandoned, &self.begun]
                .map(|count| count.swap(0, Ordering::Relaxed));
        let rate = ErrorRate { requests, errors, abandoned, ended: successes + errors + abandoned };
        (rate != ErrorRate::default()).then_some(rate)
    }
}

/// Times until instances respond.
#[derive(Default)]
pub struct ResponseTimes {
    /// The last bucket counts times above the highest bound.
    buckets: [AtomicU64; DURATION_BOUNDS_MICROS.len() + 1],
    micros: AtomicU64,
}

impl ResponseTimes {
    pub fn record(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let bucket = DURATION_BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        if let Some(count) = self.buckets.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub fn histogram(&self) -> DurationHistogram {
        let counts: Vec<u64> = self.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        DurationHistogram {
            buckets: DURATION_BOUNDS_MICROS.into_iter().zip(counts.iter().copied()).collect(),
            beyond: counts.last().copied().unwrap_or_default(),
            sum_micros: self.micros.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_results_and_times() {
        let counts = RequestCounts::default();
        for status in [200, 204, 404, 999] {
            counts.count(RequestResult::of_status(status));
        }
        counts.count_connection();
        counts.count_failure();
        let expected = [("connected", 1), ("2xx", 2), ("4xx", 1), ("5xx", 1), ("failed", 1)];
        assert_eq!(counts.results(), expected.map(|(name, count)| (name.to_owned(), count)));

        let times = ResponseTimes::default();
        for micros in [500, 501, 20_000_000] {
            times.record(Duration::from_micros(micros));
        }
        let histogram = times.histogram();
        assert_eq!(histogram.buckets[..3], [(500, 1), (1_000, 1), (2_500, 0)]);
        assert_eq!((histogram.beyond, histogram.sum_micros), (1, 20_001_001));
    }
}
