//! What a proxy reports to the agent of its host, and the part of it that agents pass on to masters.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::RoutesApplied;
use crate::domain::{ErrorRate, TaskId};

/// Upper bounds of the buckets of response times.
pub const DURATION_BOUNDS_MICROS: [u64; 12] =
    [500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000, 10_000_000];

/// Sent for each routing table, and when something has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyReport {
    /// The part that the leader gets.
    pub routes: RoutesApplied,
    /// At most a second old.
    #[serde(default)]
    pub traffic: Traffic,
    /// Why containers of projects cannot reach each other across hosts. A message for users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_problem: Option<String>,
}

/// Requests since the start of the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub services: Vec<ServiceTraffic>,
    /// Response times of instances, over all current and removed service ports.
    pub durations: DurationHistogram,
    /// Only of the second before this report: the attempts of requests, by service port and task.
    #[serde(default)]
    pub tasks: Vec<(u16, TaskId, ErrorRate)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceTraffic {
    pub service_port: u16,
    /// Request counts by result: the name of a [`RequestResult`](super::RequestResult), or `connected` in TCP mode.
    pub results: Vec<(String, u64)>,
    pub retries: u64,
    /// Requests, or connections in TCP mode, that have not ended.
    pub open: u64,
    #[serde(default)]
    pub durations: DurationHistogram,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurationHistogram {
    /// Pairs of an upper bound in microseconds and the number of values in that bucket. The counts are not cumulative.
    pub buckets: Vec<(u64, u64)>,
    /// Number of values above the last bound.
    pub beyond: u64,
    pub sum_micros: u64,
}

/// Requests that one proxy has forwarded in the last few seconds, by app. Agents send it to masters in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentTraffic {
    /// Identifies the proxy, because several agents on one host share it.
    pub proxy: String,
    /// Length of the measured period.
    pub millis: u64,
    pub apps: Vec<AppTraffic>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppTraffic {
    pub app: String,
    /// Including `errors`.
    pub requests: u64,
    /// See [`RequestResult::is_error`](super::RequestResult::is_error).
    pub errors: u64,
    #[serde(default)]
    pub abandoned: u64,
    /// New connections in TCP mode.
    pub connections: u64,
    pub durations: DurationHistogram,
}

impl DurationHistogram {
    /// Both histograms must have the same bucket bounds, unless one has no buckets.
    pub fn add(&mut self, other: &Self) {
        if self.buckets.is_empty() {
            self.buckets.clone_from(&other.buckets);
        } else {
            self.buckets.iter_mut().zip(&other.buckets).for_each(|((_, count), (_, more))| *count += more);
        }
        self.beyond += other.beyond;
        self.sum_micros += other.sum_micros;
    }

    /// Estimates a quantile, such as the 99th percentile for a `share` of 0.99. `None` if the histogram is empty.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let as_f64 = |count: u64| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        let total: u64 = self.buckets.iter().map(|(_, count)| count).sum::<u64>() + self.beyond;
        let rank = as_f64(total) * share;
        let (mut lower, mut below) = (0, 0);
        for (upper, count) in &self.buckets {
            if *count > 0 && as_f64(below + count) >= rank {
                let part = (rank - as_f64(below)) / as_f64(*count);
                let micros = as_f64(lower) + part * as_f64(upper - lower);
                return Some(Duration::from_secs_f64(micros / 1e6));
            }
            (lower, below) = (*upper, below + count);
        }
        (total > 0).then(|| Duration::from_micros(lower))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_quantiles_between_bounds() {
        let buckets = vec![(1_000, 0), (2_000, 90), (10_000, 8)];
        let mut durations = DurationHistogram { buckets, beyond: 1, sum_micros: 0 };
        durations.add(&DurationHistogram { beyond: 1, ..DurationHistogram::default() });
        assert_eq!(durations.quantile(0.45), Some(Duration::from_micros(1_500)));
        assert_eq!(durations.quantile(0.94), Some(Duration::from_micros(6_000)));
        assert_eq!(durations.quantile(1.0), Some(Duration::from_micros(10_000)), "the last bound");
        assert_eq!(DurationHistogram::default().quantile(0.5), None);
    }
}
