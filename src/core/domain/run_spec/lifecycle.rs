//! When the instances of an app start, and whether they start again.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::RunSpec;

/// Says that a Compose file has set the number of instances, so that the number goes when its key does.
pub const REPLICAS_LABEL: &str = "compose.replicas";

/// A change replaces no instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lifecycle {
    /// See [`RunSpec::restart_policy`].
    pub restart: Option<RestartPolicy>,
    /// Whether an instance on an unreachable agent gets no replacement, also during an upgrade.
    pub is_singleton: bool,
    /// How long after the start of a dependency the app waits for its health. It waits for the others without a limit.
    pub dependency_timeouts: BTreeMap<String, Duration>,
    /// Whether all instances run on the agent whose host paths the app has written. Set by the masters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stays_on_agent: bool,
    /// Higher ones are placed first, and may stop lower ones. Needs [`Level::V0_5`](crate::domain::Level::V0_5).
    #[serde(skip_serializing_if = "is_default_priority")]
    pub priority: i32,
    /// Only in requests: the definition has a [`RunSpec::written_host_path`], and leaves it to the masters how instances
    /// are replaced.
    #[serde(skip)]
    pub omits_strategies: bool,
}

impl Lifecycle {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
pub(crate) fn is_default_priority(priority: &i32) -> bool {
    *priority == 0
}

/// Docker's policies under which a container that exits with 0 stays stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// After failures. `None` is no limit.
    pub retries: Option<u16>,
}

impl RestartPolicy {
    pub fn parse(text: &str) -> Option<Self> {
        let retries = match text {
            "no" => Some(0),
            "on-failure" | "on-failure:0" => None,
            _ => Some(text.strip_prefix("on-failure:")?.parse().ok()?),
        };
        Some(Self { retries })
    }
}

impl fmt::Display for RestartPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.retries {
            None => f.write_str("on-failure"),
            Some(0) => f.write_str("no"),
            Some(count) => write!(f, "on-failure:{count}"),
        }
    }
}

/// Why an upgrade has found no running instance to replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndedPredecessor {
    Finished,
    /// It has failed for good, or the app had no instances.
    Stopped,
}

impl RunSpec {
    /// `None` if every task that ends is followed by another, unless `completion` or `maxAttempts` says otherwise.
    pub fn restart_policy(&self) -> Option<RestartPolicy> {
        self.lifecycle.restart.filter(|_| self.can_have_restart_policy())
    }

    /// Instances that belong to an agent are upgraded in place, which needs a next task.
    pub fn can_have_restart_policy(&self) -> bool {
        !self.is_migration() && !self.is_resident() && !self.is_on_every_agent()
    }
}
