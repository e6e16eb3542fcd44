//! Which migrations must run again when an app or a project gets another volume.

use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, AppVersion};
use crate::state::ClusterState;

impl ClusterState {
    /// Reads every app.
    pub(in crate::state::apply) fn migrations(&self) -> impl Iterator<Item = &AppId> {
        let apps = self.apps.values().map(|row| &row.id);
        apps.filter(|app| self.current(app).is_some_and(AppVersion::is_migration))
    }

    /// Reads every app.
    pub(in crate::state::apply) fn migrations_on_volume<'a>(
        &'a self,
        owner: &'a AppId,
    ) -> impl Iterator<Item = &'a AppId> {
        self.migrations().filter(|migration| self.is_migration_on_volume(migration, owner))
    }

    /// Whether a migration has to run again on another volume of `owner`, which is an app or a project.
    ///
    /// One of another group must name a service with the volume, or its group. If it only needs such a service through
    /// other apps, it is probably about a database of its own.
    pub(in crate::state::apply) fn is_migration_on_volume(&self, migration: &AppId, owner: &AppId) -> bool {
        let Some(current) = self.current(migration) else { return false };
        let is_app = self.apps.contains(owner);
        if is_app && migration.parent() == owner.parent() {
            return self.is_migration_of(migration, owner);
        }
        // A deleted service of the project may have had the volume.
        let is_user = |app: AppId| {
            app.parent() == owner.as_str()
                && self.current(&app).is_none_or(|it| it.spec.needs_project_volume() && !it.is_migration())
        };
        let names_volume = |id: &String| {
            id == owner.as_str()
                || enclosing_groups(owner.as_str()).any(|group| group == id)
                || AppId::parse(id).is_ok_and(is_user)
        };
        migration.parent() == owner.as_str()
            || self.dependency_ids(migration, &current.spec).any(names_volume)
    }
}
