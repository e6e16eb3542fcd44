//! Current and earlier versions of groups.
//!
//! All groups have the same version, that of the latest change of any app or group. Earlier versions are not stored: they
//! are reconstructed by undoing the later changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::command::GroupChanges;
use super::{AppChangeRecord, ClusterState};
use crate::domain::group::is_in_group;
use crate::domain::{AppId, GroupSettings, ROOT_GROUP, SpecVersion};

/// Number of group versions that can be shown and restored. Source: Marathon's `zk_max_versions`.
const GROUP_VERSIONS_KEPT: usize = 50;

/// The changes of apps and groups that produced one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupVersionRow {
    pub apps: Vec<AppChangeRecord>,
    #[serde(default)]
    pub groups: Vec<GroupChangeRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChangeRecord {
    pub group: String,
    /// `None` if there was no row.
    #[serde(default)]
    pub before: Option<GroupSettings>,
    /// `None` if the row was removed.
    #[serde(default)]
    pub after: Option<GroupSettings>,
}

/// Apps and groups at an earlier version. Stores only the differences from the current version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierGroups {
    apps: BTreeMap<AppId, Option<SpecVersion>>,
    groups: BTreeMap<String, Option<GroupSettings>>,
}

impl EarlierGroups {
    /// Apps in a group and its subgroups, in id order, each with its version.
    pub fn apps(&self, state: &ClusterState, group: &str) -> BTreeMap<AppId, SpecVersion> {
        let current = state.apps_in_group(group).filter_map(|app| state.apps.get(app));
        let mut apps: BTreeMap<AppId, SpecVersion> =
            current.map(|row| (row.id.clone(), row.version)).collect();
        for (app, version) in self.apps.iter().filter(|(app, _)| is_in_group(app.as_str(), group)) {
            match version {
                Some(version) => apps.insert(app.clone(), *version),
                None => apps.remove(app),
            };
        }
        apps
    }

    /// A group and its subgroups with their settings. Omits implicit groups, which had no row and existed only because
    /// they contained apps.
    pub fn groups(&self, state: &ClusterState, group: &str) -> BTreeMap<String, GroupSettings> {
        let current = state.stored_groups(group);
        let mut groups: BTreeMap<String, GroupSettings> =
            current.map(|(id, settings)| (id.clone(), settings.clone())).collect();
        for (id, settings) in self.groups.iter().filter(|(id, _)| *id == group || is_in_group(id, group)) {
            match settings {
                Some(settings) => groups.insert(id.clone(), settings.clone()),
                None => groups.remove(id),
            };
        }
        groups
    }
}

impl ClusterState {
    /// Rows of a group and its subgroups, in order.
    pub fn stored_groups<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a GroupSettings)> {
        // The group is looked up separately from its subgroups, because paths such as `/a-b` sort between `/a` and `/a/b`.
        let own = self.groups.key(group).zip(self.groups.get(group)).into_iter();
        let start = format!("{}/", group.trim_end_matches('/'));
        let rows = self.groups.range_from(start.as_str());
        let below =
            rows.take_while(move |(id, _)| id.starts_with(&start)).filter(move |(id, _)| *id != group);
        own.chain(below).map(|(id, settings)| (id, &**settings))
    }

    pub fn has_group(&self, group: &str) -> bool {
        group == ROOT_GROUP
            || self.apps_in_group(group).next().is_some()
            || self.stored_groups(group).next().is_some()
    }

    /// Whether new apps below the top-level group of `path` get its role.
    pub fn enforces_role(&self, path: &str) -> bool {
        let end = path.get(1..).and_then(|rest| rest.find('/')).map_or(path.len(), |at| at + 1);
        let top = path.get(..end).and_then(|top| self.groups.get(top));
        top.is_some_and(|settings| settings.enforce_role == Some(true))
    }

    /// Version of all groups.
    pub fn groups_version(&self) -> SpecVersion {
        self.group_versions.iter().last().map(|(version, _)| *version).unwrap_or_default()
    }

    /// Versions at which a group existed, latest first.
    pub fn versions_of_group(&self, group: &str) -> Vec<SpecVersion> {
        let is_member = |id: &str| id == group || is_in_group(id, group);
        let mut members = self.apps_in_group(group).count() + self.stored_groups(group).count();
        let mut found = Vec::new();
        for (version, row) in self.group_versions.iter().collect::<Vec<_>>().into_iter().rev() {
            if members > 0 || group == ROOT_GROUP {
                found.push(*version);
            }
            // Undo the change.
            let apps = row.apps.iter().filter(|change| is_in_group(change.app.as_str(), group));
            let apps = apps.map(|change| (change.before.is_some(), change.after.is_some()));
            let groups = row.groups.iter().filter(|change| is_member(&change.group));
            let groups = groups.map(|change| (change.before.is_some(), change.after.is_some()));
            for (existed, exists) in apps.chain(groups) {
                members = (members + usize::from(existed)).saturating_sub(usize::from(exists));
            }
        }
        found
    }

    /// Apps and groups as they were at one of the stored versions.
    pub fn groups_at(&self, version: SpecVersion) -> Option<EarlierGroups> {
        self.group_versions.get(&version)?;
        let mut earlier = EarlierGroups::default();
        // For each app and group, `before` of its first later change is its state at `version`.
        for (_, row) in self.group_versions.range_from(&version).skip(1) {
            for change in &row.apps {
                earlier.apps.entry(change.app.clone()).or_insert(change.before);
            }
            for change in &row.groups {
                earlier.groups.entry(change.group.clone()).or_insert_with(|| change.before.clone());
            }
        }
        Some(earlier)
    }

    /// Applies changes of groups and records them under `version`, so that earlier versions can be reconstructed.
    pub(super) fn record_group_version(
        &mut self,
        version: SpecVersion,
        apps: Vec<AppChangeRecord>,
        groups: &GroupChanges,
    ) {
        if apps.is_empty() && groups.is_empty() {
            return;
        }
        let record = |(group, settings): (&String, &Option<GroupSettings>)| {
            let before = match settings {
                Some(settings) => self.groups.insert(group.clone(), settings.clone()),
                None => self.groups.remove(group),
            };
            let before = before.map(|row| GroupSettings::clone(&row));
            GroupChangeRecord { group: group.clone(), before, after: settings.clone() }
        };
        let groups = groups.iter().map(record).collect();
        self.group_versions.insert(version, GroupVersionRow { apps, groups });
        let oldest = self.group_versions.iter().next().map(|(version, _)| *version);
        if let Some(oldest) = oldest.filter(|_| self.group_versions.len() > GROUP_VERSIONS_KEPT) {
            self.group_versions.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{TestCluster, an_app};

    fn names(apps: &BTreeMap<AppId, SpecVersion>) -> Vec<&str> {
        apps.keys().map(AppId::as_str).collect()
    }

    #[test]
    fn shows_groups_at_earlier_versions() {
        let mut test_cluster = TestCluster::default();
        let version = |test_cluster: &TestCluster| test_cluster.state.last_version;
        test_cluster.put(&an_app("/a/web").instances(1));
        let first = version(&test_cluster);
        test_cluster.put(&an_app("/a/web").instances(2));
        test_cluster.put(&an_app("/a/db"));
        let second = version(&test_cluster);
        test_cluster.remove(&an_app("/a/web"));
        test_cluster.put(&an_app("/a-b/other"));
        let state = &test_cluster.state;
        let at = |version| state.groups_at(version).unwrap();
        assert_eq!(at(first).apps(state, "/a"), [(an_app("/a/web").id(), first)].into());
        assert_eq!(names(&at(second).apps(state, "/a")), ["/a/db", "/a/web"]);
        assert_eq!(names(&at(state.last_version).apps(state, "/")), ["/a-b/other", "/a/db"]);
        assert_eq!(state.groups_at(SpecVersion::default()), None);
        assert_eq!((state.versions_of_group("/a").len(), state.versions_of_group("/a-b").len()), (5, 1));
        assert_eq!(state.versions_of_group("/a").last(), Some(&first));
    }

    #[test]
    fn keeps_limited_number_of_versions() {
        let mut test_cluster = TestCluster::default();
        for instances in 1..60 {
            test_cluster.put(&an_app("/a/web").instances(instances));
        }
        assert_eq!(test_cluster.state.versions_of_group("/a").len(), GROUP_VERSIONS_KEPT);
        assert!(test_cluster.state.versions_of_group("/b").is_empty());
    }
}
