//! Whether the definition of a migration has succeeded.
//!
//! A deployment without instances succeeds without a run, and makes the definition the last good one, since it may be meant to
//! turn the migration off. So only the versions that had instances tell.

use crate::domain::{AppId, AppVersion, SpecChange, SpecVersion};
use crate::state::{ClusterState, ReplacedVersion};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum MigrationResult {
    Succeeded,
    /// It has failed or was stopped, or its first run has yet to end.
    Unfinished,
    /// It was deployed without instances, and has had none since.
    TurnedOff,
}

impl ClusterState {
    /// `None` unless this version of the app is a migration.
    pub(in crate::state) fn migration_result(
        &self,
        app: &AppId,
        version: SpecVersion,
    ) -> Option<MigrationResult> {
        let stored = self.versions.get(&(app.clone(), version)).filter(|it| it.is_migration())?;
        if self.is_known_as_unfinished(app, version) {
            return Some(MigrationResult::Unfinished);
        }
        if stored.spec.instances > 0 && self.has_succeeded_with_instances(app, version) {
            return Some(MigrationResult::Succeeded);
        }
        let mut result = MigrationResult::TurnedOff;
        for (other, it) in self.versions_beside(app, version).filter(|(_, it)| it.spec.instances > 0) {
            if stored.spec.diff(&it.spec) != SpecChange::Replace
                && self.has_succeeded_with_instances(app, other)
            {
                return Some(MigrationResult::Succeeded);
            }
            // Failures before its rollback do not count, since a user may deploy it again to do without it.
            if it.last_config_change == stored.last_config_change {
                result = MigrationResult::Unfinished;
            }
        }
        Some(result)
    }

    /// The versions of the existing app if `version` is one of them, and otherwise those of deleted apps with its id.
    fn versions_beside<'a>(
        &'a self,
        app: &'a AppId,
        version: SpecVersion,
    ) -> impl Iterator<Item = (SpecVersion, &'a AppVersion)> {
        let created = self.apps.get(app).and_then(|row| row.created).unwrap_or_default();
        let rows = self.versions.range_from(&(app.clone(), SpecVersion::default()));
        rows.take_while(move |((owner, _), _)| owner == app)
            .map(|((_, other), stored)| (*other, &**stored))
            .filter(move |(other, _)| (*other < created) == (version < created))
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
    pub(in crate::state) fn lacks_successful_run(&self, app: &AppId, version: SpecVersion) -> bool {
        self.migration_result(app, version).is_some_and(|result| result != MigrationResult::Succeeded)
    }

    /// Whether the app is a migration whose current definition has not succeeded, and is not turned off.
    pub(in crate::state) fn is_unfinished_migration(&self, app: &AppId) -> bool {
        let result = self.apps.get(app).and_then(|row| self.migration_result(app, row.version));
        result == Some(MigrationResult::Unfinished)
    }
}
