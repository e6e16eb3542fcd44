//! Policies of an app for upgrades, failures, unreachable agents and scaling down.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::rollout::RolloutOptions;

/// A decimal number as an integer, so that every master computes the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Millionths(pub u64);

impl Millionths {
    pub const ONE: Self = Self(1_000_000);

    /// `None` for values below 0 or above 10^9.
    pub fn from_f64(value: f64) -> Option<Self> {
        if !(0.0..=1e9).contains(&value) {
            return None;
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "range checked above")]
        let millionths = (value * 1e6).round() as u64;
        Some(Self(millionths))
    }

    #[expect(clippy::cast_precision_loss, reason = "values stay far below 2^52")]
    pub fn to_f64(self) -> f64 {
        self.0 as f64 / 1e6
    }

    /// Multiplies and rounds up.
    pub fn times_ceil(self, count: u32) -> u32 {
        let exact = u128::from(count) * u128::from(self.0);
        u32::try_from(exact.div_ceil(1_000_000)).unwrap_or(u32::MAX)
    }

    /// Multiplies and rounds down.
    pub fn times_floor(self, count: u32) -> u32 {
        let exact = u128::from(count) * u128::from(self.0);
        u32::try_from(exact / 1_000_000).unwrap_or(u32::MAX)
    }

    /// Multiplies and rounds down to milliseconds.
    pub fn times_duration(self, duration: Duration) -> Duration {
        let millis = duration.as_millis() * u128::from(self.0) / 1_000_000;
        Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
    }
}

/// Limits on the number of instances during an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStrategy {
    /// Share of instances that must stay healthy, 0 to 1.
    pub minimum_health_capacity: Millionths,
    /// Share of instances that may run in addition to the desired number, 0 to 1.
    pub maximum_over_capacity: Millionths,
    #[serde(default, skip_serializing_if = "RolloutOptions::is_empty")]
    pub options: RolloutOptions,
}

impl UpgradeStrategy {
    /// Whether a complete set of new instances starts before the old ones stop.
    pub fn is_blue_green(&self) -> bool {
        self.minimum_health_capacity >= Millionths::ONE && self.maximum_over_capacity >= Millionths::ONE
    }
}

impl Default for UpgradeStrategy {
    fn default() -> Self {
        Self {
            minimum_health_capacity: Millionths::ONE,
            maximum_over_capacity: Millionths::ONE,
            options: RolloutOptions::default(),
        }
    }
}

/// Delay before a failed app is launched again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    pub initial: Duration,
    /// The delay is multiplied by this after each failure. At least 1.
    pub factor: Millionths,
    pub max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { initial: Duration::from_secs(1), factor: Millionths(1_150_000), max: Duration::from_secs(300) }
    }
}

/// What happens to instances on an unreachable agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnreachableStrategy {
    /// They are never replaced.
    Disabled,
    After {
        /// Time from when the agent became unreachable until a replacement starts.
        inactive: Duration,
        /// Time from when the agent became unreachable until the API no longer shows the instance.
        expunge: Duration,
    },
}

impl Default for UnreachableStrategy {
    fn default() -> Self {
        Self::After { inactive: Duration::ZERO, expunge: Duration::ZERO }
    }
}

/// Which instances a scale-down removes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum KillSelection {
    #[default]
    YoungestFirst,
    OldestFirst,
}
