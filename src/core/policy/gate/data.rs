//! Which data a migration has, and whether a run has worked on that.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use super::{Gate, Rule, Verdict, Wait};
use crate::domain::{AppId, AppVersion, RunSpec};
use crate::state::{ClusterState, DataRow, MigrationRun, replacing_directories};

/// The apps that one depends on, also through others.
#[derive(Default)]
pub(in crate::policy) struct Dependencies<'a> {
    /// Each with the time after which it need not be ready. The shortest in a chain counts, and of several chains the longest.
    pub(in crate::policy) apps: BTreeMap<&'a AppId, Duration>,
    /// Services that have had data, and are still named after their deletion.
    pub(super) deleted: BTreeSet<&'a AppId>,
}

impl<'a> Dependencies<'a> {
    pub(in crate::policy) fn of(state: &'a ClusterState, app: &'a AppId, spec: &'a RunSpec) -> Self {
        let mut found = Self::default();
        let mut visited: BTreeMap<&str, Duration> = BTreeMap::new();
        let mut next = vec![(app, spec, Duration::MAX)];
        while let Some((dependent, spec, so_far)) = next.pop() {
            for id in state.dependency_ids(dependent, spec) {
                let limit = spec.lifecycle.dependency_timeouts.get(id).map_or(so_far, |it| so_far.min(*it));
                if visited.get(id.as_str()).is_some_and(|known| *known >= limit) {
                    continue;
                }
                visited.insert(id, limit);
                let deleted = state.order.data.key(id.as_str());
                found.deleted.extend(deleted.filter(|_| state.apps_named_by(id).next().is_none()));
                for other in state.apps_named_by(id).filter(|other| *other != app) {
                    if found.apps.get(other).is_none_or(|known| *known < limit) {
                        found.apps.insert(other, limit);
                        next.extend(state.current(other).map(|it| (other, &it.spec, limit)));
                    }
                }
            }
        }
        found
    }
}

impl<'a> Gate<'a> {
    pub(super) fn dependencies_of(&self, migration: &AppId) -> Rc<Dependencies<'a>> {
        let Some(AppVersion { app, spec, .. }) = self.state.current(migration) else { return Rc::default() };
        let mut known = self.dependencies.borrow_mut();
        Rc::clone(known.entry(app).or_insert_with(|| Rc::new(Dependencies::of(self.state, app, spec))))
    }

    /// Whether the migration depends on the service, or is in the project whose volume that has.
    pub fn is_database_of(&self, service: &AppVersion, migration: &AppId) -> bool {
        (service.spec.needs_project_volume() && service.app.parent() == migration.parent())
            || self.dependencies_of(migration).apps.contains_key(&service.app)
    }

    /// Whether neither a volume nor a directory of the migration's databases is another one than during this run.
    pub(super) fn is_on_present_data(&self, migration: &AppId, run: &MigrationRun) -> bool {
        let (launched, ended) = run.span;
        let is_same = |service: &&AppId| {
            let Some(row) = self.state.order.data.get(*service) else { return true };
            let present = directories_at(row, u64::MAX);
            let has_kept = |index| replacing_directories(&directories_at(row, index), &present).is_empty();
            self.generation(service) < launched && has_kept(launched) && has_kept(ended)
        };
        let dependencies = self.dependencies_of(migration);
        let mut services = dependencies.apps.keys().chain(&dependencies.deleted);
        !Rule::DataIdentity.holds() || (self.generation(migration) < launched && services.all(is_same))
    }

    /// Of the volume of an app or of its project, whichever has changed last.
    fn generation(&self, app: &AppId) -> u64 {
        let of = |owner: &str| self.state.order.data.get(owner).map_or(0, |row| row.generation);
        of(app.as_str()).max(of(app.parent()))
    }

    /// Whether a running service has yet to be ready on the volume that has replaced its earlier one.
    pub(super) fn starts_on_new_volume(&self, app: &AppId) -> bool {
        let state = self.state;
        state.order.data.get(app).is_some_and(|row| row.ready_at < self.generation(app))
            && state.current(app).is_some_and(|it| it.is_service_with_data() && it.spec.instances > 0)
            && !state.app_instances(app).any(|row| state.serves(row) || state.has_tolerated_failure(row))
    }

    pub(super) fn new_database_of(&self, dependent: &'a AppVersion) -> Verdict {
        let state = self.state;
        let mut known = self.new_databases.borrow_mut();
        let mut found = state.dependency_ids(&dependent.app, &dependent.spec).filter_map(|id| {
            *known
                .entry(id)
                .or_insert_with(|| state.apps_named_by(id).find(|it| self.starts_on_new_volume(it)))
        });
        found.find(|it| **it != dependent.app).map_or(Verdict::Open, |it| Wait::Dependency(it.clone()).into())
    }
}

/// Those with which a service had last started before the entry `index`.
fn directories_at(row: &DataRow, index: u64) -> BTreeSet<&str> {
    let started = row.directories.iter().rfind(|(at, _)| *at < index);
    started.into_iter().flat_map(|(_, directories)| directories).map(String::as_str).collect()
}
