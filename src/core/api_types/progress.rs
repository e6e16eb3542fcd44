//! `POST /v1/progress`: whether changes of apps have taken effect.

use serde::{Deserialize, Serialize};

use super::deployments::AppDeployment;
use super::failure::FailedTask;
use super::images::Pull;
use crate::domain::{AppId, Timestamp};

/// Maximum number of changes in a request.
pub const CHANGES_MAX: usize = 10_000;

/// A request with more changes gets no `upgrade` and `pulls`, and `notes` for at most this many.
pub const DETAILED_MAX: usize = 20;

/// Longest wait. A master that stops lets its requests end, so this is short.
pub const WAIT_MILLIS_MAX: u64 = 4_000;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ProgressRequest {
    pub changes: Vec<Change>,
    /// Wait until the response has another `tag` than this.
    pub after: Option<String>,
    /// [`WAIT_MILLIS_MAX`] by default.
    pub wait_millis: Option<u64>,
}

/// A change that the leader has accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    pub app: AppId,
    /// Empty to wait only for the instances.
    #[serde(default)]
    pub deployment: String,
    /// The app has this version afterwards, unless there was nothing to change.
    pub version: String,
    #[serde(default)]
    pub kind: ChangeKind,
    #[serde(default)]
    pub cursor: Cursor,
}

impl Change {
    pub fn new(app: AppId, deployment: String, version: String, kind: ChangeKind) -> Self {
        Self { app, deployment, version, kind, cursor: Cursor::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// All instances have to run the current definition.
    #[default]
    Definition,
    /// Only the number of instances matters.
    Scale,
    Deletion,
}

/// What has happened since the client's first request. Clients send it back unread, so any leader can continue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cursor {
    pub failures: u32,
    /// The latest of them.
    pub failed_task: Option<String>,
    /// When a failure was seen whose output had not arrived.
    pub output_awaited_since: Option<Timestamp>,
    /// Since when all instances are ready.
    pub settled_since: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    pub tag: String,
    /// In the order of the request.
    pub changes: Vec<ChangeProgress>,
}

/// The next request takes `deployment`, `version` and `cursor` from here.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeProgress {
    pub app: String,
    /// If the app already had the definition, the deployment that is still bringing it about.
    pub deployment: String,
    pub version: String,
    pub cursor: Cursor,
    pub outcome: Outcome,
    /// Why it was rolled back, or cannot get its image.
    pub reason: Option<String>,
    /// The apps that the rollback has restored, beginning with the one that failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rolled_back: Vec<String>,
    /// A migration has ended the deployment, and no app had a version to go back to.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restored_nothing: bool,
    /// A deadline is running, at which the upgrade is rolled back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_deadline: bool,
    /// A running task of the new version that fails its health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unhealthy_task: Option<String>,
    pub instances: InstanceProgress,
    /// Those of the ready instances that have no checks and have not opened their ports. The outcome does not depend on it.
    pub not_listening: usize,
    /// The deployment waits for the instances to exit, so it says little that they are ready.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_end: bool,
    /// The migration is back at a version that had finished, after a later run failed or was aborted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_run: bool,
    /// A failure that no earlier response has had. After a rollback, the deployment's last one.
    pub failure: Option<FailedTask>,
    pub notes: Vec<Note>,
    pub upgrade: Option<AppDeployment>,
    pub pulls: Vec<Pull>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Running,
    Succeeded,
    RolledBack,
    /// Tasks keep failing, none is ready, and there is no version to go back to. The deployment continues.
    DoesNotStart,
    /// The deployment has ended, and the app does not run its current definition.
    Cancelled,
    /// There is a later change of the app.
    Replaced,
    /// The app no longer exists.
    Deleted,
    /// Sent by another release.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct InstanceProgress {
    pub desired: usize,
    /// Healthy, and with the current definition. At most `desired`.
    pub ready: usize,
    /// Those of `ready` that have exited with 0, which their `completion` allows.
    pub finished: usize,
    pub starting: usize,
    pub unhealthy: usize,
    pub pending: usize,
    pub unreachable: usize,
    pub outdated: usize,
    pub stopping: usize,
}

impl InstanceProgress {
    /// Whether the desired instances are ready, and there are no others.
    pub fn is_settled(&self) -> bool {
        *self
            == Self { desired: self.desired, ready: self.desired, finished: self.finished, ..Self::default() }
    }
}

/// Why a change takes longer than usual.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Note {
    pub code: NoteCode,
    pub message: String,
    pub suggestions: Vec<String>,
}

impl Note {
    pub fn new(code: NoteCode, message: String) -> Self {
        Self { code, message, suggestions: Vec::new() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoteCode {
    /// The upgrade does not run as configured.
    StrategyChanged,
    Brake,
    HealthCheckFails,
    /// No health check has passed or failed yet.
    HealthCheckPending,
    NotReady,
    NoAgentFits,
    /// The old version has stopped, and the new one fails.
    ServiceDown,
    /// A migration or a start that no deadline stops takes long.
    LongDataWork,
    /// An app waits for a migration that the request does not follow, or has limited attempts and waits for a dependency
    /// that the deployment does not change.
    DependencyStarting,
    /// Sent by another release.
    #[default]
    #[serde(other)]
    Unknown,
}
