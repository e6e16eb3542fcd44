//! The migrations without which the definition of an app must not start.
//!
//! The steps of a deployment order only its own work, and end with it. [`AppRow::awaited_migrations`] also covers instances
//! that restart or are replaced, and outlives a deployment that fails or is cancelled.

use std::collections::BTreeSet;

use crate::domain::{AppId, AppVersion, Goal, RunSpec, SpecChange, SpecVersion};
use crate::state::{AppRow, ClusterState};

impl ClusterState {
    pub(in crate::state) fn awaited_migrations(&self, app: &AppId) -> impl Iterator<Item = &AppId> {
        self.apps.get(app).into_iter().flat_map(|row| row.awaited_migrations.keys())
    }

    pub(in crate::state) fn awaits_migration(&self, app: &AppId) -> bool {
        self.awaited_migrations(app).next().is_some()
    }

    /// Whether the app's deployment has ended while it waited for a migration.
    pub(in crate::state) fn waits_without_deployment(&self, app: &AppId) -> bool {
        self.awaits_migration(app) && self.app_deployments(app).next().is_none()
    }

    /// Whether it does, and should have instances.
    pub(in crate::state) fn is_held_by_migration(&self, app: &AppId) -> bool {
        self.waits_without_deployment(app)
            && self.current(app).is_some_and(|current| current.spec.instances > 0)
    }

    /// Whether a deployment has work left to give the app's instances its current definition.
    pub(in crate::state) fn has_unfinished_upgrade(&self, app: &AppId) -> bool {
        self.has_outdated_instances(app) || self.is_held_by_migration(app)
    }

    /// The version that an instance gets if it starts outside of a deployment. While the app waits for a migration, that is the
    /// one that it runs or ran. `None` then if it was new or stopped, and for an app that ends, which would repeat its work.
    pub(in crate::state) fn startable_version(&self, app: &AppId) -> Option<SpecVersion> {
        let row = self.apps.get(app)?;
        if row.awaited_migrations.is_empty() {
            return Some(row.version);
        }
        let old = self.app_instances(app).filter(|row| row.goal == Goal::Running && self.is_outdated(row));
        let version = old.map(|row| row.version).max().or(row.last_good)?;
        let spec = &self.versions.get(&(app.clone(), version))?.spec;
        (spec.instances > 0 && spec.completion.is_none()).then_some(version)
    }

    /// The migrations that `spec` needs, also through other apps. None if it has worked before.
    pub(in crate::state) fn needed_migrations(&self, app: &AppId, spec: &RunSpec) -> Vec<&AppVersion> {
        if self.apps.get(app).is_some_and(|row| self.has_worked(row, spec)) {
            return Vec::new();
        }
        self.migrations_before(app, spec)
    }

    /// The migrations that `spec` depends on, also through other apps.
    pub(in crate::state) fn migrations_before(&self, app: &AppId, spec: &RunSpec) -> Vec<&AppVersion> {
        let (mut needed, mut visited): (BTreeSet<&AppId>, BTreeSet<(&String, bool)>) = Default::default();
        let mut next = vec![(app, spec)];
        while let Some((dependent, spec)) = next.pop() {
            for id in self.dependency_ids(dependent, spec) {
                // A dependency with a timeout only has to start, for which it needs its own migrations.
                let must_succeed = !spec.lifecycle.dependency_timeouts.contains_key(id);
                if !visited.insert((id, must_succeed)) {
                    continue;
                }
                needed.extend(self.apps_named_by(id).filter(|_| must_succeed));
                next.extend(
                    self.apps_named_by(id).filter_map(|other| Some((other, &self.current(other)?.spec))),
                );
            }
        }
        needed.into_iter().filter_map(|app| self.current(app)).filter(|it| it.is_migration()).collect()
    }

    /// Those of [`Self::needed_migrations`] that have not succeeded.
    pub(in crate::state) fn missing_migrations(&self, app: &AppId, spec: &RunSpec) -> Vec<&AppVersion> {
        let is_missing = |it: &&AppVersion| {
            // Stopping a migration does not do its work.
            let is_awaited = self.awaited_migrations(app).any(|awaited| *awaited == it.app);
            let is_unfinished = it.spec.instances > 0 && !self.has_app_finished(&it.app);
            is_awaited
                || is_unfinished
                || self.has_failed_last_run(&it.app)
                || self.is_migration_behind(&it.app, app)
        };
        self.needed_migrations(app, spec).into_iter().filter(is_missing).collect()
    }

    /// Whether it is the app's last good definition, as after a cancelled restart, or its instances were ready with it.
    fn has_worked(&self, app: &AppRow, spec: &RunSpec) -> bool {
        let is_same = |other: &AppVersion| spec.diff(&other.spec) != SpecChange::Replace;
        let good = app.last_good.and_then(|good| self.versions.get(&(app.id.clone(), good)));
        good.is_some_and(|good| is_same(good))
            || (self.current(&app.id).is_some_and(is_same) && self.was_new_instance_ready(&app.id))
    }

    /// Whether a migration has gone back since `app` got its definition. Its run then says nothing about that definition.
    pub(in crate::state) fn is_migration_behind(&self, migration: &AppId, app: &AppId) -> bool {
        let Some((current, dependent)) = self.current(migration).zip(self.current(app)) else { return false };
        // An update of a stopped app does not change what it waits for.
        let awaited = self.apps.get(app).and_then(|row| row.awaited_migrations.get(migration).copied());
        let since = awaited.unwrap_or(dependent.last_config_change);
        let earlier = self.app_versions(migration).take_while(|(version, _)| *version <= since);
        let is_same: Vec<bool> =
            earlier.map(|(_, it)| current.spec.diff(&it.spec) != SpecChange::Replace).collect();
        is_same.last() == Some(&false) && is_same.contains(&true)
    }
}
