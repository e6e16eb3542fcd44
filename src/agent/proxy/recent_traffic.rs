//! Keeps recent samples of the proxy's counters, to compute the traffic of the last few seconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::{AppTraffic, DurationHistogram, RecentTraffic, ServiceTraffic, Traffic};

const WINDOW: Duration = Duration::from_secs(10);

/// Reports in the order of their arrival. At most one arrives per second.
#[derive(Default)]
pub(super) struct TrafficHistory(VecDeque<(Instant, Traffic)>);

impl TrafficHistory {
    pub(super) fn record(&mut self, traffic: Traffic, now: Instant) {
        if self.latest() == Some(&traffic) {
            return;
        }
        self.0.push_back((now, traffic));
        // Keeps one report from before the window as the baseline.
        while self.0.get(1).is_some_and(|(at, _)| now - *at >= WINDOW) {
            self.0.pop_front();
        }
    }

    pub(super) fn latest(&self) -> Option<&Traffic> {
        self.0.back().map(|(_, traffic)| traffic)
    }

    /// `app_of` maps a service port to its app.
    pub(super) fn recent(
        &self,
        proxy: &str,
        now: Instant,
        app_of: impl Fn(u16) -> Option<String>,
    ) -> RecentTraffic {
        let is_before_window = |(at, _): &&(Instant, Traffic)| now - *at >= WINDOW;
        let Some((at, before)) = self.0.iter().rfind(is_before_window).or_else(|| self.0.front()) else {
            return RecentTraffic { proxy: proxy.to_owned(), ..RecentTraffic::default() };
        };
        let before: BTreeMap<u16, &ServiceTraffic> =
            before.services.iter().map(|service| (service.service_port, service)).collect();
        let mut apps: BTreeMap<String, AppTraffic> = BTreeMap::new();
        for service in self.latest().into_iter().flat_map(|traffic| &traffic.services) {
            let Some(app) = app_of(service.service_port) else { continue };
            let sum = apps.entry(app.clone()).or_insert_with(|| AppTraffic { app, ..AppTraffic::default() });
            sum.add(
                service,
                before.get(&service.service_port).copied().unwrap_or(&ServiceTraffic::default()),
            );
        }
        let millis = u64::try_from((now - *at).min(WINDOW).as_millis()).unwrap_or(u64::MAX);
        RecentTraffic { proxy: proxy.to_owned(), millis, apps: apps.into_values().collect() }
    }
}

impl AppTraffic {
    fn add(&mut self, now: &ServiceTraffic, before: &ServiceTraffic) {
        for (result, count) in &now.results {
            let previous =
                before.results.iter().find(|(previous, _)| previous == result).map_or(0, |(_, count)| *count);
            let count = increase(*count, previous);
            match result.as_str() {
                "connected" => self.connections += count,
                "5xx" | "failed" => {
                    self.requests += count;
                    self.errors += count;
                }
                _ => self.requests += count,
            }
        }
        let bounds = now.durations.buckets.iter().enumerate().map(|(at, (bound, count))| {
            let previous = before.durations.buckets.get(at).map_or(0, |(_, count)| *count);
            (*bound, increase(*count, previous))
        });
        self.durations.add(&DurationHistogram {
            buckets: bounds.collect(),
            beyond: increase(now.durations.beyond, before.durations.beyond),
            sum_micros: increase(now.durations.sum_micros, before.durations.sum_micros),
        });
    }
}

/// Treats a decrease as a counter reset: a restarted proxy counts from 0.
fn increase(now: u64, before: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(ok: u64, failed: u64) -> Traffic {
        let results = vec![("2xx".to_owned(), ok), ("failed".to_owned(), failed)];
        let durations = DurationHistogram { buckets: vec![(500, ok)], beyond: 0, sum_micros: ok * 100 };
        let service =
            ServiceTraffic { service_port: 10_000, results, durations, ..ServiceTraffic::default() };
        Traffic { services: vec![service], ..Traffic::default() }
    }

    #[test]
    fn counts_requests_of_the_last_seconds() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut history = TrafficHistory::default();
        let recent = |history: &TrafficHistory, seconds| {
            let recent = history.recent("p", at(seconds), |port| (port == 10_000).then(|| "/web".to_owned()));
            let app = recent.apps.first().cloned().unwrap_or_default();
            (
                recent.millis,
                app.requests,
                app.errors,
                app.durations.buckets.first().map_or(0, |(_, count)| *count),
            )
        };
        assert_eq!(recent(&history, 0), (0, 0, 0, 0));
        history.record(traffic(100, 0), at(0));
        history.record(traffic(110, 1), at(2));
        assert_eq!(recent(&history, 4), (4_000, 11, 1, 10), "since the first report");
        history.record(traffic(150, 1), at(13));
        assert_eq!(recent(&history, 13), (10_000, 40, 0, 40));
        assert_eq!(recent(&history, 30), (10_000, 0, 0, 0), "silence");
        history.record(traffic(7, 0), at(31));
        assert_eq!(recent(&history, 31), (10_000, 7, 0, 7), "another proxy");
        assert_eq!(history.0.len(), 2);
    }
}
