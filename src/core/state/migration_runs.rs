//! Whether the definition of a migration has succeeded.
//!
//! A deployment without instances succeeds without a run, and makes the definition the last good one, since it may be meant to
//! turn the migration off. So only the versions that had instances tell.

use super::{ClusterState, ReplacedVersion};
use crate::domain::{AppId, SpecChange, SpecVersion};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationResult {
    Succeeded,
    /// It has failed or was stopped, or its first run has yet to end.
    Unfinished,
    /// It has never had instances.
    TurnedOff,
}

impl ClusterState {
    /// `None` unless this version of the app is a migration.
    pub fn migration_result(&self, app: &AppId, version: SpecVersion) -> Option<MigrationResult> {
        let stored = self.versions.get(&(app.clone(), version)).filter(|it| it.is_migration())?;
        if self.is_known_as_unfinished(app, version) {
            return Some(MigrationResult::Unfinished);
        }
        if stored.spec.instances > 0 && self.has_succeeded_with_instances(app, version) {
            return Some(MigrationResult::Succeeded);
        }
        let mut started = self
            .app_versions(app)
            .filter(|(_, it)| it.spec.instances > 0 && stored.spec.diff(&it.spec) != SpecChange::Replace)
            .peekable();
        Some(if started.peek().is_none() {
            MigrationResult::TurnedOff
        } else if started.any(|(other, _)| self.has_succeeded_with_instances(app, other)) {
            MigrationResult::Succeeded
        } else {
            MigrationResult::Unfinished
        })
    }

    fn is_known_as_unfinished(&self, app: &AppId, version: SpecVersion) -> bool {
        if self.apps.get(app).is_some_and(|row| row.version == version) {
            return !self.has_app_finished(app) && !self.is_last_good(app);
        }
        matches!(self.replaced_version(app, version), Some(ReplacedVersion::Unmigrated(_)))
    }

    /// Versions that were replaced before level 7 have no record, and count as succeeded.
    fn has_succeeded_with_instances(&self, app: &AppId, version: SpecVersion) -> bool {
        match self.apps.get(app).filter(|row| row.version == version) {
            Some(row) => self.has_app_finished(app) || row.last_good == Some(version),
            None => !self.is_known_as_unfinished(app, version),
        }
    }

    /// Whether this version of an app is a migration that has not succeeded.
    pub fn lacks_successful_run(&self, app: &AppId, version: SpecVersion) -> bool {
        self.migration_result(app, version).is_some_and(|result| result != MigrationResult::Succeeded)
    }

    /// Whether the app is a migration whose current definition has not succeeded, and is not turned off.
    pub fn is_unfinished_migration(&self, app: &AppId) -> bool {
        let result = self.apps.get(app).and_then(|row| self.migration_result(app, row.version));
        result == Some(MigrationResult::Unfinished)
    }

    /// Whether this version is a migration that was deployed without instances, and has not succeeded since. A rollback may
    /// restore it, but only without instances.
    pub fn is_restorable_only_stopped(&self, app: &AppId, version: SpecVersion) -> bool {
        self.replaced_version(app, version) == Some(&ReplacedVersion::Worked)
            && self.lacks_successful_run(app, version)
    }
}
