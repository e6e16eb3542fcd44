//! The brake: while it is on, the leader does not act on a state that may be wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow, Table, TaskRow};
use crate::domain::{AgentId, AppId, Goal, InstanceId, JobId, Level, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brake {
    pub since: Timestamp,
    pub cause: BrakeCause,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BrakeCause {
    /// Many agents were lost at once, so the fault may be the network. Their instances are not replaced.
    LostAgents {
        /// Includes those that have returned since.
        agents: BTreeSet<AgentId>,
        /// When the brake is released at the latest.
        until: Timestamp,
    },
    /// The state was restored from a backup, or recovered from one master, so it may be older than what runs. No task
    /// starts or stops, and agents keep their routes, until a user releases the brake.
    Restored {
        /// Time of the latest entry that the restored state contains.
        state_at: Timestamp,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseReason {
    User,
    /// All lost agents have returned, or so many others that it was no large failure.
    AgentsReturned,
    TimePassed,
}

/// Numbers of tasks of one app.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskChanges {
    pub stops: usize,
    pub starts: usize,
    /// Those of `stops` that the state does not know.
    pub unknown: usize,
}

impl ClusterState {
    pub fn brake(&self) -> Option<&Brake> {
        self.brake.as_deref()
    }

    /// Whether the brake is on because the state was restored. Nothing may be started, stopped or deleted then.
    pub fn is_braked_after_restore(&self) -> bool {
        self.brake().is_some_and(|brake| matches!(brake.cause, BrakeCause::Restored { .. }))
    }

    /// Whether the brake keeps instances of this app on lost agents. The app is then neither upgraded nor balanced.
    pub fn brake_holds(&self, app: &AppId) -> bool {
        let is_lost = |row: &InstanceRow| {
            let task = row.task.as_ref().filter(|task| task.is_live());
            row.goal == Goal::Running
                && !row.expunged
                && task.is_some_and(|it| it.unreachable_since.is_some())
        };
        self.brake.is_some() && self.app_instances(app).any(is_lost)
    }

    /// A copy for predictions of what happens after the release.
    #[must_use]
    pub fn without_brake(&self) -> Self {
        Self { brake: None, unknown_tasks: Table::default(), ..self.clone() }
    }

    /// Whether the agent has listed its tasks since the restore.
    pub fn has_reported(&self, agent: &AgentId) -> bool {
        self.unknown_tasks.contains(agent)
    }

    /// Number of agents that have not listed their tasks since the restore. Omits drained ones.
    pub fn agents_not_reported(&self) -> usize {
        self.agents.iter().filter(|(id, _)| !self.unknown_tasks.contains(*id) && !self.is_drained(id)).count()
    }

    /// Whether only a restored state says that the task of this instance runs, since its agent has not listed its tasks.
    pub fn is_unconfirmed(&self, row: &InstanceRow) -> bool {
        let is_unlisted = |task: &TaskRow| task.is_live() && !self.unknown_tasks.contains(&task.agent);
        self.is_braked_after_restore() && row.task.as_ref().is_some_and(is_unlisted)
    }

    /// The instance of each task that runs although the restored state does not know it. Empty after the release.
    pub fn instances_of_unknown_tasks(&self) -> impl Iterator<Item = InstanceId> {
        self.unknown_tasks.values().flat_map(|tasks| tasks.iter()).filter_map(|task| Some(task.parts()?.0))
    }

    pub fn apps_of_unknown_tasks(&self) -> impl Iterator<Item = AppId> {
        self.instances_of_unknown_tasks().filter_map(|id| id.app())
    }

    /// The apps and runs of a restored state whose tasks differ from those that the agents have listed. Reads all instances.
    pub fn changes_after_release(&self) -> BTreeMap<AppId, TaskChanges> {
        let mut changes: BTreeMap<AppId, TaskChanges> = BTreeMap::new();
        for app in self.apps_of_unknown_tasks() {
            let changes = changes.entry(app).or_default();
            changes.stops += 1;
            changes.unknown += 1;
        }
        let mut kept: BTreeMap<&AppId, usize> = BTreeMap::new();
        for row in self.instances.values() {
            match row.task.as_ref().filter(|task| task.is_live()) {
                Some(task) if task.is_stopping() => changes.entry(row.app.clone()).or_default().stops += 1,
                Some(_) if row.is_counted() => *kept.entry(&row.app).or_default() += 1,
                None if row.is_pending() && self.target_count(&row.app).is_none() => {
                    changes.entry(row.app.clone()).or_default().starts += 1;
                }
                Some(_) | None => {}
            }
        }
        for (app, _) in self.apps.iter() {
            let desired = usize::try_from(self.target_count(app).unwrap_or_default()).unwrap_or(usize::MAX);
            let missing = desired.saturating_sub(kept.get(app).copied().unwrap_or_default());
            if missing > 0 {
                changes.entry(app.clone()).or_default().starts = missing;
            }
        }
        changes
    }

    /// Turns the brake on in a state from which a new cluster of one master starts. Call it before changing
    /// [`ClusterState::now`].
    ///
    /// Scheduled times up to `now` start no run, because the lost cluster may have started them.
    pub fn engage_brake_after_restore(&mut self, now: Timestamp) {
        let state_at = match self.brake().map(|brake| &brake.cause) {
            Some(BrakeCause::Restored { state_at }) => *state_at,
            Some(BrakeCause::LostAgents { .. }) | None => self.now,
        };
        self.brake = Some(Arc::new(Brake { since: now, cause: BrakeCause::Restored { state_at } }));
        self.level = self.level.max(Level::RECOVERY);
        self.unknown_tasks = Table::default();
        let jobs: Vec<JobId> = self.jobs.values().map(|row| row.id.clone()).collect();
        for job in &jobs {
            let Some(row) = self.jobs.get_mut(job) else { continue };
            for schedule in &mut row.schedules {
                schedule.settled_until = schedule.settled_until.max(now);
            }
        }
    }
}
