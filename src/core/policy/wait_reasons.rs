//! Says why an app does not start. The scheduler quotes these sentences, so they cannot stand in `responses`.

use crate::domain::{AppId, SERVICE_LABEL, Timestamp};
use crate::state::ClusterState;

impl ClusterState {
    /// Why an app without a deployment does not start its definition, and what follows.
    pub fn describe_awaited_migration(&self, app: &AppId) -> Option<String> {
        let migration = self.name_awaited_migration(app).filter(|_| self.waits_without_deployment(app))?;
        let next = if self.awaited_migrations(app).all(|it| self.is_migration_under_way(it)) {
            "that is under way"
        } else {
            self.advice_for_migration(self.known_awaited_migration(app))
        };
        Some(format!("its current definition does not start while {migration} has not succeeded; {next}"))
    }

    /// Such as `its migration /shop/migrate`. `None` if the app waits for none.
    pub fn name_awaited_migration(&self, app: &AppId) -> Option<String> {
        let known = self.known_awaited_migration(app).map(|it| format!("its migration {it}"));
        known.or_else(|| self.awaits_migration(app).then(|| "a migration that it needs".to_owned()))
    }

    /// One that a reader of the app may know of. A chain may lead out of the reader's scope.
    fn known_awaited_migration(&self, app: &AppId) -> Option<&AppId> {
        let spec = &self.current(app)?.spec;
        self.awaited_migrations(app).find(|it| {
            spec.dependencies.contains(it.as_str())
                || (spec.name_in_project(app).is_some() && it.parent() == app.parent())
        })
    }

    /// How to run a migration that an app lacks. A JSON file without `instances` leaves a stopped one as it is.
    pub fn advice_for_migration(&self, migration: Option<&AppId>) -> &'static str {
        let spec = migration.and_then(|it| self.current(it)).map(|it| &it.spec);
        if spec.is_some_and(|spec| spec.instances == 0 && !spec.labels.contains_key(SERVICE_LABEL)) {
            r#"deploy both again (in JSON with "instances": 1, since the migration is stopped)"#
        } else {
            "deploy both again"
        }
    }

    /// A sentence without its subject.
    pub fn describe_awaited_dependency(&self, app: &AppId, now: Timestamp) -> Option<String> {
        let current = self.current(app)?;
        let (dependency, until) =
            self.app_deployments(app).find_map(|row| self.awaited_dependency(row, current, now))?;
        // A chain may lead out of the reader's scope.
        let is_known = current.spec.dependencies.contains(dependency.as_str())
            || (current.spec.name_in_project(app).is_some() && dependency.parent() == app.parent());
        let name = if is_known { dependency.as_str() } else { "an indirect dependency" };
        Some(format!(
            "waits for {name}, which is not healthy yet, for at most {} s more",
            until.since(now).as_secs()
        ))
    }
}
