//! The versions of apps that a rollback must not take for ones that have run.
//!
//! A rollback runs no migration, and starts an earlier version without one. That is wrong for a version that was replaced before
//! its migration had succeeded, which [`AppRow::unmigrated_versions`] remembers.

use super::{AppRow, ClusterState};
use crate::domain::{AppId, SpecVersion};

impl ClusterState {
    /// The migrations that this version of an app has waited for, and that still have not succeeded. Each comes with its own
    /// version of that time. A later one does not count, since it may have dropped the work that failed.
    pub fn lacked_migrations<'a>(
        &'a self,
        app: &'a AppId,
        version: SpecVersion,
    ) -> impl Iterator<Item = (&'a AppId, SpecVersion)> {
        let waits = self.apps.get(app).and_then(|row| match row.version == version {
            true => Some(&row.awaited_migrations),
            false => row.unmigrated_versions.get(&version),
        });
        waits.into_iter().flatten().filter_map(|(migration, since)| {
            self.current(migration).filter(|current| current.is_migration())?;
            let stored = self.app_versions(migration).map(|(version, _)| version);
            let needed = stored.take_while(|version| version <= since).last();
            let has_succeeded = needed.is_some_and(|needed| !self.lacks_successful_run(migration, needed));
            (!has_succeeded).then_some((migration, needed.unwrap_or(*since)))
        })
    }

    /// Whether this version of an app is a migration that has not succeeded.
    pub fn lacks_successful_run(&self, app: &AppId, version: SpecVersion) -> bool {
        let is_migration = self.versions.get(&(app.clone(), version)).is_some_and(|it| it.is_migration());
        let lacks_run = |row: &AppRow| match row.version == version {
            true => !self.has_app_finished(app) && !self.is_last_good(app),
            false => row.unmigrated_versions.contains_key(&version),
        };
        is_migration && self.apps.get(app).is_some_and(|row| lacks_run(row))
    }
}
