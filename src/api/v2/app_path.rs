//! Parses paths below `/v2/apps/`.
//!
//! The router cannot split them, because ids contain slashes and end where a sub-resource begins.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use crate::error::ApiError;
use crate::route::Resource;
use platformd_core::domain::{AppId, TaskId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppPath {
    /// `{id}`
    App(PathId),
    /// `{group}/*`: all apps below a group. The root group is `/`.
    Group(String),
    /// `{id}/tasks`
    Tasks(PathId),
    /// `{group}/*/tasks`
    GroupTasks(String),
    /// `{id}/tasks/{task}`
    Task(PathId, TaskId),
    /// `{id}/versions`
    Versions(PathId),
    /// `{id}/versions/{version}`
    Version(PathId, String),
    /// `{id}/restart`
    Restart(PathId),
    /// `{id}/explain`
    Explain(PathId),
}

/// An app id in a path: absolute and normalized, but not validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathId(String);

/// For routes below `/v2/apps/`, `/v2/groups` and `/v2/pods/`, whose parsers have normalized the id.
impl<S: Sync> FromRequestParts<S> for PathId {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        Ok(Self(Resource::from_request_parts(parts, state).await?.id))
    }
}

impl PathId {
    /// Resolves `.` and `..`.
    pub(crate) fn of(segments: &[&str]) -> Self {
        let mut resolved: Vec<&str> = Vec::new();
        for segment in segments {
            match *segment {
                "." => {}
                ".." => drop(resolved.pop()),
                segment => resolved.push(segment),
            }
        }
        Self(format!("/{}", resolved.join("/")))
    }

    /// The id, if it is valid.
    pub fn app(&self) -> Option<AppId> {
        // `parse` resolves dots in app ids. Any remaining `.` or `..` comes from the name of a task or version.
        let is_dots = |segment: &str| matches!(segment, "." | "..");
        AppId::parse(&self.0).ok().filter(|_| !self.0.split('/').any(is_dots))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn child(&self, segment: &str) -> Self {
        Self(format!("{}/{segment}", self.0.trim_end_matches('/')))
    }
}

impl AppPath {
    /// Parses a decoded path. Removes duplicate slashes and resolves `.` and `..` within the app id, but not
    /// in the name of a task or version.
    pub fn parse(rest: &str) -> Self {
        let segments: Vec<&str> = rest.split('/').filter(|segment| !segment.is_empty()).collect();
        match segments.as_slice() {
            [group @ .., "*"] => Self::Group(PathId::of(group).0),
            [group @ .., "*", "tasks"] => Self::GroupTasks(PathId::of(group).0),
            [id @ .., "tasks"] if !id.is_empty() => Self::Tasks(PathId::of(id)),
            [id @ .., "tasks", task] if !id.is_empty() => Self::Task(PathId::of(id), TaskId::new(*task)),
            [id @ .., "versions"] if !id.is_empty() => Self::Versions(PathId::of(id)),
            [id @ .., "versions", version] if !id.is_empty() => {
                Self::Version(PathId::of(id), (*version).to_owned())
            }
            [id @ .., "restart"] if !id.is_empty() => Self::Restart(PathId::of(id)),
            [id @ .., "explain"] if !id.is_empty() => Self::Explain(PathId::of(id)),
            id => Self::App(PathId::of(id)),
        }
    }

    /// The whole path as an app id, for methods that the sub-resource does not support: `DELETE
    /// /v2/apps/foo/restart` deletes the app `/foo/restart`.
    pub fn as_app(&self) -> Option<PathId> {
        match self {
            Self::App(id) => Some(id.clone()),
            Self::Task(id, task) => Some(id.child("tasks").child(task.as_str())),
            Self::Version(id, version) => Some(id.child("versions").child(version)),
            Self::Restart(id) => Some(id.child("restart")),
            Self::Explain(id) => Some(id.child("explain")),
            Self::Group(_) | Self::Tasks(_) | Self::GroupTasks(_) | Self::Versions(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> PathId {
        PathId(text.to_owned())
    }

    #[test]
    fn prefers_sub_resources_over_app_ids() {
        assert_eq!(AppPath::parse("/hello"), AppPath::App(id("/hello")));
        assert_eq!(AppPath::parse("//a///b/"), AppPath::App(id("/a/b")));
        assert_eq!(AppPath::parse("a/./x/../b"), AppPath::App(id("/a/b")));
        assert_eq!(AppPath::parse("a/b/tasks"), AppPath::Tasks(id("/a/b")));
        assert_eq!(AppPath::parse("a/tasks/t.1"), AppPath::Task(id("/a"), TaskId::new("t.1")));
        assert_eq!(AppPath::parse("a/versions"), AppPath::Versions(id("/a")));
        assert_eq!(AppPath::parse("a/versions/2020"), AppPath::Version(id("/a"), "2020".into()));
        assert_eq!(AppPath::parse("a/restart"), AppPath::Restart(id("/a")));
        assert_eq!(AppPath::parse("a/explain"), AppPath::Explain(id("/a")));
        assert_eq!(AppPath::parse("a/explain").as_app(), Some(id("/a/explain")));
        assert_eq!(AppPath::parse("a/tasks/b/c"), AppPath::App(id("/a/tasks/b/c")));
    }

    #[test]
    fn does_not_resolve_dots_in_task_ids() {
        for path in ["a/tasks/..", "a/tasks/.", "a/versions/.."] {
            let parsed = AppPath::parse(path);
            assert!(matches!(parsed, AppPath::Task(..) | AppPath::Version(..)), "{parsed:?}");
            assert_eq!(parsed.as_app().unwrap().app(), None, "{path}");
        }
        assert_eq!(AppPath::parse("a/b/../tasks"), AppPath::Tasks(id("/a")));
    }

    #[test]
    fn parses_trailing_star_as_group() {
        assert_eq!(AppPath::parse("*"), AppPath::Group("/".into()));
        assert_eq!(AppPath::parse("a/b/*"), AppPath::Group("/a/b".into()));
        assert_eq!(AppPath::parse("a/*/tasks"), AppPath::GroupTasks("/a".into()));
    }

    #[test]
    fn parses_lone_reserved_word_as_app_id() {
        assert_eq!(AppPath::parse("tasks"), AppPath::App(id("/tasks")));
        assert_eq!(id("/tasks").app(), None);
    }
}
