//! The brake: while it is on, the leader does not act on a state that may be wrong.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::domain::{AgentId, JobId, Level, Timestamp};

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

impl ClusterState {
    pub fn brake(&self) -> Option<&Brake> {
        self.brake.as_deref()
    }

    /// Whether the brake is on because the state was restored. Nothing may be started, stopped or deleted then.
    pub fn is_braked_after_restore(&self) -> bool {
        self.brake().is_some_and(|brake| matches!(brake.cause, BrakeCause::Restored { .. }))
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
        let jobs: Vec<JobId> = self.jobs.values().map(|row| row.id.clone()).collect();
        for job in &jobs {
            let Some(row) = self.jobs.get_mut(job) else { continue };
            for schedule in &mut row.schedules {
                schedule.settled_until = schedule.settled_until.max(now);
            }
        }
    }
}
