//! Values that sources provide at each scrape.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::metrics::{Kind, Metric, TABLE};
use super::registry::{Source, unit};

#[derive(Debug, Default)]
pub struct Samples {
    values: BTreeMap<(&'static str, Vec<String>), f64>,
    histograms: BTreeMap<(&'static str, Vec<String>), SampledHistogram>,
}

#[derive(Clone, Debug, Default)]
pub struct SampledHistogram {
    /// Upper bounds in ascending order, each with the number of values in its bucket. The counts are not cumulative.
    pub buckets: Vec<(f64, u64)>,
    /// Number of values above the last bound.
    pub beyond: u64,
    /// Sum of all values.
    pub sum: f64,
}

impl SampledHistogram {
    /// Converts bounds and sum from microseconds to seconds.
    pub fn of_micros(buckets: &[(u64, u64)], beyond: u64, sum: u64) -> Self {
        let seconds = |micros| Duration::from_micros(micros).as_secs_f64();
        let buckets = buckets.iter().map(|(bound, count)| (seconds(*bound), *count)).collect();
        Self { buckets, beyond, sum: seconds(sum) }
    }
}

impl Samples {
    /// Sets the value of `metric` for label values in the order of its `labels`.
    pub fn set(&mut self, metric: &Metric, labels: &[&str], value: f64) {
        debug_assert_eq!(labels.len(), metric.labels.len(), "labels of {}", metric.name);
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        self.values.insert((metric.name, labels), value);
    }

    /// [`Samples::set`] for counts.
    #[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^52")]
    pub fn set_count(&mut self, metric: &Metric, labels: &[&str], count: u64) {
        self.set(metric, labels, count as f64);
    }

    /// Sets a histogram, which must have no labels.
    pub fn set_histogram(&mut self, metric: &Metric, histogram: SampledHistogram) {
        self.set_labelled_histogram(metric, &[], histogram);
    }

    pub fn set_labelled_histogram(&mut self, metric: &Metric, labels: &[&str], histogram: SampledHistogram) {
        debug_assert_eq!(
            (metric.kind, labels.len()),
            (Kind::Histogram, metric.labels.len()),
            "{}",
            metric.name
        );
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        self.histograms.insert((metric.name, labels), histogram);
    }

    /// Keeps only the series whose label `app` has a value that `is_kept` accepts.
    pub(super) fn retain_apps(&mut self, is_kept: impl Fn(&str) -> bool) {
        let position =
            |metric: &Metric| Some((metric.name, metric.labels.iter().position(|it| *it == "app")?));
        let positions: BTreeMap<&str, usize> = TABLE.iter().filter_map(position).collect();
        let has_kept_app = |(name, labels): &(&'static str, Vec<String>)| {
            positions.get(name).and_then(|at| labels.get(*at)).is_some_and(|app| is_kept(app))
        };
        self.values.retain(|series, _| has_kept_app(series));
        self.histograms.retain(|series, _| has_kept_app(series));
    }

    pub(super) fn series(&self, metric: &Metric) -> impl Iterator<Item = (&Vec<String>, f64)> {
        let from = (metric.name, Vec::new());
        let name = metric.name;
        self.values
            .range(from..)
            .take_while(move |((found, _), _)| *found == name)
            .map(|((_, labels), value)| (labels, *value))
    }
}

/// Runs all sources at each scrape.
pub(super) struct SourceCollector(pub(super) std::sync::Arc<parking_lot::RwLock<Vec<Source>>>);

impl fmt::Debug for SourceCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SourceCollector")
    }
}

impl Collector for SourceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let mut samples = Samples::default();
        {
            let sources = self.0.read();
            for source in sources.iter() {
                source(&mut samples);
            }
        }
        for metric in TABLE {
            encode_metric(&mut encoder, metric, &samples)?;
        }
        Ok(())
    }
}

fn encode_metric(
    encoder: &mut DescriptorEncoder,
    metric: &Metric,
    samples: &Samples,
) -> Result<(), fmt::Error> {
    let kind = match metric.kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
        Kind::Histogram => return encode_histogram(encoder, metric, samples),
    };
    let mut series = samples.series(metric).peekable();
    if series.peek().is_none() {
        return Ok(());
    }
    let unit = unit(metric.unit);
    let mut metric_encoder =
        encoder.encode_descriptor(metric.base_name(), metric.meaning, unit.as_ref(), kind)?;
    for (labels, value) in series {
        let named: Vec<(&str, &str)> =
            metric.labels.iter().copied().zip(labels.iter().map(String::as_str)).collect();
        if named.is_empty() {
            encode_value(&mut metric_encoder, kind, value)?;
        } else {
            encode_value(&mut metric_encoder.encode_family(&named)?, kind, value)?;
        }
    }
    Ok(())
}

fn encode_histogram(
    encoder: &mut DescriptorEncoder,
    metric: &Metric,
    samples: &Samples,
) -> Result<(), fmt::Error> {
    let mut series = samples.histograms.iter().filter(|((name, _), _)| *name == metric.name).peekable();
    if series.peek().is_none() {
        return Ok(());
    }
    let unit = unit(metric.unit);
    let mut encoder = encoder.encode_descriptor(
        metric.base_name(),
        metric.meaning,
        unit.as_ref(),
        MetricType::Histogram,
    )?;
    for ((_, labels), histogram) in series {
        let mut buckets = histogram.buckets.clone();
        buckets.push((f64::INFINITY, histogram.beyond));
        let count = buckets.iter().map(|(_, count)| count).sum();
        let named: Vec<(&str, &str)> =
            metric.labels.iter().copied().zip(labels.iter().map(String::as_str)).collect();
        if named.is_empty() {
            encoder.encode_histogram::<NoLabelSet>(histogram.sum, count, &buckets, None)?;
        } else {
            encoder.encode_family(&named)?.encode_histogram::<NoLabelSet>(
                histogram.sum,
                count,
                &buckets,
                None,
            )?;
        }
    }
    Ok(())
}

fn encode_value(
    encoder: &mut prometheus_client::encoding::MetricEncoder,
    kind: MetricType,
    value: f64,
) -> Result<(), fmt::Error> {
    if matches!(kind, MetricType::Counter) {
        encoder.encode_counter::<NoLabelSet, f64, f64>(&value, None)
    } else {
        encoder.encode_gauge(&value)
    }
}
