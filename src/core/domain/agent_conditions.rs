//! Problems that an agent reports about itself, like the node conditions of Kubernetes.

use serde::{Deserialize, Serialize};

/// Longest message of a condition, in characters.
pub const CONDITION_CHARS_MAX: usize = 400;

/// Each condition that holds has a message with its cause. Tasks that already run are not affected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentConditions {
    /// The disk is full or nearly full: the agent accepts no new tasks.
    #[serde(default, skip_serializing_if = "Option::is_none", alias = "tasks")]
    pub disk_pressure: Option<String>,
    /// The container runtime does not answer: the agent accepts no new containers.
    #[serde(default, skip_serializing_if = "Option::is_none", alias = "containers")]
    pub runtime_unavailable: Option<String>,
}

impl AgentConditions {
    pub fn is_empty(&self) -> bool {
        self.disk_pressure.is_none() && self.runtime_unavailable.is_none()
    }

    pub fn messages(&self) -> impl Iterator<Item = &String> {
        self.disk_pressure.iter().chain(&self.runtime_unavailable)
    }
}

/// Makes `text` a valid message: one line of at most [`CONDITION_CHARS_MAX`] characters.
pub fn condition_message(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(CONDITION_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortens_condition_message_to_one_line() {
        assert_eq!(condition_message(" no\nspace\tleft "), "no space left");
        assert_eq!(condition_message(&"é".repeat(9_999)).chars().count(), CONDITION_CHARS_MAX);
    }
}
