//! Why tasks failed, kept for the latest deployments.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::domain::{
    AgentId, AppId, DeploymentId, Evidence, Exit, HealthResult, SpecVersion, TaskId, TaskState, Timestamp,
};

/// Maximum number of deployments whose failures are kept.
const DEPLOYMENTS_MAX: usize = 100;
const DEPLOYMENTS_PER_APP_MAX: usize = 10;
/// How many of a deployment's first failures are kept. They often show the cause of all others.
const FIRST_KEPT: usize = 2;
/// How many of a deployment's latest failures are kept.
const LAST_KEPT: usize = 3;

/// Task failures of one deployment that the app itself caused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeploymentFailures {
    /// Version that the changed apps got.
    pub version: SpecVersion,
    /// All failures, including those that are not kept.
    pub count: u32,
    /// The first and the latest ones, oldest first.
    pub tasks: Vec<Arc<FailedTask>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedTask {
    pub task: TaskId,
    pub app: AppId,
    pub version: SpecVersion,
    pub agent: AgentId,
    pub hostname: String,
    pub state: TaskState,
    pub message: String,
    pub at: Timestamp,
    #[serde(default)]
    pub exit: Option<Exit>,
    #[serde(default)]
    pub health: Vec<HealthResult>,
    /// Arrives shortly after the failure (`RecordEvidence`).
    #[serde(default)]
    pub evidence: Option<Evidence>,
}

impl DeploymentFailures {
    fn add(&mut self, failure: FailedTask) {
        self.count = self.count.saturating_add(1);
        if self.tasks.len() >= FIRST_KEPT + LAST_KEPT {
            self.tasks.remove(FIRST_KEPT);
        }
        self.tasks.push(Arc::new(failure));
    }

    fn concerns(&self, app: &AppId) -> bool {
        self.tasks.iter().any(|failure| failure.app == *app)
    }
}

impl ClusterState {
    /// The latest failure of an app since its last change.
    pub fn latest_failure(&self, app: &AppId) -> Option<&FailedTask> {
        let deployment = self.apps.get(app)?.deployment.as_ref()?;
        let failures = self.failures.get(deployment)?.tasks.iter().rev();
        failures.map(|failure| &**failure).find(|failure| failure.app == *app)
    }

    /// The deployment that recorded a failure of this task, if that failure has no [`Evidence`] yet.
    pub fn deployment_lacking_evidence(&self, agent: &AgentId, task: &TaskId) -> Option<&DeploymentId> {
        let lacks_evidence = |failure: &Arc<FailedTask>| {
            failure.task == *task && failure.agent == *agent && failure.evidence.is_none()
        };
        let mut failures = self.failures.iter();
        failures.find(|(_, failures)| failures.tasks.iter().any(lacks_evidence)).map(|(id, _)| id)
    }

    /// Adds a failure to those of a deployment. Forgets the oldest deployments beyond the limits.
    pub(super) fn add_failure(
        &mut self,
        deployment: &DeploymentId,
        version: SpecVersion,
        failure: FailedTask,
    ) {
        if !self.failures.contains(deployment) {
            let of_app = |failures: &DeploymentFailures| failures.concerns(&failure.app);
            self.forget_oldest_failures(DEPLOYMENTS_PER_APP_MAX, of_app);
            self.forget_oldest_failures(DEPLOYMENTS_MAX, |_| true);
            let failures = DeploymentFailures { version, ..DeploymentFailures::default() };
            self.failures.insert(deployment.clone(), failures);
        }
        if let Some(failures) = self.failures.get_mut(deployment) {
            failures.add(failure);
        }
    }

    /// If `limit` or more deployments match `is_counted`, forgets the failures of the oldest match.
    fn forget_oldest_failures(&mut self, limit: usize, is_counted: impl Fn(&DeploymentFailures) -> bool) {
        let counted = || self.failures.iter().filter(|(_, failures)| is_counted(failures));
        if counted().count() < limit {
            return;
        }
        let oldest = counted().min_by_key(|(_, failures)| failures.version).map(|(id, _)| id.clone());
        oldest.iter().for_each(|id| drop(self.failures.remove(id)));
    }
}
