//! Tells an agent what to do with the persistent volumes that it has reported.

use platformd_core::domain::{AGENT_VOLUMES_MAX, AgentId, InstanceId, StoredVolume, VolumeAction};
use platformd_core::state::ClusterState;

/// The volumes of one connected agent.
#[derive(Default)]
pub(super) struct AgentVolumes {
    /// `None` until the agent has reported.
    reported: Option<Vec<StoredVolume>>,
    /// Actions that were sent since the latest report.
    sent: Vec<(InstanceId, VolumeAction)>,
}

impl AgentVolumes {
    pub(super) fn set_report(&mut self, volumes: Vec<StoredVolume>) {
        *self = Self { reported: Some(within_limits(volumes)), sent: Vec::new() };
    }

    pub(super) fn report(&self) -> Option<&[StoredVolume]> {
        self.reported.as_deref()
    }

    /// Actions that the agent has not got since its latest report.
    pub(super) fn next_actions(
        &mut self,
        agent: &AgentId,
        state: &ClusterState,
    ) -> Vec<(InstanceId, VolumeAction)> {
        let action = |volume: &StoredVolume| match state.volume_action(agent, &volume.instance) {
            VolumeAction::Keep if volume.retention_left.is_none() => None,
            action => Some((volume.instance.clone(), action)),
        };
        let actions: Vec<_> = self.reported.iter().flatten().filter_map(action).collect();
        if actions == self.sent {
            return Vec::new();
        }
        self.sent.clone_from(&actions);
        actions
    }
}

fn within_limits(mut volumes: Vec<StoredVolume>) -> Vec<StoredVolume> {
    volumes.retain(StoredVolume::is_within_limits);
    volumes.truncate(AGENT_VOLUMES_MAX);
    volumes
}
