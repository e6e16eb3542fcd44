//! Reports of an agent that wait to be recorded.

use platformd_core::domain::{
    AgentConditions, AgentId, AppId, Evidence, ImageDigests, PortRanges, StoredVolume, TaskId, UpdateId,
};
use platformd_core::protocol::StatusUpdate;
use platformd_core::state::{ClusterState, Command};

pub(super) enum PendingReport {
    Statuses(Vec<StatusUpdate>),
    /// Ports that other processes on the agent's host use.
    HeldPorts(PortRanges),
    Conditions(AgentConditions),
    /// Diagnostics about a failed task.
    Evidence(TaskId, Evidence),
    Digests(TaskId, ImageDigests),
    Pulled(platformd_core::domain::image::PullResult),
    /// The upgrade of this app waits for a pull that advances.
    SlowPull(AppId),
    Volumes(Vec<StoredVolume>),
    Machine(std::sync::Arc<platformd_core::domain::MachineReport>),
}

impl PendingReport {
    /// Whether the report may change the state.
    pub(super) fn is_needed(&self, agent: &AgentId, state: &ClusterState) -> bool {
        match self {
            Self::Statuses(_) | Self::HeldPorts(_) | Self::SlowPull(_) => true,
            Self::Volumes(volumes) => state.differs_from_volumes(agent, volumes),
            Self::Digests(task, digests) => state.compare_images(agent, task, digests).is_some(),
            Self::Pulled(result) => {
                state.task(&result.task).is_some_and(|(row, _)| state.awaited_pull(row).is_some())
            }
            // Sent after each registration, usually unchanged.
            Self::Conditions(conditions) => {
                state.agents.get(agent).is_none_or(|row| row.conditions != *conditions)
            }
            Self::Machine(report) => {
                state.agents.get(agent).is_some_and(|row| row.machine.as_ref() != Some(report))
            }
            // When many tasks fail together, the state keeps only some failures; the others need no evidence.
            Self::Evidence(task, _) => state.deployment_lacking_evidence(agent, task).is_some(),
        }
    }

    /// Also returns the status updates to acknowledge once the command is recorded.
    pub(super) fn into_command(self, agent: AgentId) -> (Command, Vec<UpdateId>) {
        let command = match self {
            Self::Statuses(updates) => {
                let ids = updates.iter().map(|update| update.id.clone()).collect();
                let statuses = updates.into_iter().map(|update| (update.id.task, update.status)).collect();
                return (Command::RecordStatuses { agent, statuses }, ids);
            }
            Self::HeldPorts(ports) => Command::SetHeldPorts { agent, ports },
            Self::Conditions(conditions) => Command::SetAgentConditions { agent, conditions },
            Self::Evidence(task, evidence) => Command::RecordEvidence { agent, task, evidence },
            Self::Digests(task, digests) => Command::PinImages { agent, task, digests },
            Self::Pulled(result) => Command::RecordPull { agent, result: Box::new(result) },
            Self::SlowPull(app) => Command::ExtendDeadline { app },
            Self::Volumes(volumes) => Command::RecordVolumes { agent, volumes },
            Self::Machine(report) => Command::RecordMachine { agent, report },
        };
        (command, Vec::new())
    }
}
