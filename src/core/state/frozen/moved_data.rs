//! On which directories of its services a migration has run.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::domain::{AppId, AppVersion, SpecVersion};
use crate::state::ClusterState;

/// What a migration knows about the services that it needs, since they have started in other directories or lost their volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataMoves {
    /// The directories in use on which it has yet to succeed, each with its service.
    pub unmigrated: BTreeMap<String, AppId>,
    /// The directories that a service has left after a successful run, each with the version of that run.
    pub left: BTreeMap<String, SpecVersion>,
    /// The apps and projects whose volume is gone, while no service needs a new one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub emptied: BTreeSet<AppId>,
    /// The app or project on whose new volume it has yet to succeed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_volume: Option<AppId>,
}

impl DataMoves {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The directories that take the place of `old` ones, or are the first. One that is merely added, as for dumps, leaves the data
/// where it is.
pub fn replacing_directories<'a>(old: &BTreeSet<&str>, new: &BTreeSet<&'a str>) -> Vec<&'a str> {
    let is_moved = old.is_empty() || old.iter().any(|directory| !new.contains(directory));
    new.iter().copied().filter(|directory| is_moved && !old.contains(directory)).collect()
}

impl ClusterState {
    /// The directories with which a service has last started, or else those of a deleted one with its id.
    pub(in crate::state) fn started_directories(&self, app: &AppId) -> Option<BTreeSet<&str>> {
        let row = self.apps.get(app);
        if let Some(row) = row.filter(|row| !row.directories.is_empty()) {
            return Some(row.directories.iter().map(String::as_str).collect());
        }
        let is_deleted = |version: SpecVersion| row.is_none_or(|row| Some(version) < row.created);
        let stored = self.versions.range_from(&(app.clone(), SpecVersion::default()));
        let deleted = stored.take_while(|((id, version), _)| id == app && is_deleted(*version));
        // Starts without data, and those before level 7, are not recorded.
        let good = row.and_then(|row| self.versions.get(&(app.clone(), row.last_good?)));
        Some(good.or_else(|| deleted.last().map(|(_, it)| it))?.spec.data_directories())
    }

    /// Whether the app is a migration that needs `service`, also through other apps. That need not exist yet.
    pub(in crate::state) fn is_migration_of(&self, app: &AppId, service: &AppId) -> bool {
        let names_service =
            |it: &AppId| self.current(it).is_some_and(|it| it.spec.dependencies.contains(service.as_str()));
        self.current(app).is_some_and(AppVersion::is_migration)
            && (names_service(app)
                || self.all_dependencies(app).into_iter().any(|it| it == service || names_service(it)))
    }

    /// Whether a directory that a service has left has had the migration's current definition, or a later one.
    pub(in crate::state) fn was_left_migrated(&self, migration: &AppId, directory: &str) -> bool {
        let version = self.apps.get(migration).and_then(|row| row.moves.left.get(directory));
        let run = version.and_then(|version| self.versions.get(&(migration.clone(), *version)));
        run.zip(self.current(migration))
            .is_some_and(|(run, current)| !self.is_older_definition(migration, &run.spec, &current.spec))
    }

    /// Whether a migration has yet to run on a new directory of a service, and no deployment is about to run it.
    pub(in crate::state) fn has_unmigrated_directory(&self, migration: &AppId) -> bool {
        self.apps.get(migration).is_some_and(|row| !row.moves.unmigrated.is_empty())
            && self.current(migration).is_some_and(|it| it.is_migration() && it.spec.instances > 0)
            && self.app_deployments(migration).all(|deployment| deployment.is_rollback)
    }
}
