//! Groups: paths that contain apps and other groups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{AppId, RunSpec};

/// Path of the group that contains all others.
pub const ROOT_GROUP: &str = "/";

/// Properties of a group other than its apps and subgroups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupSettings {
    /// Absolute ids of apps and groups that must be deployed before the apps in this group.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub dependencies: BTreeSet<String>,
    /// Whether new apps get the role of their top-level group. Only top-level groups have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enforce_role: Option<bool>,
}

/// The desired content of a group. A field that is `None` keeps its current value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupDefinition {
    /// Absolute path.
    pub id: String,
    /// All apps directly in the group.
    pub apps: Option<Vec<(AppId, RunSpec)>>,
    /// All subgroups.
    pub groups: Option<Vec<GroupDefinition>>,
    pub dependencies: Option<BTreeSet<String>>,
    pub enforce_role: Option<bool>,
}

impl GroupDefinition {
    /// The apps of the group and its subgroups.
    pub fn all_apps(&self) -> Vec<&(AppId, RunSpec)> {
        let mut apps: Vec<_> = self.apps.iter().flatten().collect();
        apps.extend(self.groups.iter().flatten().flat_map(Self::all_apps));
        apps
    }
}

/// Whether `path` is below `group`, at any depth.
pub fn is_in_group(path: &str, group: &str) -> bool {
    let rest = path.strip_prefix(group.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.len() > 1 && rest.starts_with('/'))
}

/// The enclosing group of an app or a group. The root is its own parent.
pub fn parent_group(path: &str) -> &str {
    match path.rfind('/') {
        Some(0) | None => ROOT_GROUP,
        Some(at) => path.get(..at).unwrap_or(ROOT_GROUP),
    }
}

/// The groups that contain `path`, outermost first, without the root.
pub fn enclosing_groups(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).filter_map(move |(at, _)| path.get(..at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_enclosing_groups_of_path() {
        assert_eq!(enclosing_groups("/a/b/c").collect::<Vec<_>>(), ["/a", "/a/b"]);
        assert_eq!(enclosing_groups("/a").count(), 0);
        assert_eq!(["/a/b", "/a", "/"].map(parent_group), ["/a", "/", "/"]);
    }

    #[test]
    fn distinguishes_members_from_paths_with_same_prefix() {
        assert!(is_in_group("/a/b", "/a") && is_in_group("/a/b/c", "/a") && is_in_group("/a", "/"));
        assert!(!is_in_group("/ab", "/a") && !is_in_group("/a", "/a") && !is_in_group("/", "/"));
    }
}
