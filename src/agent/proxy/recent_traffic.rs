//! Keeps recent samples of the proxy's counters, to compute the traffic of the last few seconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use platformd_core::domain::{AppId, ErrorRate, TaskId};
use platformd_core::protocol::{
    AppTraffic, DurationHistogram, RecentTraffic, RequestResult, RequestTotals, ServiceTraffic, Traffic,
};

const WINDOW: Duration = Duration::from_secs(10);

/// The leader would take older requests for current ones.
const TASK_REQUESTS_AGE_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct TrafficHistory {
    /// In the order of their arrival. At most one arrives per second.
    reports: VecDeque<(Instant, Traffic)>,
    /// Number of the latest reports whose requests per task were not taken.
    untaken: usize,
    /// The counters by service port when they were last taken. `None` before the first report.
    taken: Option<BTreeMap<u16, RequestTotals>>,
}

fn totals_by_port(traffic: &Traffic) -> BTreeMap<u16, RequestTotals> {
    let totals = |service: &ServiceTraffic| {
        let count =
            |name: &str| service.results.iter().find(|(it, _)| it == name).map_or(0, |(_, count)| *count);
        let DurationHistogram { buckets, beyond, sum_micros } = &service.durations;
        let durations = std::array::from_fn(|at| buckets.get(at).map_or(*beyond, |(_, count)| *count));
        let mut totals = RequestTotals { durations, sum_micros: *sum_micros, ..RequestTotals::default() };
        totals.set_results(|result| count(result.as_str()));
        totals
    };
    traffic.services.iter().map(|service| (service.service_port, totals(service))).collect()
}

impl TrafficHistory {
    pub(super) fn record(&mut self, traffic: Traffic, now: Instant) {
        if self.latest() == Some(&traffic) {
            return;
        }
        self.taken.get_or_insert_with(|| totals_by_port(&traffic));
        self.untaken = self.untaken.saturating_add(1);
        self.reports.push_back((now, traffic));
        // Keeps one report from before the window as the baseline.
        while self.reports.get(1).is_some_and(|(at, _)| now - *at >= WINDOW) {
            self.reports.pop_front();
        }
    }

    pub(super) fn latest(&self) -> Option<&Traffic> {
        self.reports.back().map(|(_, traffic)| traffic)
    }

    /// The requests since the previous call. `app_of` maps a service port to its app, or leaves it out.
    pub(super) fn take_app_requests(
        &mut self,
        app_of: impl Fn(u16) -> Option<AppId>,
    ) -> Vec<(AppId, RequestTotals)> {
        let Some(latest) = self.latest().map(totals_by_port) else { return Vec::new() };
        let before = self.taken.replace(latest.clone()).unwrap_or_default();
        let mut apps: BTreeMap<AppId, RequestTotals> = BTreeMap::new();
        for (port, mut totals) in latest {
            totals.combine(&before.get(&port).copied().unwrap_or_default(), increase);
            if let Some(app) = app_of(port).filter(|_| totals != RequestTotals::default()) {
                apps.entry(app).or_default().add(&totals);
            }
        }
        apps.into_iter().collect()
    }

    /// The requests since the previous call, to the service ports that `is_wanted` accepts.
    pub(super) fn take_task_requests(
        &mut self,
        now: Instant,
        is_wanted: impl Fn(u16) -> bool,
    ) -> Vec<(TaskId, ErrorRate)> {
        let untaken = self.reports.iter().rev().take(std::mem::take(&mut self.untaken));
        let recent = untaken
            .filter(|(at, _)| now - *at < TASK_REQUESTS_AGE_MAX)
            .flat_map(|(_, traffic)| &traffic.tasks);
        recent.filter(|(port, ..)| is_wanted(*port)).map(|(_, task, rate)| (task.clone(), *rate)).collect()
    }

    /// `app_of` maps a service port to its app.
    pub(super) fn recent(
        &self,
        proxy: &str,
        now: Instant,
        app_of: impl Fn(u16) -> Option<String>,
    ) -> RecentTraffic {
        let is_before_window = |(at, _): &&(Instant, Traffic)| now - *at >= WINDOW;
        let Some((at, before)) = self.reports.iter().rfind(is_before_window).or_else(|| self.reports.front())
        else {
            return RecentTraffic { proxy: proxy.to_owned(), ..RecentTraffic::default() };
        };
        let before: BTreeMap<u16, &ServiceTraffic> =
            before.services.iter().map(|service| (service.service_port, service)).collect();
        let mut apps: BTreeMap<String, AppTraffic> = BTreeMap::new();
        for service in self.latest().into_iter().flat_map(|traffic| &traffic.services) {
            let Some(app) = app_of(service.service_port) else { continue };
            let sum = apps.entry(app.clone()).or_insert_with(|| AppTraffic { app, ..AppTraffic::default() });
            add_increase(
                sum,
                service,
                before.get(&service.service_port).copied().unwrap_or(&ServiceTraffic::default()),
            );
        }
        let millis = u64::try_from((now - *at).min(WINDOW).as_millis()).unwrap_or(u64::MAX);
        RecentTraffic { proxy: proxy.to_owned(), millis, apps: apps.into_values().collect() }
    }
}

fn add_increase(sum: &mut AppTraffic, now: &ServiceTraffic, before: &ServiceTraffic) {
    for (result, count) in &now.results {
        let previous =
            before.results.iter().find(|(previous, _)| previous == result).map_or(0, |(_, count)| *count);
        let count = increase(*count, previous);
        let Some(result) = RequestResult::parse(result) else {
            sum.connections += count;
            continue;
        };
        sum.requests += count;
        sum.errors += if result.is_error() { count } else { 0 };
        sum.abandoned += if result == RequestResult::Abandoned { count } else { 0 };
    }
    let bounds = now.durations.buckets.iter().enumerate().map(|(at, (bound, count))| {
        let previous = before.durations.buckets.get(at).map_or(0, |(_, count)| *count);
        (*bound, increase(*count, previous))
    });
    sum.durations.add(&DurationHistogram {
        buckets: bounds.collect(),
        beyond: increase(now.durations.beyond, before.durations.beyond),
        sum_micros: increase(now.durations.sum_micros, before.durations.sum_micros),
    });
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
        assert_eq!(history.reports.len(), 2);
    }

    #[test]
    fn hands_out_each_request_once() {
        let (now, web) = (Instant::now(), AppId::parse("/web").unwrap());
        let mut history = TrafficHistory::default();
        let take = |history: &mut TrafficHistory| {
            let apps = history.take_app_requests(|_| Some(web.clone()));
            apps.iter().map(|(_, totals)| (totals.results, totals.durations[0])).collect::<Vec<_>>()
        };
        assert_eq!(take(&mut history), []);
        history.record(traffic(100, 0), now);
        let attempts = (TaskId::new("t"), ErrorRate { requests: 11, errors: 1, ..ErrorRate::default() });
        let tasks = vec![(10_000, attempts.0.clone(), attempts.1), (10_001, TaskId::new("u"), attempts.1)];
        history.record(Traffic { tasks, ..traffic(110, 1) }, now);
        assert_eq!(take(&mut history), [([0, 10, 0, 0, 0, 1], 10)], "not those before the agent's start");
        assert_eq!(take(&mut history), []);
        assert_eq!(history.take_task_requests(now, |port| port == 10_000), [attempts]);
        assert_eq!(history.take_task_requests(now, |_| true), []);
    }
}
