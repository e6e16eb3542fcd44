//! What is known about runs of migrations and about data. `policy::gate` derives every wait from it.
//!
//! These facts outlive instances, deployments and deleted apps. They begin with [`Level::V0_5`](crate::domain::Level::V0_5).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Table;
use crate::domain::{AppId, InstanceId, SpecVersion};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderFacts {
    /// Has rows only for migrations, and for the versions that need one (`StartDeployment`).
    pub versions: Table<(AppId, SpecVersion), VersionOrder>,
    /// By migration, oldest first (`LaunchTasks`, `RecordStatuses`).
    pub runs: Table<AppId, Vec<MigrationRun>>,
    /// By service or project.
    pub data: Table<AppId, DataRow>,
    /// Index of the latest entry that may have closed the gate. A launch that was decided before it is refused.
    pub changed_at: u64,
}

/// A request to run a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The first version with this content.
    pub definition: SpecVersion,
    /// The version that has asked for the run.
    pub asked: SpecVersion,
}

/// Decided by the leader. Scaling and rollbacks copy it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionOrder {
    /// Set for a migration.
    pub ticket: Option<Ticket>,
    /// The migration was defined with 0 instances, so nothing waits for it.
    pub is_off: bool,
    /// Of all migrations that the version depends on, also through other apps.
    pub needs: BTreeMap<AppId, Ticket>,
}

/// The tasks that work on one ticket together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationRun {
    pub ticket: Ticket,
    /// Log indexes of its first launch and of the latest end of a task. They tell on which data it has worked.
    pub span: (u64, u64),
    /// Those whose task has not ended.
    pub members: BTreeSet<InstanceId>,
    /// How many instances have yet to finish.
    pub missing: u32,
    pub outcome: RunOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunOutcome {
    /// It is under way, or no task could start.
    Open,
    Succeeded,
    /// A task has failed or was stopped, and another attempt may follow.
    Aborted,
    /// Its attempts are used up.
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataRow {
    /// Index of the entry that has last given up or replaced its volume.
    pub generation: u64,
    /// Index of the entry in which a task of the service has last become ready.
    pub ready_at: u64,
    /// Those with which the service has started, each with the index of the first such start.
    pub directories: Vec<(u64, BTreeSet<String>)>,
    /// The latest version that has changed the data, or may have.
    pub opened: Option<SpecVersion>,
    /// The latest version with a [withdrawn](crate::domain::DataVerdict::Withdrawn) task.
    pub withdrawn: Option<SpecVersion>,
}

impl OrderFacts {
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    pub fn of_version(&self, app: &AppId, version: SpecVersion) -> Option<&VersionOrder> {
        self.versions.get(&(app.clone(), version)).map(|row| &**row)
    }

    pub fn runs_of(&self, migration: &AppId) -> &[MigrationRun] {
        self.runs.get(migration).map_or(&[], |runs| runs.as_slice())
    }
}

impl Ticket {
    /// Whether a successful run of this ticket does the work of `other`.
    pub fn covers(self, other: Self) -> bool {
        self.definition >= other.definition && self.asked >= other.asked
    }
}

impl VersionOrder {
    pub fn if_used(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

impl MigrationRun {
    pub fn has_failed(&self) -> bool {
        matches!(self.outcome, RunOutcome::Aborted | RunOutcome::Failed)
    }
}
