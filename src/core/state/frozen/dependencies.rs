//! Which apps an app depends on.

use std::collections::BTreeSet;

use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, ROOT_GROUP, RunSpec};
use crate::state::ClusterState;

impl ClusterState {
    /// The apps that `spec` or the groups of `app` depend on, each after the id of the app or group that names it.
    pub fn direct_dependencies<'a>(
        &'a self,
        app: &'a AppId,
        spec: &'a RunSpec,
    ) -> impl Iterator<Item = (&'a String, &'a AppId)> {
        self.dependency_ids(app, spec).flat_map(|id| self.apps_named_by(id).map(move |other| (id, other)))
    }

    /// The apps that `app` depends on, also through others.
    pub fn all_dependencies<'a>(&'a self, app: &'a AppId) -> BTreeSet<&'a AppId> {
        let (mut found, mut next) = (BTreeSet::new(), vec![app]);
        while let Some(app) = next.pop() {
            let Some(current) = self.current(app) else { continue };
            let direct = self.direct_dependencies(app, &current.spec).map(|(_, other)| other);
            next.extend(direct.filter(|other| found.insert(*other)));
        }
        found
    }

    pub(crate) fn dependency_ids<'a>(
        &'a self,
        app: &'a AppId,
        spec: &'a RunSpec,
    ) -> impl Iterator<Item = &'a String> {
        let groups = enclosing_groups(app.as_str()).chain([ROOT_GROUP]).filter_map(|id| self.groups.get(id));
        spec.dependencies.iter().chain(groups.flat_map(|group| &group.dependencies))
    }

    /// The app with this id, or those of the group.
    pub(crate) fn apps_named_by<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a AppId> {
        self.apps.key(id).into_iter().chain(self.apps_in_group(id))
    }
}
