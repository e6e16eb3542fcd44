//! Facts from which the scheduler derives which free resources belong to an app. Empty below [`Level::V0_5`].
//!
//! [`Level::V0_5`]: crate::domain::Level::V0_5

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterState, Table};
use crate::domain::{AgentId, AppId, InstanceId, Resources, TaskId, Timestamp};

/// How long the room of an ended task is kept for its app.
pub const ROOM_KEPT_FOR: Duration = Duration::from_secs(5 * 60);

/// Room belongs to an app or a run, and not to one instance, since any of them can use it. Each launch takes one entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rooms {
    /// What ended tasks have left for their successors (`RecordStatuses`).
    pub vacated: Table<(AppId, AgentId, TaskId), VacatedRoom>,
    /// Where pending instances will fit once other tasks have ended (`MakeRoom`).
    pub awaited: Table<AppId, AwaitedRoom>,
    /// The app for which an instance was stopped, until it runs again (`MakeRoom`).
    pub stopped_for: Table<InstanceId, AppId>,
}

impl Rooms {
    pub(super) fn is_empty(&self) -> bool {
        self.vacated.is_empty() && self.awaited.is_empty() && self.stopped_for.is_empty()
    }
}

impl ClusterState {
    /// `None` during an upgrade, since its rollback may need the room after any time.
    pub fn room_expires_at(&self, app: &AppId, room: &VacatedRoom) -> Option<Timestamp> {
        let is_upgraded = self.apps.get(app).is_some_and(|row| row.rollout.is_some());
        (!is_upgraded).then(|| if room.is_for_upgrade { room.since } else { room.since.plus(ROOM_KEPT_FOR) })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VacatedRoom {
    pub resources: Resources,
    pub since: Timestamp,
    /// Its instance is gone, so only the upgrade needs it.
    pub is_for_upgrade: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedRoom {
    /// Of one instance, with only its fixed ports.
    pub resources: Resources,
    /// One entry for each instance, sorted.
    pub agents: Vec<AgentId>,
}

/// The decision where the pending instances of an app or a run will fit, and which tasks stop for that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MakeRoom {
    pub app: AppId,
    pub priority: i32,
    /// Replaces what the app has awaited so far.
    pub room: AwaitedRoom,
    pub stop: Vec<TaskId>,
    /// Instances that take over the requests of those that stop.
    pub serving: Vec<InstanceId>,
}
