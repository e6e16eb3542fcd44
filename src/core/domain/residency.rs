//! Apps with persistent volumes. Their instances run only on the agents that have their data.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{RunSpec, Scalar, UnreachableStrategy, Volume};

/// What happens to instances with persistent volumes when their agent is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Residency {
    pub on_task_lost: TaskLostBehavior,
    /// Only for [`TaskLostBehavior::RelaunchAfterTimeout`].
    pub relaunch_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskLostBehavior {
    WaitForever,
    /// A new instance starts on another agent, with empty volumes.
    RelaunchAfterTimeout,
}

impl Default for Residency {
    fn default() -> Self {
        Self { on_task_lost: TaskLostBehavior::WaitForever, relaunch_timeout: Duration::from_secs(3600) }
    }
}

impl RunSpec {
    pub fn persistent_volumes(&self) -> impl Iterator<Item = &Volume> {
        let volumes = self.container.iter().flat_map(|container| &container.volumes);
        volumes.filter(|volume| volume.persistent.is_some())
    }

    /// Whether instances return to the agent that has their data.
    pub fn is_resident(&self) -> bool {
        self.persistent_volumes().next().is_some()
    }

    /// Total size of the persistent volumes of an instance, in MiB.
    pub fn volume_size(&self) -> Scalar {
        self.persistent_volumes().filter_map(|volume| volume.persistent).fold(Scalar::ZERO, Scalar::plus)
    }

    /// What happens to instances on an unreachable agent.
    pub fn unreachable_strategy(&self) -> UnreachableStrategy {
        match self.residency.filter(|_| self.is_resident()) {
            None => self.unreachable,
            Some(Residency { on_task_lost: TaskLostBehavior::WaitForever, .. }) => {
                UnreachableStrategy::Disabled
            }
            Some(Residency { relaunch_timeout: timeout, .. }) => {
                UnreachableStrategy::After { inactive: timeout, expunge: timeout }
            }
        }
    }
}
