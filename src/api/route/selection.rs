//! How a request finds its route among those whose ids may contain slashes.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Method, Uri};

use super::Route;
use crate::error::ApiError;
use crate::extract::path_after;

/// The routes of one dialect whose paths start with `prefix`, if axum cannot tell them apart.
pub(crate) struct Wildcard {
    pub(crate) prefix: &'static str,
    pub(crate) patterns: &'static [&'static str],
    pub(crate) select: Select,
}

/// Chooses among the routes of a [`Wildcard`].
pub(crate) type Select = fn(&[&'static Route], &Method, &Uri) -> Selection;

pub(crate) type Selection = Result<(&'static Route, Resource), Unmatched>;

pub(crate) enum Unmatched {
    Path,
    Method,
}

/// What the path of a request below a [`Wildcard`] names, percent-decoded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resource {
    /// The app, pod, group or job.
    pub(crate) id: String,
    /// Its task, instance, version, schedule or run. Empty if the path names none.
    pub(crate) item: String,
}

/// The extension of every request that reaches a handler.
#[derive(Clone)]
pub(crate) struct Resolved {
    pub(crate) route: &'static Route,
    pub(crate) resource: Resource,
}

impl<S: Sync> FromRequestParts<S> for Resource {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let resolved = parts.extensions.get::<Resolved>().ok_or_else(ApiError::unknown_uri)?;
        Ok(resolved.resource.clone())
    }
}

/// The route with this method and this path in the table.
pub(crate) fn find(routes: &[&'static Route], method: &Method, path: &str) -> Option<&'static Route> {
    routes.iter().copied().find(|route| route.path == path && route.accepts(method))
}

/// Selects among routes of the form `PREFIX{app}SUFFIX` or `PREFIX{group}SUFFIX`. The id is not normalized.
pub(crate) fn by_suffix(routes: &[&'static Route], method: &Method, uri: &Uri) -> Selection {
    let select = |route: &&'static Route| {
        let parts = route.path.split_once("{app}").or_else(|| route.path.split_once("{group}"));
        let (prefix, suffix) = parts.filter(|_| route.accepts(method))?;
        let rest = path_after(uri, prefix);
        let rest = if route.rules.accepts_trailing_slash { rest.trim_end_matches('/') } else { &rest };
        Some((*route, Resource { id: rest.strip_suffix(suffix)?.to_owned(), item: String::new() }))
    };
    routes.iter().find_map(select).ok_or(Unmatched::Path)
}
