//! The upgrade of one app to another configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{DeploymentId, ErrorRate, MIN_READY, Scalar, SpecVersion, Timestamp, UpgradeStrategy};

/// Time without any progress after which an upgrade has failed: the default of `deadlineSeconds`.
pub const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);

/// The default of `drainSeconds`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// An upgrade fails once its new instances have failed `max(FAILURES_MIN, instances)` times.
pub const FAILURES_MIN: u32 = 3;

/// The default of `maxErrorPercent`.
pub const MAX_ERROR_PERCENT: Scalar = Scalar::from_thousandths(5_000);

/// Options of `upgradeStrategy` that Marathon does not have. They do not affect running instances.
///
/// The fields are what the user wrote, for responses. The methods apply the defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutOptions {
    /// See [`PROGRESS_DEADLINE`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Duration>,
    /// How long old instances are kept after all requests go to the new ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bake: Option<Duration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// Whether a failed upgrade is rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_rollback: Option<bool>,
    /// Maximum time for open requests to end before an instance stops.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Duration>,
    /// Time that a task without health checks must run before it is ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_ready: Option<Duration>,
    /// What happens when a key that the app uses changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_key_change: Option<KeyChangeAction>,
    /// By how many percentage points the error rate of the new version may exceed that of the old one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_error_percent: Option<Scalar>,
    /// Whether a new configuration with the same image name runs the same digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_image: Option<bool>,
    /// The default of `keep_image`. The masters set it, and responses omit it, since Marathon's schema has no such field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_image_by_default: bool,
    /// See [`super::RunSpec::max_attempts`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// Whether a migration, and the start of an app that may be filling its volume, may take any time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_for_data_work: Option<bool>,
    /// Replaces the grace period of health checks during an upgrade, which fails with its first unhealthy instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_period: Option<Duration>,
    /// An upgrade fails if a new instance has run for so long without passing its health checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthy_deadline: Option<Duration>,
    /// Whether the release of a Compose service without checks succeeds although the `HEALTHCHECK` of its image fails. Needs
    /// [`super::Level::V0_5`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_image_check: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChangeAction {
    /// Instances with the old value are replaced.
    Restart,
    /// Instances get SIGHUP and keep running.
    Signal,
}

impl KeyChangeAction {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Signal => "signal",
        }
    }
}

impl RolloutOptions {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn deadline(&self) -> Duration {
        self.deadline.unwrap_or(PROGRESS_DEADLINE)
    }

    pub fn has_auto_rollback(&self) -> bool {
        self.auto_rollback.unwrap_or(true)
    }

    pub fn keeps_image(&self) -> bool {
        self.keep_image.unwrap_or(self.keeps_image_by_default)
    }

    pub fn waits_for_data_work(&self) -> bool {
        self.wait_for_data_work.unwrap_or(false)
    }

    pub fn ignores_image_check(&self) -> bool {
        self.ignore_image_check.unwrap_or(false)
    }

    pub fn drain(&self) -> Duration {
        self.drain.unwrap_or(DRAIN_TIMEOUT)
    }

    pub fn min_ready(&self) -> Duration {
        self.min_ready.unwrap_or(MIN_READY)
    }

    pub fn on_key_change(&self) -> KeyChangeAction {
        self.on_key_change.unwrap_or(KeyChangeAction::Restart)
    }

    pub fn max_error_percent(&self) -> Scalar {
        self.max_error_percent.unwrap_or(MAX_ERROR_PERCENT)
    }

    pub fn min_requests(&self) -> Option<u32> {
        self.canary?.min_requests
    }

    /// Whether an upgrade has a phase in which failed requests can fail it.
    pub fn judges_requests(&self) -> bool {
        let has_phase = self.canary.is_some() || self.bake.is_some_and(|bake| !bake.is_zero());
        has_phase && self.max_error_percent() < Scalar::from_thousandths(100_000)
            || self.min_requests().is_some()
    }

    /// The time after which `phase` ends by itself. `None` if it waits for instances or for a user.
    pub fn duration_of(&self, phase: RolloutPhase) -> Option<Duration> {
        match phase {
            RolloutPhase::Canary => self.canary?.duration.or(self.min_requests().map(|_| Duration::ZERO)),
            RolloutPhase::Baking => self.bake,
            RolloutPhase::Starting | RolloutPhase::Replacing => None,
        }
    }
}

/// The share of requests that new instances get before they get all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// Percentage, 1 to 99.
    pub share: u32,
    /// Length of the canary phase. With neither this nor `min_requests`, it waits until a user promotes the upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration: Option<Duration>,
    /// The phase lasts until so many requests to the new version have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_requests: Option<u32>,
}

/// Which instances of an app get requests during an upgrade. A configuration is identified by the
/// `last_config_change` of its versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub configs: BTreeSet<SpecVersion>,
    /// A configuration that gets this percentage of the requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<(SpecVersion, u32)>,
}

impl Traffic {
    pub fn includes(&self, config: SpecVersion) -> bool {
        self.configs.contains(&config) || self.canary.is_some_and(|(canary, _)| canary == config)
    }
}

/// The phases of an upgrade, in order. An upgrade that does not start a complete second set of instances begins
/// with `Replacing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RolloutPhase {
    /// New instances start. They get no requests yet.
    Starting,
    /// New instances get a share of the requests.
    Canary,
    /// New instances get all requests. The old ones are kept, in case the new ones fail.
    Baking,
    /// Old instances stop, and missing new ones start. New instances get requests once they are ready.
    Replacing,
}

impl RolloutPhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "start",
            Self::Canary => "canary",
            Self::Baking => "bake",
            Self::Replacing => "replace",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub deployment: DeploymentId,
    pub phase: RolloutPhase,
    pub phase_since: Timestamp,
    /// When a new instance last became ready or an old one was asked to stop.
    pub progress_at: Timestamp,
    /// Number of failures of new instances that the app itself caused.
    #[serde(default)]
    pub failures: u32,
    pub traffic: Traffic,
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "note")]
    pub fallback: Option<Fallback>,
    /// Set while a user has paused the upgrade. Its timeouts do not run then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// The requests of the old version before the bake, for a later leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<ErrorRate>,
    /// The agents that have pulled the new images, once for each old instance that has left no successor there yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prepared_agents: Vec<super::AgentId>,
    /// Whether new instances get time to open their ports even if no old one listens. Set only with `healthyDeadlineSeconds`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expects_listening: bool,
    /// How many instances the app lacked when the upgrade began, plus those on agents that were lost since. So many new ones
    /// may find no agent. 0 below [`super::Level::V0_5`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub missing: u32,
    /// A rollback keeps that of the upgrade which it replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_predecessor: Option<super::run_spec::lifecycle::EndedPredecessor>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Rollout {
    /// `strategy` is that of the app's current version.
    pub fn mode(&self, strategy: &UpgradeStrategy) -> RolloutMode {
        match self.fallback {
            None if strategy.is_blue_green() => RolloutMode::BlueGreen,
            None | Some(Fallback { .. }) => RolloutMode::Rolling,
        }
    }
}

/// How an upgrade replaces instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutMode {
    /// A complete second set of instances starts, and gets all requests at once.
    BlueGreen,
    /// Old instances are replaced in batches, and each new one gets requests as soon as it is ready.
    Rolling,
}

/// The decision that an upgrade is rolling although its strategy is blue-green. It is stored as its reason for users.
/// Every release reads any text there as this decision, so other remarks need a field of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Fallback {
    reason: String,
}

impl Fallback {
    pub fn no_capacity() -> Self {
        let reason =
            "the agents have no room for a second set of instances, so old ones are replaced in batches";
        Self { reason: reason.to_owned() }
    }

    pub fn image_volumes() -> Self {
        let reason = "old instances stop first, so that new ones get the data in the VOLUME of their image";
        Self { reason: reason.to_owned() }
    }

    pub fn reason(&self) -> &str {
        &self.reason
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub since: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Arc<str>>,
}
