//! Records which agents have pulled the images for the successors of their instances.

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow};
use crate::domain::{AgentId, AppId, InstanceId, SpecVersion};

/// Maximum length of [`Rollout::prepared_agents`](crate::domain::Rollout::prepared_agents).
const PREPARED_AGENTS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedPull {
    pub agent: AgentId,
    /// The configuration whose images were pulled.
    pub config: SpecVersion,
    pub attempts: u32,
    /// Of the latest attempt.
    pub error: Option<String>,
}

impl ClusterState {
    /// For the current configuration, on the present agent of the instance.
    pub fn recorded_pull<'a>(&self, row: &'a InstanceRow) -> Option<&'a RecordedPull> {
        let pull = row.pull.as_deref()?;
        (pull.agent == row.task.as_ref()?.agent && pull.config == self.current(&row.app)?.last_config_change)
            .then_some(pull)
    }

    pub(crate) fn has_pulled(&self, row: &InstanceRow) -> bool {
        self.recorded_pull(row).is_some_and(|pull| pull.error.is_none())
    }

    /// The apps that the deployment of `app` upgrades. Any of them may wait for its pull.
    pub fn upgraded_with<'a>(&'a self, app: &'a AppId) -> impl Iterator<Item = &'a AppId> {
        self.app_deployments(app).flat_map(|row| row.plan.upgraded_apps())
    }

    /// Call this before an instance is removed, so that its successor prefers the agent that has the image.
    pub(super) fn record_prepared_agent(&mut self, id: &InstanceId) {
        let Some(row) = self.instances.get(id).filter(|row| self.has_pulled(row)).cloned() else { return };
        let is_free_to_stay =
            self.current(&row.app).zip(self.app_version_of(&row)).is_some_and(|(new, old)| {
                new.spec.placement == old.spec.placement
                    && !new.spec.is_on_every_agent()
                    && !new.spec.stays_with_data()
            });
        if is_free_to_stay
            && let Some(rollout) = self.apps.get_mut(&row.app).and_then(|app| app.rollout.as_mut())
            && rollout.prepared_agents.len() < PREPARED_AGENTS_MAX
        {
            rollout.prepared_agents.extend(row.pull.as_ref().map(|pull| pull.agent.clone()));
        }
    }

    pub fn prepared_agents(&self, app: &AppId) -> &[AgentId] {
        self.apps.get(app).and_then(|row| row.rollout.as_ref()).map_or(&[], |it| &it.prepared_agents)
    }

    pub(super) fn use_prepared_agent(&mut self, app: &AppId, agent: &AgentId) {
        if let Some(at) = self.prepared_agents(app).iter().position(|it| it == agent)
            && let Some(rollout) = self.apps.get_mut(app).and_then(|row| row.rollout.as_mut())
        {
            rollout.prepared_agents.remove(at);
        }
    }
}
