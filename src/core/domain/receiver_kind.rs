//! The kinds of receiver of notifications.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReceiverKind {
    /// Gets messages.
    #[default]
    Webhook,
    /// Gets a request at a fixed interval, as long as the cluster has a leader.
    Heartbeat,
}

impl ReceiverKind {
    pub const ALL: [Self; 2] = [Self::Webhook, Self::Heartbeat];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Heartbeat => "heartbeat",
        }
    }

    /// The key of a receiver in the settings.
    pub fn key(self, name: &str) -> String {
        format!("{}:{name}", self.as_str())
    }
}
