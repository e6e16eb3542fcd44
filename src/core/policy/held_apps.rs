//! What an app waits for while it is held after a change of its volume.

use std::collections::BTreeSet;
use std::iter::successors;

use crate::domain::{AppId, AppVersion};
use crate::state::{ClusterState, InstanceRow};

impl ClusterState {
    /// The app that must serve or finish before a held one starts.
    pub fn awaited_app(&self, app: &AppId) -> Option<&AppId> {
        let (owner, held) = self.recoveries.held_apps.get(app).zip(self.current(app))?;
        let is_stopped = |it: &AppVersion| it.spec.instances == 0;
        if held.is_migration() {
            // It may need the database without naming it, so it waits while the whole project is stopped.
            let mut servers = [self.apps_of_volume(owner), self.apps_to_restart(owner)].concat();
            servers.retain(|it| !it.is_migration());
            if let Some(first) = servers.first().filter(|_| servers.iter().all(|it| is_stopped(it))) {
                return Some(&first.app);
            }
        }
        // After a cancelled release, nothing starts such a service before the next deployment.
        let is_left_down = |it: &AppVersion| {
            !it.is_migration()
                && self.startable_version(&it.app).is_none()
                && !self.recoveries.held_apps.contains(&it.app)
                && self.app_deployments(&it.app).next().is_none()
                && !self.app_instances(&it.app).any(InstanceRow::is_counted)
        };
        let is_awaited = |it: &&AppVersion| {
            if is_stopped(it) || is_left_down(it) {
                return held.is_migration() && !it.is_migration() && it.spec.stays_with_data();
            }
            let counted = || self.app_instances(&it.app).filter(|row| row.is_counted());
            // An upgrade would take the database from the migration.
            let must_be_current = it.is_migration() || held.is_migration() && it.is_service_with_data();
            let serves = |row| {
                self.has_tolerated_failure(row)
                    || self.serves(row) && !(must_be_current && self.awaits_upgrade(row))
            };
            let needs_all = it.is_migration() || it.app == **owner;
            self.recoveries.held_apps.contains(&it.app)
                || !counted().any(serves)
                || (needs_all && !counted().all(serves))
        };
        let dependencies =
            held.spec.dependencies.iter().filter_map(|id| self.current(self.apps.key(id.as_str())?));
        let in_group = dependencies.filter(|it| it.app.parent() == app.parent());
        // An app between a migration and its database, such as a pool, serves all the time.
        let all = if held.is_migration() { self.all_dependencies(&held.app) } else { BTreeSet::new() };
        let on_new_data = all.into_iter().filter_map(|other| self.current(other)).filter(|it| {
            let has_volume = it.volume_owner().as_ref() == Some(&**owner);
            it.app != *app && (has_volume || self.recoveries.held_apps.contains(&it.app))
        });
        in_group.chain(on_new_data).find(is_awaited).map(|it| &it.app)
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
