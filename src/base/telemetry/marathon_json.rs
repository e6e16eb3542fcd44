//! Renders metrics in the JSON format of Marathon 1.7, such as `gauges["marathon.apps.active.gauge"].value`.
//!
//! Contains every metric under its own name, and also under Marathon's name if Marathon has the same metric.
//! Source: Marathon 1.7, "Metrics"; the format is Dropwizard's.

use std::time::Duration;

use serde_json::{Map, Value, json};

type Label = Option<(&'static str, &'static str)>;

/// Marathon's name, the metric whose series are summed up, and the label that selects the series.
const GAUGES: [(&str, &str, Label); 9] = [
    ("marathon.apps.active.gauge", "platformd_apps", None),
    ("marathon.groups.active.gauge", "platformd_groups", None),
    ("marathon.deployments.active.gauge", "platformd_deployments", None),
    ("marathon.tasks.running.gauge", "platformd_tasks", Some(("state", "running"))),
    ("marathon.tasks.staged.gauge", "platformd_tasks", Some(("state", "staging"))),
    ("marathon.instances.running.gauge", "platformd_tasks", Some(("state", "running"))),
    ("marathon.instances.staged.gauge", "platformd_tasks", Some(("state", "staging"))),
    ("marathon.leadership.duration.gauge.seconds", "platformd_leadership_duration_seconds", None),
    ("marathon.http.requests.active.gauge", "platformd_api_requests_active", None),
];

const COUNTERS: [(&str, &str); 1] = [("marathon.tasks.launched.counter", "platformd_placements_total")];

/// Version of Dropwizard's format.
const FORMAT_VERSION: &str = "4.0.0";

pub(super) fn render(openmetrics: &str, uptime: Duration) -> String {
    let series: Vec<Series<'_>> = openmetrics.lines().filter_map(Series::parse).collect();
    let kinds = kinds(openmetrics);
    let has_kind = |name: &str, kind: &str| kinds.contains(&(name, kind));
    let is_master = series.iter().any(|sample| sample.name == "platformd_api_requests_active");

    let mut gauges = Map::new();
    let mut counters = Map::new();
    let mut timers = Map::new();
    gauges.insert("marathon.uptime.gauge.seconds".into(), json!({ "value": uptime.as_secs_f64() }));
    if is_master {
        for (marathon_name, name, label) in GAUGES {
            gauges.insert(marathon_name.into(), json!({ "value": number(sum(&series, name, label)) }));
        }
        for (marathon_name, name) in COUNTERS {
            counters.insert(marathon_name.into(), json!({ "count": number(sum(&series, name, None)) }));
        }
        let name = "platformd_api_request_duration_seconds";
        timers.insert("marathon.http.requests.duration.timer.seconds".into(), timer(&series, name));
    }
    for sample in &series {
        if has_kind(sample.name, "gauge") {
            gauges.insert(sample.key.into(), json!({ "value": number(sample.value) }));
        } else if sample.name.strip_suffix("_total").is_some_and(|base_name| has_kind(base_name, "counter")) {
            counters.insert(sample.key.into(), json!({ "count": number(sample.value) }));
        }
    }
    let mut histograms = Map::new();
    for (name, kind) in &kinds {
        if *kind == "histogram" {
            histograms.insert((*name).into(), timer(&series, name));
        }
    }
    json!({
        "version": FORMAT_VERSION,
        "counters": counters,
        "gauges": gauges,
        "histograms": histograms,
        "meters": {},
        "timers": timers,
    })
    .to_string()
}

/// One line of the text format.
struct Series<'a> {
    key: &'a str,
    name: &'a str,
    value: f64,
}

impl<'a> Series<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        if line.starts_with('#') {
            return None;
        }
        let (key, value) = line.rsplit_once(' ')?;
        let name = key.split_once('{').map_or(key, |(name, _)| name);
        Some(Self { key, name, value: value.parse().ok()? })
    }

    fn has(&self, label: Option<(&str, &str)>) -> bool {
        label.is_none_or(|(name, value)| self.key.contains(&format!("{name}=\"{value}\"")))
    }
}

/// Names and kinds of all metrics.
fn kinds(openmetrics: &str) -> Vec<(&str, &str)> {
    let types = openmetrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    types.filter_map(|rest| rest.split_once(' ')).collect()
}

fn sum(series: &[Series<'_>], name: &str, label: Option<(&str, &str)>) -> f64 {
    series.iter().filter(|sample| sample.name == name && sample.has(label)).map(|sample| sample.value).sum()
}

/// Count and mean over all labels. Marathon's percentiles are missing, since histograms have buckets only.
fn timer(series: &[Series<'_>], name: &str) -> Value {
    let count = sum(series, &format!("{name}_count"), None);
    let total = sum(series, &format!("{name}_sum"), None);
    let mean = if count > 0.0 { total / count } else { 0.0 };
    json!({ "count": number(count), "mean": mean })
}

/// Writes whole numbers without a decimal point, as Marathon does.
#[expect(clippy::cast_possible_truncation, reason = "whole and within 2^53, checked before")]
fn number(value: f64) -> Value {
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    if value.fract() == 0.0 && value.abs() <= EXACT_MAX { json!(value as i64) } else { json!(value) }
}
