//! JSON of `/v1/agents/{id}/drain`.

use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use platformd_core::api_types::agents::{BlockedApp, Drain};
use platformd_master::service::{BlockedRelocation, DrainDeadline, DrainProgress};

/// Longest deadline, in seconds from now: one year.
pub const DEADLINE_SECONDS_MAX: u64 = 365 * 24 * 3600;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct DrainRequest {
    /// Seconds from now, or null for no deadline. If the field is missing, a running drain keeps its deadline.
    #[serde(deserialize_with = "deadline")]
    pub deadline_seconds: DrainDeadline,
    /// Once set, it holds until the drain ends.
    pub move_volumes: bool,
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

/// `status` comes from [`platformd_core::scheduler::drain_status`].
pub fn drain(progress: &DrainProgress, status: Option<&str>) -> Drain {
    let blocked = |it: &BlockedRelocation| BlockedApp {
        app: it.app.to_string(),
        instances: it.instances,
        reason: it.reason.clone(),
    };
    Drain {
        status: status.map(str::to_owned),
        since: progress.drain.since.to_string(),
        deadline: progress.drain.deadline.map(|at| at.to_string()),
        is_overdue: progress.is_overdue,
        instances_left: progress.apps.values().sum(),
        apps: progress.apps.iter().map(|(app, instances)| (app.to_string(), *instances)).collect(),
        blocked: progress.blocked.iter().map(blocked).collect(),
    }
}
