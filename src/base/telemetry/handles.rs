//! Metrics that other modules update directly. Clones share their values.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

pub(super) type Labels = Vec<(&'static str, String)>;

/// Upper bounds of the buckets, in seconds.
const DURATION_BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Apps come and go, so the counters of preemptions start again once there are so many.
const PREEMPTION_SERIES_MAX: usize = 1_000;

fn duration_histogram() -> Histogram {
    Histogram::new(DURATION_BUCKETS)
}

/// Unlike [`Labels`], these need no allocation for each request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RequestLabels {
    method: &'static str,
    route: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ResponseLabels {
    method: &'static str,
    route: &'static str,
    code: u16,
}

#[derive(Clone, Debug)]
pub struct ApiMetrics {
    pub(super) requests: Family<ResponseLabels, Counter>,
    pub(super) durations: Family<RequestLabels, Histogram>,
    pub(super) active: Gauge<i64, AtomicI64>,
}

/// A request counts as active until this is dropped.
#[derive(Debug)]
pub struct InFlight(Gauge<i64, AtomicI64>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Methods with their own label value. All others are counted as `other`, because clients can send any method.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

impl ApiMetrics {
    pub(super) fn new() -> Self {
        Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(duration_histogram),
            active: Gauge::default(),
        }
    }

    pub fn begin(&self) -> InFlight {
        self.active.inc();
        InFlight(self.active.clone())
    }

    /// Counts an answered request. `route` is the path template, `None` if no route matched.
    pub fn answered(&self, method: &str, route: Option<&'static str>, code: u16, took: Duration) {
        let method = METHODS.into_iter().find(|known| *known == method).unwrap_or("other");
        let route = route.unwrap_or("other");
        self.durations.get_or_create(&RequestLabels { method, route }).observe(took.as_secs_f64());
        self.requests.get_or_create(&ResponseLabels { method, route, code }).inc();
    }
}

#[derive(Clone, Debug)]
pub struct SchedulingMetrics {
    pub(super) cycles: Counter,
    pub(super) placements: Counter,
    pub(super) preemptions: Family<Labels, Counter>,
    /// Number of series in `preemptions`.
    preemption_series: Arc<AtomicUsize>,
    pub(super) duration: Histogram,
}

impl SchedulingMetrics {
    pub(super) fn new() -> Self {
        Self {
            cycles: Counter::default(),
            placements: Counter::default(),
            preemptions: Family::default(),
            preemption_series: Arc::default(),
            duration: duration_histogram(),
        }
    }

    /// Counts an instance of `app` that was stopped for `other`. A run has the path of its job.
    pub fn preemption(&self, app: &str, other: &str) {
        let labels = vec![("app", app.to_owned()), ("stopped_for", other.to_owned())];
        let is_new = self.preemptions.get_or_create(&labels).inc() == 0;
        if is_new && self.preemption_series.fetch_add(1, Ordering::Relaxed) >= PREEMPTION_SERIES_MAX {
            self.preemptions.clear();
            self.preemption_series.store(0, Ordering::Relaxed);
        }
    }

    /// Counts a scheduling cycle that placed `placements` instances.
    pub fn cycle(&self, placements: usize, took: Duration) {
        self.cycles.inc();
        self.placements.inc_by(u64::try_from(placements).unwrap_or(u64::MAX));
        self.duration.observe(took.as_secs_f64());
    }
}

#[derive(Clone, Debug)]
pub struct RuntimeMetrics {
    pub(super) operations: Family<Labels, Counter>,
    pub(super) errors: Family<Labels, Counter>,
    pub(super) durations: Family<Labels, Histogram>,
}

/// Their counters exist at 0, so that Prometheus' `increase` sees the first error.
const RUNTIME_CALLS: [(&str, &str); 7] = [
    ("docker", "ping"),
    ("docker", "start"),
    ("docker", "stop"),
    ("docker", "remove"),
    ("process", "start"),
    ("process", "stop"),
    ("process", "remove"),
];

impl RuntimeMetrics {
    pub(super) fn new() -> Self {
        let metrics = Self {
            operations: Family::default(),
            errors: Family::default(),
            durations: Family::new_with_constructor(duration_histogram),
        };
        for (driver, operation) in RUNTIME_CALLS {
            let labels = vec![("driver", driver.to_owned()), ("operation", operation.to_owned())];
            metrics.operations.get_or_create(&labels).inc_by(0);
            metrics.errors.get_or_create(&labels).inc_by(0);
        }
        metrics
    }

    /// Counts a finished `operation` (start, stop, ...) of `driver` (docker, process).
    pub fn called(&self, driver: &'static str, operation: &'static str, failed: bool, took: Duration) {
        let labels = vec![("driver", driver.to_owned()), ("operation", operation.to_owned())];
        self.operations.get_or_create(&labels).inc();
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
        let errors = self.errors.get_or_create(&labels);
        if failed {
            errors.inc();
        }
    }
}
