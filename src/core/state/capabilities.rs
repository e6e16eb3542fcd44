//! What a registered agent can start, and what an app needs of it.

use super::{AgentRow, ClusterState};
use crate::domain::{AgentId, AppId, Capabilities, RunSpec};

impl AgentRow {
    /// Without containers while Docker does not answer.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities { containers: self.can_run_containers(), ..self.info.capabilities() }
    }
}

impl ClusterState {
    /// An app whose private ports are open already is not stopped for the lack of a firewall.
    pub fn needed_capabilities(&self, app: &AppId, spec: &RunSpec) -> Capabilities {
        let needed = spec.needed_capabilities();
        Capabilities { firewall: needed.firewall && !self.may_leave_ports_open(app, spec), ..needed }
    }

    fn may_leave_ports_open(&self, app: &AppId, spec: &RunSpec) -> bool {
        let lacks_firewall =
            |agent: &AgentId| self.agents.get(agent).is_some_and(|row| row.info.firewall_problem.is_some());
        if self.has_new_private_port(app, spec) {
            return false;
        }
        let mut tasks = self.app_instances(app).filter_map(|row| row.task.as_ref()).peekable();
        if tasks.peek().is_some() {
            return tasks.any(|task| lacks_firewall(&task.agent));
        }
        // It was stopped, or stops before it starts again. The search of the history is the slower test.
        self.agents.values().any(|row| row.info.firewall_problem.is_some())
            && (self.history.last_ended_tasks(app).into_iter())
                .any(|task| self.history.agent_of_task(task).is_some_and(lacks_firewall))
    }

    /// Whether `spec` has more private host ports than the last good version of the app.
    pub fn has_new_private_port(&self, app: &AppId, spec: &RunSpec) -> bool {
        let good = self.apps.get(app).and_then(|row| self.versions.get(&(app.clone(), row.last_good?)));
        spec.private_host_ports().count() > good.map_or(0, |it| it.spec.private_host_ports().count())
    }
}
