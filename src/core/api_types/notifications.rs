//! `/v1/receivers`, and the messages that webhooks get.

use serde::{Deserialize, Serialize};

use crate::domain::ReceiverKind;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReceiverRequest {
    pub url: String,
    #[serde(default)]
    pub kind: ReceiverKind,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReceiverList {
    pub receivers: Vec<ReceiverInfo>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReceiverInfo {
    pub name: String,
    pub kind: ReceiverKind,
    /// Scheme, host and port of the URL.
    pub origin: String,
    pub changed_at: String,
    pub changed_by: Option<String>,
    /// `None` if the present leader has sent nothing to it.
    pub last_attempt_at: Option<String>,
    /// Why that attempt has failed.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Notification {
    /// For Slack and Mattermost.
    pub text: String,
    /// The same for Discord.
    pub content: String,
    pub allowed_mentions: AllowedMentions,
    pub unfurl_links: bool,
    pub datacenter: String,
    pub changes: Vec<Change>,
}

/// An empty list keeps Discord from notifying anyone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AllowedMentions {
    pub parse: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    pub kind: ChangeKind,
    /// That of a problem, or the outcome of a deployment.
    pub code: String,
    pub subject: String,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    Problem,
    Resolved,
    Deployment,
    Test,
}
