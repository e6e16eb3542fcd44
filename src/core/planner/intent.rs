//! Decisions of the planner, and the commands that record them.

use crate::domain::{AgentId, AppId, DeploymentId, InstanceId, SpecVersion, TaskId};
use crate::state::{AdvanceRollout, ClusterState, Command, RecoveryChange};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Create instances of an app's current version, or of the old one beside a canary.
    Create { app: AppId, version: SpecVersion, ids: Vec<InstanceId> },
    /// Set the instance count of an app that runs on every agent to the number of matching agents.
    SetInstances { app: AppId, version: SpecVersion, instances: u32 },
    /// Give pending instances with volumes the version of their next task. `expected` is the app's current one.
    SetVersion { app: AppId, expected: SpecVersion, version: SpecVersion, instances: Vec<InstanceId> },
    /// Restart the progress deadline of an upgrade that waits for a run.
    ExtendDeadline(AppId),
    /// Stop and remove instances.
    Decommission {
        app: AppId,
        /// The app's current version; `None` if it was removed.
        version: Option<SpecVersion>,
        ids: Vec<InstanceId>,
        /// Minimum number of serving instances that must remain. `None` stops all of `ids`.
        keep_serving: Option<u32>,
        reason: &'static str,
    },
    /// Use draining instances again instead of creating new ones.
    ReturnToService(Vec<InstanceId>),
    /// Stop tasks. Their instances are launched again.
    StopTasks { tasks: Vec<TaskId>, reason: &'static str },
    /// Stop tasks that fail their health checks. Their instances are launched again.
    ReplaceUnhealthy(Vec<TaskId>),
    /// Shift traffic between the old and the new version, or begin the rollout's next phase.
    AdvanceRollout(Box<AdvanceRollout>),
    FinishStep {
        deployment: DeploymentId,
        /// Position of the step.
        step: u32,
    },
    /// Stop counting unreachable instances, so that replacements start.
    MarkInactive(Vec<InstanceId>),
    /// Replace unreachable instances with new ones of the same version.
    ReplaceLost(Vec<(InstanceId, InstanceId)>),
    /// Hide unreachable instances from the API.
    Expunge(Vec<InstanceId>),
    /// Note that instances with empty volumes replace these.
    RecordLoss(Vec<(AgentId, InstanceId)>),
    /// Restore expunged instances whose agent has reconnected.
    RestoreInstances(Vec<InstanceId>),
    /// Give the volume of a deleted app the id under which the app takes it back.
    RenameVolume { agent: AgentId, volume: InstanceId, to: InstanceId },
    /// Create a stopped instance with such a volume.
    AttachVolume { agent: AgentId, volume: InstanceId },
}

impl Intent {
    /// Stops instances of one app; `None` if there are none.
    pub(super) fn decommission(
        state: &ClusterState,
        app: &AppId,
        ids: Vec<InstanceId>,
        keep_serving: Option<u32>,
        reason: &'static str,
    ) -> Option<Self> {
        let version = state.apps.get(app).map(|row| row.version);
        (!ids.is_empty()).then(|| Self::Decommission { app: app.clone(), version, ids, keep_serving, reason })
    }
}

impl From<Intent> for Command {
    fn from(intent: Intent) -> Self {
        match intent {
            Intent::Create { app, version, ids } => Self::CreateInstances { app, version, ids },
            Intent::SetInstances { app, version, instances } => {
                Self::SetInstances { app, version, instances }
            }
            Intent::Decommission { app, version, ids, keep_serving, reason } => {
                Self::Decommission { app, version, instances: ids, keep_serving, reason: reason.to_owned() }
            }
            Intent::SetVersion { app, expected, version, instances } => {
                Self::SetVersion { app, expected, version, instances }
            }
            Intent::ExtendDeadline(app) => Self::ExtendDeadline { app },
            Intent::ReturnToService(instances) => Self::ReturnToService { instances },
            Intent::StopTasks { tasks, reason } => Self::StopTasks { tasks, reason: reason.to_owned() },
            Intent::AdvanceRollout(change) => Self::AdvanceRollout(change),
            Intent::ReplaceUnhealthy(tasks) => Self::ReplaceUnhealthy { tasks },
            Intent::FinishStep { deployment, step } => Self::FinishStep { deployment, step },
            Intent::MarkInactive(instances) => Self::MarkInactive { instances },
            Intent::ReplaceLost(instances) => Self::ReplaceLost { instances },
            Intent::Expunge(instances) => Self::Expunge { instances },
            Intent::RecordLoss(volumes) => RecoveryChange::RecordLoss(volumes).into(),
            Intent::RestoreInstances(instances) => Self::RestoreInstances { instances },
            Intent::RenameVolume { agent, volume, to } => Self::RenameVolume { agent, volume, to },
            Intent::AttachVolume { agent, volume } => Self::AttachVolume { agent, volume, replace: None },
        }
    }
}
