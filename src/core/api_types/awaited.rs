//! `POST /v1/progress/changes`: which changes a client has to follow with `POST /v1/progress`.

use serde::{Deserialize, Serialize};

use super::progress::Change;
use crate::domain::AppId;

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Subject {
    /// The latest deployment of this app, or of each app of this group.
    Id(AppId),
    /// The apps that start again when this app or project gets another volume.
    VolumeOf(AppId),
    /// The deployments that the present values of these secrets cause.
    Secrets(Vec<String>),
    /// The same for a key.
    Key(String),
    /// Those of these apps that are down.
    Down(Vec<AppId>),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AwaitedChanges {
    pub changes: Vec<Change>,
    /// Apps with a changed key or secret whose deployment has not started. While there are any, `changes` is not final.
    pub pending: Vec<AppId>,
    /// What has to end before those deployments can start. Empty if one of them is about to start.
    pub earlier: Vec<Change>,
    /// They count as ready.
    pub stopped: Vec<AppId>,
    /// A failure that cannot be followed: its deployment has ended long ago, or an app cannot use a new value.
    pub failure: Option<String>,
}
