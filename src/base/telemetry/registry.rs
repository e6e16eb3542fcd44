//! The metrics registry of one master or agent.

use std::sync::Arc;

use parking_lot::RwLock;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{
    Metric as PrometheusMetric, Registry as PrometheusRegistry, Unit as PrometheusUnit,
};
use tokio::time::Instant;

use super::encode::{self, RenderedMetrics};
use super::handles::{ApiMetrics, RuntimeMetrics, SchedulingMetrics};
use super::metrics::{self, Kind, Metric, ProcessRole, Unit};
use super::process;
use super::samples::{Samples, SourceCollector};

/// Adds values at each scrape. Must not block.
pub type Source = Box<dyn Fn(&mut Samples) + Send + Sync>;

/// Clones share their values.
#[derive(Clone)]
pub struct Registry {
    inner: Arc<PrometheusRegistry>,
    sources: Arc<RwLock<Vec<Source>>>,
    started: Instant,
    api: ApiMetrics,
    scheduling: SchedulingMetrics,
    runtime: RuntimeMetrics,
}

impl Registry {
    pub fn master() -> Self {
        Self::new(ProcessRole::Master)
    }

    pub fn agent() -> Self {
        Self::new(ProcessRole::Agent)
    }

    /// Time since the start of this master or agent.
    pub fn uptime(&self) -> std::time::Duration {
        self.started.elapsed()
    }

    fn new(role: ProcessRole) -> Self {
        let api = ApiMetrics::new();
        let scheduling = SchedulingMetrics::new();
        let runtime = RuntimeMetrics::new();
        let sources: Arc<RwLock<Vec<Source>>> = Arc::default();

        let mut inner = PrometheusRegistry::default();
        if role == ProcessRole::Master {
            register(&mut inner, &metrics::API_REQUESTS, api.requests.clone());
            register(&mut inner, &metrics::API_DURATION, api.durations.clone());
            register(&mut inner, &metrics::API_ACTIVE, api.active.clone());
            register(&mut inner, &metrics::CYCLES, scheduling.cycles.clone());
            register(&mut inner, &metrics::PLACEMENTS, scheduling.placements.clone());
            register(&mut inner, &metrics::PREEMPTIONS, scheduling.preemptions.clone());
            register(&mut inner, &metrics::CYCLE_DURATION, scheduling.duration.clone());
        } else {
            register(&mut inner, &metrics::RUNTIME_OPERATIONS, runtime.operations.clone());
            register(&mut inner, &metrics::RUNTIME_ERRORS, runtime.errors.clone());
            register(&mut inner, &metrics::RUNTIME_DURATION, runtime.durations.clone());
        }
        inner.register_collector(Box::new(SourceCollector(Arc::clone(&sources))));
        let registry =
            Self { inner: Arc::new(inner), sources, started: Instant::now(), api, scheduling, runtime };
        registry.add_source(Box::new(move |samples| {
            samples.set(&metrics::BUILD_INFO, &[env!("CARGO_PKG_VERSION"), role.as_str()], 1.0);
            process::sample(samples);
        }));
        registry
    }

    pub fn add_source(&self, source: Source) {
        self.sources.write().push(source);
    }

    pub fn api(&self) -> ApiMetrics {
        self.api.clone()
    }

    pub fn scheduling(&self) -> SchedulingMetrics {
        self.scheduling.clone()
    }

    pub fn runtime(&self) -> RuntimeMetrics {
        self.runtime.clone()
    }

    /// Renders all metrics in the format that an `Accept` header selects.
    pub fn render(&self, accept: Option<&str>) -> RenderedMetrics {
        encode::render(&self.inner, accept, self.started.elapsed())
    }

    /// As [`Registry::render`], with nothing but the series of the apps that `is_shown` accepts.
    pub fn render_apps(
        &self,
        accept: Option<&str>,
        is_shown: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> RenderedMetrics {
        let sources = Arc::clone(&self.sources);
        let of_apps: Source = Box::new(move |samples| {
            sources.read().iter().for_each(|source| source(samples));
            samples.retain_apps(&is_shown);
        });
        let mut registry = PrometheusRegistry::default();
        registry.register_collector(Box::new(SourceCollector(Arc::new(RwLock::new(vec![of_apps])))));
        encode::render(&registry, accept, self.started.elapsed())
    }
}

fn register(inner: &mut PrometheusRegistry, metric: &Metric, value: impl PrometheusMetric) {
    debug_assert!(
        matches!(
            (metric.kind, value.metric_type()),
            (Kind::Counter, MetricType::Counter)
                | (Kind::Gauge, MetricType::Gauge)
                | (Kind::Histogram, MetricType::Histogram)
        ),
        "kind of {}",
        metric.name
    );
    // `prometheus_client` adds a full stop to each help text.
    match unit(metric.unit) {
        Some(unit) => inner.register_with_unit(metric.base_name(), metric.meaning, unit, value),
        None => inner.register(metric.base_name(), metric.meaning, value),
    }
}

pub(super) fn unit(unit: Unit) -> Option<PrometheusUnit> {
    match unit {
        Unit::Count => None,
        Unit::Seconds => Some(PrometheusUnit::Seconds),
        Unit::Days => Some(PrometheusUnit::Other("days".to_owned())),
        Unit::Bytes => Some(PrometheusUnit::Bytes),
    }
}
