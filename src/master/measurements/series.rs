//! Usage and requests of each app and of the cluster: counters, current rates, and the rates of the last hour.
//!
//! The rates of a report hold until the next one of its agent, so the history is even, however rare reports are.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::error_window::ErrorWindow;
use super::week::Summary;
use platformd_core::domain::{AgentId, AppId, ErrorRate};
use platformd_core::protocol::{REPORT_INTERVAL_MAX, REPORT_INTERVAL_MIN, RequestTotals, UsageTotals};
use platformd_core::state::ClusterState;

/// Time between two points.
pub const STEP: Duration = REPORT_INTERVAL_MIN;
pub const HISTORY: Duration = Duration::from_secs(3_600);

/// Maximum number of apps with a history, which takes up to 40 KiB each.
pub(super) const HISTORIES_MAX: usize = 1_000;

/// For how long error rates are kept.
const ERRORS_KEPT: Duration = Duration::from_secs(35 * 60);

/// The rates of a silent agent count for this many of its periods.
const PERIODS_MISSED_MAX: u32 = 3;

/// Rates are in thousandths per second. Sums wrap around, so that any report can be subtracted again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    pub tasks: u64,
    pub cpus: u64,
    pub throttled: u64,
    pub memory_bytes: u64,
    pub requests: u64,
    pub errors: u64,
    pub abandoned: u64,
}

impl Rates {
    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::wrapping_add);
    }

    fn combine(&mut self, other: &Self, operation: fn(u64, u64) -> u64) {
        *self = Self {
            tasks: operation(self.tasks, other.tasks),
            cpus: operation(self.cpus, other.cpus),
            throttled: operation(self.throttled, other.throttled),
            memory_bytes: operation(self.memory_bytes, other.memory_bytes),
            requests: operation(self.requests, other.requests),
            errors: operation(self.errors, other.errors),
            abandoned: operation(self.abandoned, other.abandoned),
        };
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point<Time = Instant> {
    /// The same for the points of all apps in one step.
    pub at: Time,
    pub rates: Rates,
    /// The median and the 99th percentile of the response times, in microseconds.
    pub quantiles: Option<[u32; 2]>,
}

impl<Time> Point<Time> {
    /// For two apps at one time. Quantiles cannot be added up, so the slower ones count.
    #[must_use]
    pub fn plus(mut self, other: Self) -> Self {
        self.rates.add(&other.rates);
        self.quantiles = self.quantiles.into_iter().chain(other.quantiles).max_by_key(|[_, slow]| *slow);
        self
    }
}

/// Sums since the start of this master, and the current memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppTotals {
    pub cpu_micros: u64,
    pub throttled_micros: u64,
    pub memory_bytes: u64,
    pub requests: RequestTotals,
}

#[derive(Default)]
struct Series {
    /// The sum of the latest reports of all agents.
    rates: Rates,
    totals: AppTotals,
    /// Since the latest point.
    step_requests: RequestTotals,
    errors: ErrorWindow,
    points: VecDeque<Point>,
}

/// The latest report of one kind from one agent.
struct Report {
    expires_at: Instant,
    /// `None` for what belongs to no app, such as the runs of jobs.
    rates: Vec<(Option<AppId>, Rates)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReportKind {
    Usage,
    Requests,
}

#[derive(Default)]
pub(super) struct AllSeries {
    cluster: Series,
    apps: BTreeMap<AppId, Series>,
    reports: BTreeMap<(AgentId, ReportKind), Report>,
}

impl AllSeries {
    pub(super) fn record_usage(
        &mut self,
        agent: &AgentId,
        millis: u64,
        apps: &[(String, UsageTotals)],
        state: &ClusterState,
        now: Instant,
    ) {
        let record = |(app, usage): &(String, UsageTotals)| {
            let rates = Rates {
                tasks: usage.tasks.into(),
                cpus: usage.cpu_micros / millis.max(1),
                throttled: usage.throttled_micros / millis.max(1),
                memory_bytes: usage.memory_bytes,
                ..Rates::default()
            };
            self.add(app.as_str(), rates, state, |Series { totals, .. }| {
                totals.cpu_micros = totals.cpu_micros.saturating_add(usage.cpu_micros);
                totals.throttled_micros = totals.throttled_micros.saturating_add(usage.throttled_micros);
            })
        };
        let rates = apps.iter().map(record).collect();
        self.replace_report((agent.clone(), ReportKind::Usage), millis, rates, now);
    }

    pub(super) fn record_requests(
        &mut self,
        agent: &AgentId,
        millis: u64,
        apps: &[(AppId, RequestTotals)],
        state: &ClusterState,
        now: Instant,
    ) {
        let record = |(app, requests): &(AppId, RequestTotals)| {
            let counts = requests.error_rate();
            let rate = |count: u64| count.saturating_mul(1_000_000) / millis.max(1);
            let rates = Rates {
                requests: rate(counts.requests),
                errors: rate(counts.errors),
                abandoned: rate(counts.abandoned),
                ..Rates::default()
            };
            self.add(app.as_str(), rates, state, |series| {
                series.totals.requests.add(requests);
                series.step_requests.add(requests);
                series.errors.add(counts, ERRORS_KEPT, now);
            })
        };
        let rates = apps.iter().map(record).collect();
        self.replace_report((agent.clone(), ReportKind::Requests), millis, rates, now);
    }

    /// Adds to the series of the cluster and, if the state has it, of the app.
    fn add(
        &mut self,
        app: &str,
        rates: Rates,
        state: &ClusterState,
        count: impl Fn(&mut Series),
    ) -> (Option<AppId>, Rates) {
        let app = state.apps.get(app).map(|row| row.id.clone());
        let own = app.as_ref().map(|app| self.apps.entry(app.clone()).or_default());
        for series in own.into_iter().chain([&mut self.cluster]) {
            series.rates.add(&rates);
            count(series);
        }
        (app, rates)
    }

    fn replace_report(
        &mut self,
        key: (AgentId, ReportKind),
        millis: u64,
        rates: Vec<(Option<AppId>, Rates)>,
        now: Instant,
    ) {
        let period = Duration::from_millis(millis).clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX);
        let report = Report { expires_at: now + period * PERIODS_MISSED_MAX, rates };
        if let Some(previous) = self.reports.insert(key, report) {
            self.subtract(&previous);
        }
    }

    fn subtract(&mut self, report: &Report) {
        for (app, rates) in &report.rates {
            let own = app.as_ref().and_then(|app| self.apps.get_mut(app));
            for series in own.into_iter().chain([&mut self.cluster]) {
                series.rates.combine(rates, u64::wrapping_sub);
            }
        }
    }

    pub(super) fn end_step(&mut self, state: &ClusterState, now: Instant) {
        let mut reports = std::mem::take(&mut self.reports);
        reports.retain(|_, report| {
            if report.expires_at <= now {
                self.subtract(report);
            }
            report.expires_at > now
        });
        self.reports = reports;
        // A deleted app stays until no report includes it, since that will be subtracted.
        self.apps.retain(|app, series| series.rates != Rates::default() || state.apps.contains(app));
        self.cluster.end_step(true, now);
        let mut histories = self.apps.values().filter(|series| !series.points.is_empty()).count();
        for series in self.apps.values_mut() {
            let had_history = !series.points.is_empty();
            series.end_step(had_history || histories < HISTORIES_MAX, now);
            histories += usize::from(!had_history && !series.points.is_empty());
        }
    }

    pub(super) fn history(&self, app: Option<&AppId>, now: Instant) -> Vec<Point> {
        let series = app.map_or(Some(&self.cluster), |app| self.apps.get(app));
        let points = series.into_iter().flat_map(|series| &series.points);
        points.filter(|point| now.duration_since(point.at) < HISTORY).copied().collect()
    }

    pub(super) fn summaries(&self, age: Duration, now: Instant) -> Vec<Summary> {
        let all =
            [(None, &self.cluster)].into_iter().chain(self.apps.iter().map(|(app, it)| (Some(app), it)));
        let is_recent = |point: &&Point| now.duration_since(point.at) < age;
        all.filter_map(|(app, series)| Summary::of(app, series.points.iter().rev().take_while(is_recent)))
            .collect()
    }

    pub(super) fn totals(&self) -> BTreeMap<AppId, AppTotals> {
        let totals = |series: &Series| AppTotals { memory_bytes: series.rates.memory_bytes, ..series.totals };
        self.apps.iter().map(|(app, series)| (app.clone(), totals(series))).collect()
    }

    pub(super) fn errors(&self, app: &AppId) -> Option<&ErrorWindow> {
        self.apps.get(app).map(|series| &series.errors)
    }

    pub(super) fn recent_errors(&self, period: Duration, now: Instant) -> Vec<(AppId, ErrorRate)> {
        let rates =
            self.apps.iter().map(|(app, series)| (app, series.errors.sum(Duration::ZERO..period, now)));
        rates
            .filter(|(_, rate)| rate.errors > 0 || rate.abandoned > 0)
            .map(|(app, rate)| (app.clone(), rate))
            .collect()
    }
}

impl Series {
    fn end_step(&mut self, has_history: bool, now: Instant) {
        let requests = std::mem::take(&mut self.step_requests);
        while self.points.front().is_some_and(|point| now.duration_since(point.at) >= HISTORY) {
            self.points.pop_front();
        }
        if !has_history || self.rates == Rates::default() {
            self.points.shrink_to_fit();
            return;
        }
        let quantiles = if requests == RequestTotals::default() {
            // Like the rates, they hold until the next report.
            self.points.back().filter(|_| self.rates.requests > 0).and_then(|point| point.quantiles)
        } else {
            let histogram = requests.histogram();
            let micros = |share| u32::try_from(histogram.quantile(share)?.as_micros()).ok();
            micros(0.5).zip(micros(0.99)).map(<[u32; 2]>::from)
        };
        self.points.push_back(Point { at: now, rates: self.rates, quantiles });
    }
}
