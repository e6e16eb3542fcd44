//! Decodes and encodes `lifecycle`, and `priority`, which is stored in it.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::reader::Fields;
use platformd_core::domain::run_spec::lifecycle::{Lifecycle, RestartPolicy};
use platformd_core::domain::{AppId, RunSpec};

pub(crate) fn read_priority(fields: &mut Fields) -> i32 {
    fields.signed_integer("priority").unwrap_or_default()
}

/// Omits the default, which Marathon's and Metronome's clients do not expect.
pub(crate) fn write_priority(spec: &RunSpec) -> Option<(String, Value)> {
    let priority = spec.lifecycle.priority;
    (priority != 0).then(|| ("priority".to_owned(), json!(priority)))
}

/// Call this after `spec.dependencies` is set.
pub(super) fn read(fields: &mut Fields, spec: &RunSpec, group: &str) -> Lifecycle {
    let Some(mut inner) = fields.object("lifecycle") else { return Lifecycle::default() };
    let restart = inner.text("restart").map(|text| RestartPolicy::parse(&text));
    if restart == Some(None) {
        inner.violation("restart", "must be 'no', 'on-failure' or 'on-failure:N'");
    }
    let is_singleton = inner.flag("singleton").unwrap_or_default();
    let mut lifecycle = Lifecycle { restart: restart.flatten(), is_singleton, ..Lifecycle::default() };
    for (id, seconds) in inner.map("dependencyTimeouts").into_iter().flatten() {
        let seconds = seconds.as_u64().filter(|seconds| i32::try_from(*seconds).is_ok());
        let Some((id, seconds)) = AppId::resolve(id, group).ok().zip(seconds) else {
            inner.violation("dependencyTimeouts", "must have whole seconds by the ids of apps");
            break;
        };
        // An update may remove a dependency without knowing this field.
        if spec.dependencies.contains(id.as_str()) {
            lifecycle.dependency_timeouts.insert(id.to_string(), Duration::from_secs(seconds));
        }
    }
    inner.finish();
    lifecycle
}

pub(super) fn write(lifecycle: &Lifecycle) -> Option<Value> {
    // The masters derive the last two.
    let Lifecycle {
        restart,
        is_singleton,
        dependency_timeouts,
        priority: _,
        stays_on_agent: _,
        omits_strategies: _,
    } = lifecycle;
    let timeouts = dependency_timeouts.iter().map(|(id, time)| (id.clone(), time.as_secs()));
    let fields = [
        ("restart", restart.map(|policy| json!(policy.to_string()))),
        ("singleton", is_singleton.then_some(Value::Bool(true))),
        ("dependencyTimeouts", (!dependency_timeouts.is_empty()).then(|| timeouts.collect())),
    ];
    let map: Map<_, _> =
        fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    (!map.is_empty()).then(|| map.into())
}
