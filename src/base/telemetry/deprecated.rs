//! The metrics of release fcb3dba that have other names in later releases, or none. They are exported beside the others.

use super::metrics::{self, Kind, Metric, ProcessRole, Unit};
use super::samples::Samples;

const fn gauge(name: &'static str, unit: Unit, on: ProcessRole, meaning: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, unit, labels: &[], on, meaning }
}

pub const AGENTS_DISPENSABLE: Metric = gauge(
    "platformd_agents_dispensable",
    Unit::Count,
    ProcessRole::Master,
    "Deprecated; agents whose loss would leave no instance pending",
);
pub const AGENTS_INDISPENSABLE: Metric = gauge(
    "platformd_agents_indispensable",
    Unit::Count,
    ProcessRole::Master,
    "Deprecated; agents whose loss would leave instances pending",
);
pub const RESILIENCE_DURATION: Metric = gauge(
    "platformd_resilience_look_duration_seconds",
    Unit::Seconds,
    ProcessRole::Master,
    "Deprecated; time to find the agents whose loss would leave instances pending",
);
const DISK_FULL: Metric = gauge(
    "platformd_agent_disk_full",
    Unit::Count,
    ProcessRole::Agent,
    "Deprecated; use platformd_agent_disk_pressure",
);
const WITHHELD: Metric = gauge(
    "platformd_agent_withheld",
    Unit::Count,
    ProcessRole::Agent,
    "Deprecated; always 0, because agents do not delay work until their disk has space",
);

pub const TABLE: &[Metric] =
    &[AGENTS_DISPENSABLE, AGENTS_INDISPENSABLE, RESILIENCE_DURATION, DISK_FULL, WITHHELD];

/// Adds the deprecated metrics that follow from current ones.
pub(super) fn derive(samples: &mut Samples) {
    let pressure = samples.series(&metrics::DISK_PRESSURE).map(|(_, value)| value).next();
    if let Some(pressure) = pressure {
        samples.set(&DISK_FULL, &[], pressure);
        samples.set(&WITHHELD, &[], 0.0);
    }
}

/// The deprecated label of a series with these label values. It is a further label of the same series, so that sums stay
/// the same.
pub(super) fn label<'a>(metric: &Metric, values: &'a [String]) -> Option<(&'static str, &'a str)> {
    let status = values.first().filter(|_| metric.name == metrics::AGENTS.name)?;
    let presence = match status.as_str() {
        "ready" => "connected",
        "silent" => "suspect",
        other => other,
    };
    Some(("presence", presence))
}

/// The keys of a series in JSON, where labels cannot be selected: a series with a deprecated [`label`] has one key for each
/// label.
pub(super) fn json_keys(series: &str) -> Vec<String> {
    let name = metrics::AGENTS.name;
    let labels = series.strip_prefix(name).and_then(|rest| rest.strip_prefix('{')?.strip_suffix('}'));
    labels.map_or_else(
        || vec![series.to_owned()],
        |labels| labels.split(',').map(|label| format!("{name}{{{label}}}")).collect(),
    )
}
