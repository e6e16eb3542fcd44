//! What is known about a version of an app when another one takes its place. This decides whether a rollback may restore it.
//!
//! The outcome of its deployment does not tell: a database keeps its new version in a failed release, and stopping a service
//! succeeds although its migration has not.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::{AppId, SpecVersion};
use crate::state::ClusterState;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacedVersion {
    /// It was the last good one.
    Worked,
    /// It waited for these migrations, or was itself one that had not succeeded. Each has the version that it had when the wait began.
    Unmigrated(BTreeMap<AppId, SpecVersion>),
}

impl ClusterState {
    pub(crate) fn replaced_version(&self, app: &AppId, version: SpecVersion) -> Option<&ReplacedVersion> {
        self.replaced_versions.get(&(app.clone(), version)).map(|row| &**row)
    }

    /// The migrations that this version of an app has waited for, and whose version of that time has still not succeeded. A later
    /// one does not count, since it may have dropped the work that failed.
    pub(in crate::state) fn lacked_migrations(
        &self,
        app: &AppId,
        version: SpecVersion,
    ) -> BTreeMap<AppId, SpecVersion> {
        if let Some(row) = self.apps.get(app).filter(|row| row.version == version) {
            let needed = |(migration, since): (&AppId, &SpecVersion)| {
                let stored = self.app_versions(migration).map(|(version, _)| version);
                (migration.clone(), stored.take_while(|version| version <= since).last().unwrap_or(*since))
            };
            return row.awaited_migrations.iter().map(needed).collect();
        }
        let Some(ReplacedVersion::Unmigrated(waits)) = self.replaced_version(app, version) else {
            return BTreeMap::new();
        };
        let mut lacked = waits.clone();
        lacked.retain(|migration, needed| {
            !self.versions.contains(&(migration.clone(), *needed))
                || self.lacks_successful_run(migration, *needed)
        });
        lacked
    }
}
