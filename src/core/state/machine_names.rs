//! How messages name machines.

use super::{AgentRow, ClusterState, TaskRow};
use crate::domain::{AgentId, name_for_address};

impl AgentRow {
    /// The host name that the kernel has, once the agent has reported it.
    pub fn machine_name(&self) -> Option<&str> {
        self.machine.as_ref().map(|report| report.name.as_str()).filter(|name| !name.is_empty())
    }

    /// Such as `web-1 (10.0.0.5)`. The address stays, because cloned machines share a name.
    pub fn label(&self) -> String {
        let host = &self.info.hostname;
        name_for_address(self.machine_name(), host)
            .map_or_else(|| host.clone(), |name| format!("{name} ({host})"))
    }
}

impl ClusterState {
    /// [`AgentRow::label`], or `fallback` if the agent was removed.
    pub fn label_or(&self, agent: &AgentId, fallback: &str) -> String {
        self.agents.get(agent).map_or_else(|| fallback.to_owned(), |row| row.label())
    }

    pub fn agent_label(&self, agent: &AgentId) -> String {
        self.label_or(agent, agent.as_str())
    }

    pub fn host_label(&self, task: &TaskRow) -> String {
        self.label_or(&task.agent, &task.hostname)
    }
}
