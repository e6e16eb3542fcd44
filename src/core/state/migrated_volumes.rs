//! Which migrations must run again when an app or a project gets another volume, and whether they are about to.

use std::collections::BTreeSet;
use std::iter::successors;

use super::{AppChange, ClusterState};
use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, AppVersion};

impl AppVersion {
    /// The app or project whose volume the app needs.
    pub fn volume_owner(&self) -> Option<AppId> {
        if self.spec.needs_project_volume() {
            return self.app.project();
        }
        self.spec.is_resident().then(|| self.app.clone())
    }
}

impl ClusterState {
    /// Reads every app.
    pub(super) fn migrations(&self) -> impl Iterator<Item = &AppId> {
        let apps = self.apps.values().map(|row| &row.id);
        apps.filter(|app| self.current(app).is_some_and(AppVersion::is_migration))
    }

    /// Reads every app.
    pub(super) fn migrations_on_volume<'a>(&'a self, owner: &'a AppId) -> impl Iterator<Item = &'a AppId> {
        self.migrations().filter(|migration| self.is_migration_on_volume(migration, owner))
    }

    /// Whether a migration has to run again on another volume of `owner`, which is an app or a project.
    ///
    /// One of another group must name a service with the volume, or its group. If it only needs such a service through
    /// other apps, it is probably about a database of its own.
    pub(super) fn is_migration_on_volume(&self, migration: &AppId, owner: &AppId) -> bool {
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

    /// Each migration whose volume is gone, with the owner of that volume, if one of the changes lets a service need it again.
    pub fn migrations_on_new_volumes(&self, changes: &[AppChange]) -> Vec<(&AppId, &AppId)> {
        let services = changes.iter().filter_map(|it| it.content.as_deref()).filter(|it| !it.is_migration());
        let owners: BTreeSet<AppId> = services.filter_map(AppVersion::volume_owner).collect();
        // Most deployments end here, without a scan of all apps.
        if owners.is_empty() {
            return Vec::new();
        }
        let rows = self.apps.values();
        let emptied = rows.flat_map(|row| row.moves.emptied.iter().map(|owner| (&row.id, owner)));
        emptied.filter(|(_, owner)| owners.contains(*owner)).collect()
    }

    /// Whether the app is a migration that waits to run on another volume. Its instance may still be the finished one.
    pub fn is_held_migration(&self, app: &AppId) -> bool {
        self.recoveries.held_apps.contains(app) && self.current(app).is_some_and(AppVersion::is_migration)
    }

    /// Whether such a one is started, and waits for a service that is stopped.
    pub fn awaits_start_of_database(&self, app: &AppId) -> bool {
        let is_started = |app: &AppId| self.current(app).is_some_and(|it| it.spec.instances > 0);
        self.is_held_migration(app) && is_started(app) && !self.chain_of_waits(app).all(is_started)
    }

    /// Whether a held migration still has a run from before. That must end first, since its success would count otherwise.
    pub fn runs_on_replaced_data(&self, app: &AppId) -> bool {
        let mut tasks =
            self.app_instances(app).filter(|row| row.is_live()).filter_map(|row| row.task.as_ref());
        self.is_held_migration(app) && tasks.any(|task| task.unreachable_since.is_none())
    }

    /// The failed migration for which a held one waits.
    pub fn blocking_migration<'a>(&'a self, app: &'a AppId) -> Option<&'a AppId> {
        let has_failed = |other: &&AppId| {
            !self.recoveries.held_apps.contains(*other)
                && self.has_failed_last_run(other)
                && self.app_deployments(other).next().is_none()
        };
        let is_due = self.is_held_migration(app) && self.current(app).is_some_and(|it| it.spec.instances > 0);
        self.chain_of_waits(app).take_while(|_| is_due).find(has_failed)
    }

    /// The app, the one for which it is held, the one for which that is held, and so on.
    fn chain_of_waits<'a>(&'a self, app: &'a AppId) -> impl Iterator<Item = &'a AppId> {
        successors(Some(app), |app| self.awaited_app(app)).take(self.recoveries.held_apps.len() + 1)
    }
}
