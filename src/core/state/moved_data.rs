//! On which directories of its services a migration has run. A version is also a time, so the histories of both tell.

use super::{ClusterState, ReplacedVersion};
use crate::domain::{AppId, AppVersion, SpecVersion};

impl ClusterState {
    /// A service that a migration needs, and that has got other directories since the migration last ran.
    pub fn service_moved_since_last_run(&self, migration: &AppId) -> Option<&AppVersion> {
        let current = self.current(migration).filter(|it| it.is_migration())?;
        let last_run = self.last_run(migration)?;
        let needed = self.all_dependencies(&current.app).into_iter().filter_map(|app| self.current(app));
        needed.filter(|it| it.is_service_with_data()).find(|service| self.has_moved_since(service, last_run))
    }

    /// Whether this version of a service has the directories that it had at some run of the migration.
    pub fn has_run_with(&self, migration: &AppId, service: &AppVersion) -> bool {
        let worked = self.app_versions(migration).filter(|(version, _)| {
            self.replaced_version(migration, *version) == Some(&ReplacedVersion::Worked)
        });
        let mut runs = worked.map(|(_, it)| it.last_config_change).chain(self.last_run(migration));
        runs.any(|time| !self.has_moved_since(service, time))
    }

    /// Runs before level 7 were not recorded.
    fn last_run(&self, migration: &AppId) -> Option<SpecVersion> {
        self.apps.get(migration).and_then(|row| row.last_run.or(row.last_good))
    }

    /// False if the version that the service had at that time is not stored any more.
    fn has_moved_since(&self, service: &AppVersion, time: SpecVersion) -> bool {
        let then = self.app_versions(&service.app).take_while(|(version, _)| *version <= time).last();
        then.is_some_and(|(_, then)| service.spec.moves_data_of(&then.spec))
    }
}
