//! What a registered agent can start.

use super::AgentRow;
use crate::domain::Capabilities;

impl AgentRow {
    /// Without containers while Docker does not answer.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities { containers: self.can_run_containers(), ..self.info.capabilities() }
    }
}
