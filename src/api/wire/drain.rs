//! JSON of `/v1/agents/{id}/drain`.

use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::service::{BlockedRelocation, DrainDeadline, DrainProgress};

/// Longest deadline, in seconds from now: one year.
pub const DEADLINE_SECONDS_MAX: u64 = 365 * 24 * 3600;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct DrainRequest {
    /// Seconds from now, or null for no deadline. If the field is missing, a running drain keeps its deadline.
    #[serde(deserialize_with = "deadline")]
    pub deadline_seconds: DrainDeadline,
}

fn deadline<'de, D: Deserializer<'de>>(deserializer: D) -> Result<DrainDeadline, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(DrainDeadline::Never),
        value => match value.as_u64().filter(|seconds| *seconds <= DEADLINE_SECONDS_MAX) {
            Some(seconds) => Ok(DrainDeadline::After(Duration::from_secs(seconds))),
            None => Err(D::Error::custom(format!(
                "deadlineSeconds is {value}; expected a whole number from 0 to {DEADLINE_SECONDS_MAX}, or null for no \
                 deadline"
            ))),
        },
    }
}

/// `status` comes from [`crate::scheduler::drain_status`].
pub fn drain_json(progress: &DrainProgress, status: Option<&str>) -> Value {
    let blocked = |it: &BlockedRelocation| json!({ "app": it.app.as_str(), "instances": it.instances, "reason": it.reason });
    let apps = progress.apps.iter().map(|(app, instances)| (app.to_string(), json!(instances)));
    json!({
        "status": status,
        "since": progress.drain.since.to_string(),
        "deadline": progress.drain.deadline.map(|at| at.to_string()),
        "isOverdue": progress.is_overdue,
        "instancesLeft": progress.apps.values().sum::<usize>(),
        "apps": apps.collect::<Map<_, _>>(),
        "blocked": progress.blocked.iter().map(blocked).collect::<Vec<_>>(),
    })
}
