//! The policy by which an app is scaled to its load, and what the autoscaler measures and reports.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::validate::INSTANCES_MAX;
use super::{RunSpec, Scalar, TaskId, Violation};

/// The default of `cooldownSeconds`.
pub const COOLDOWN_SECONDS: u32 = 300;
const COOLDOWN_SECONDS_MAX: u32 = 86_400;
const REQUESTS_PER_SECOND_MAX: u32 = 1_000_000;

/// With both targets, the one that needs more instances applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoscalePolicy {
    pub min: u32,
    pub max: u32,
    /// Target of the average CPU usage, relative to [`Self::full_cpus`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
    /// Target per instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
    /// For how long fewer instances must have been enough before any stop.
    pub cooldown_seconds: u32,
    /// False for a policy of an earlier release, whose target refers to `cpus` even if that is a placeholder.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_placeholder: bool,
}

impl AutoscalePolicy {
    /// The policy to store. A target that stays keeps its meaning.
    #[must_use]
    pub fn replacing(self, stored: Option<Self>) -> Self {
        let ignores_placeholder =
            stored.is_none_or(|stored| stored.cpu_percent != self.cpu_percent || stored.ignores_placeholder);
        Self { ignores_placeholder, ..self }
    }

    /// The usage of one instance that counts as 100 %.
    pub fn full_cpus(&self, spec: &RunSpec) -> Scalar {
        if self.ignores_placeholder && spec.has_placeholder_cpus() {
            return spec.cpu_limit().unwrap_or(Scalar::from_thousandths(1000));
        }
        spec.cpus
    }

    pub fn cooldown(&self) -> Duration {
        Duration::from_secs(self.cooldown_seconds.into())
    }

    /// The nearest number within the limits.
    pub fn limit(&self, instances: u32) -> u32 {
        instances.min(self.max).max(self.min)
    }

    pub fn violations(&self) -> Vec<Violation> {
        let ranges = [
            ("/min", Some(self.min), 1, INSTANCES_MAX),
            ("/max", Some(self.max), self.min.clamp(1, INSTANCES_MAX), INSTANCES_MAX),
            ("/cpuPercent", self.cpu_percent, 1, 99),
            ("/requestsPerSecond", self.requests_per_second, 1, REQUESTS_PER_SECOND_MAX),
            ("/cooldownSeconds", Some(self.cooldown_seconds), 0, COOLDOWN_SECONDS_MAX),
        ];
        let out_of_range = ranges.into_iter().filter_map(|(path, value, min, max)| {
            let value = value.filter(|value| !(min..=max).contains(value))?;
            Some(Violation::new(path, format!("is {value}; expected {min} to {max}")))
        });
        let has_no_target = self.cpu_percent.is_none() && self.requests_per_second.is_none();
        let no_target = || Violation::new("/", "has no target; set cpuPercent, requestsPerSecond or both");
        out_of_range.chain(has_no_target.then(no_target)).collect()
    }

    /// Why the policy cannot scale an app with this definition, and what to do.
    pub fn conflict(&self, spec: &RunSpec) -> Option<&'static str> {
        if spec.is_on_every_agent() {
            Some("it runs on every agent; remove placement.everyAgent")
        } else if spec.data_kind() == Some(super::DataKind::InstanceVolumes) {
            Some("it has persistent volumes; use 'platformd scale'")
        } else if self.cpu_percent.is_some() && spec.cpus == Scalar::ZERO {
            Some("it requests no CPUs, to which the target refers; set cpus")
        } else if self.requests_per_second.is_some() && !spec.has_counted_requests() {
            Some(
                "it has no service port in HTTP mode, so its requests are not counted; add an HTTP health check or \
                 the label PLATFORMD_0_MODE=http",
            )
        } else {
            None
        }
    }
}

impl fmt::Display for AutoscalePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpu = self.cpu_percent.map(|percent| format!("{percent} % CPU"));
        let requests = self.requests_per_second.map(|rate| format!("{rate} requests/s"));
        let targets: Vec<String> = cpu.into_iter().chain(requests).collect();
        write!(f, "{} to {} instances, at {} each", self.min, self.max, targets.join(" or "))
    }
}

/// The numbers behind a step of the autoscaler. Measured values are per instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScaleCause {
    Cpu { percent: u32, target: u32 },
    Requests { per_second: u32, target: u32 },
    Limits { min: u32, max: u32 },
}

impl fmt::Display for ScaleCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cpu { percent, target } => write!(f, "{percent} % CPU per instance, target {target} %"),
            Self::Requests { per_second, target } => {
                write!(f, "{per_second} requests/s per instance, target {target}")
            }
            Self::Limits { min, max } => write!(f, "its limits are {min} and {max}"),
        }
    }
}

/// The recent load of one app.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Only tasks with a recent measurement.
    pub cpus: BTreeMap<TaskId, Scalar>,
    /// Of all instances together.
    pub requests_per_second: Scalar,
    /// Otherwise `requests_per_second` is a lower bound.
    pub has_all_requests: bool,
}

/// What the autoscaler of an app saw in its latest pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutoscaleStatus {
    pub state: AutoscaleState,
    pub cpu_percent: Option<u32>,
    /// Per instance.
    pub requests_per_second: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AutoscaleState {
    Steady,
    /// Fewer instances are enough, but have not been for the whole cooldown.
    CoolingDown,
    /// The load needs more instances than the policy allows.
    AtMaximum,
    /// Some or all measurements are missing, so no instance stops.
    #[default]
    NoMeasurements,
    Deploying,
    Stopped,
    /// A user has lowered the number within the cooldown, so it does not rise.
    ScaledByUser,
    /// See [`AutoscalePolicy::conflict`].
    Unsupported,
    /// Sent by another release.
    #[serde(other)]
    Unknown,
}
