//! The route table, and how a request finds its row in it.
//!
//! axum matches the path against patterns. If an id in the path may contain slashes, the pattern is a [`Wildcard`], whose
//! parser then selects the row. No handler is reachable in any other way.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;

use crate::context::Context;
use crate::http::compression::compression;
use crate::http::etag::ETag;
use crate::http::headers::JSON;
use crate::openapi::describe;
use crate::pipeline;
use crate::route::{
    DialectRules, Permission, Resolved, Resource, Route, Scoping, Select, ServedBy, Unmatched, Wildcard,
    route, unlisted,
};
use crate::{consul, datacenters, jobs, mesos, ops, v1, v2};

/// Methods in the order of the `Allow` header.
const METHODS: [Method; 6] =
    [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];

/// Paths whose pattern names a parameter differently. Metrics have the pattern as a label, so it must not change.
const PATTERNS: &[(&str, &str)] = &[
    ("/v1/agent/check/{action}/{check}", "/v1/agent/check/{action}/{id}"),
    ("/v1/agent/health/service/name/{service}", "/v1/agent/health/service/name/{name}"),
    ("/v1/catalog/node-services/{node}", "/v1/catalog/node-services/{name}"),
    ("/v1/catalog/node/{node}", "/v1/catalog/node/{name}"),
    ("/v1/catalog/service/{service}", "/v1/catalog/service/{name}"),
    ("/v1/deployments/{deployment}", "/v1/deployments/{id}"),
    ("/v1/deployments/{deployment}/pause", "/v1/deployments/{id}/pause"),
    ("/v1/deployments/{deployment}/promote", "/v1/deployments/{id}/promote"),
    ("/v1/deployments/{deployment}/resume", "/v1/deployments/{id}/resume"),
    ("/v1/flags/{flag}", "/v1/flags/{name}"),
    ("/v1/health/checks/{service}", "/v1/health/checks/{name}"),
    ("/v1/health/node/{node}", "/v1/health/node/{name}"),
    ("/v1/health/service/{service}", "/v1/health/service/{name}"),
    ("/v1/session/destroy/{session}", "/v1/session/destroy/{id}"),
    ("/v1/session/info/{session}", "/v1/session/info/{id}"),
    ("/v1/session/renew/{session}", "/v1/session/renew/{id}"),
    ("/v1/tasks/{task}/exec", "/v1/tasks/{id}/exec"),
    ("/v1/tasks/{task}/files", "/v1/tasks/{id}/files"),
    ("/v1/tasks/{task}/logs", "/v1/tasks/{id}/logs"),
    ("/v2/deployments/{deployment}", "/v2/deployments/{id}"),
];

static TABLE: LazyLock<Vec<Route>> = LazyLock::new(|| {
    // It describes this table, so no dialect can list it.
    let document = route("GET /v2/openapi.json", Permission::View, openapi_document, "Show this document")
        .scoped(Scoping::Open)
        .ok("Document")
        .served_by(ServedBy::AnyMaster);
    let dialects = [
        (&v2::routes::RULES, v2::routes::all()),
        (&v2::routes::RULES, vec![document]),
        (&v1::routes::RULES, v1::routes::all()),
        (&v1::routes::RULES, datacenters::routes::all()),
        (&jobs::routes::RULES, jobs::routes::all()),
        (&consul::RULES, consul::routes::all()),
        (&mesos::RULES, mesos::routes()),
        (&DialectRules::DEFAULT, ops::routes()),
    ];
    let rows = |(rules, routes): (&'static DialectRules, Vec<Route>)| {
        routes.into_iter().map(move |route| route.in_dialect(rules))
    };
    dialects.into_iter().flat_map(rows).collect()
});

/// By pattern.
static MOUNTS: LazyLock<BTreeMap<String, Mount>> = LazyLock::new(|| {
    let mut found: BTreeMap<String, (Option<Select>, Vec<&'static Route>)> = BTreeMap::new();
    for route in routes() {
        let wildcard = route.rules.wildcards.iter().find(|it| route.path.starts_with(it.prefix));
        for pattern in patterns(route, wildcard) {
            let (_, routes) = found.entry(pattern).or_insert((wildcard.map(|it| it.select), Vec::new()));
            routes.push(route);
        }
    }
    found.into_iter().map(|(pattern, (select, routes))| (pattern, Mount::new(routes, select))).collect()
});

/// Every route of a master.
pub fn routes() -> &'static [Route] {
    &TABLE
}

/// The OpenAPI document as JSON.
pub fn openapi() -> &'static str {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| describe(routes()));
    &DOCUMENT
}

/// `GET /v2/openapi.json`
async fn openapi_document(headers: HeaderMap) -> Response {
    let respond = || ([(header::CONTENT_TYPE, JSON)], openapi()).into_response();
    ETag::of(openapi().as_bytes()).respond(&headers, respond)
}

/// The routes that share a pattern.
struct Mount {
    routes: Vec<&'static Route>,
    select: Option<Select>,
    unknown_path: Route,
    unknown_method: Route,
}

impl Mount {
    fn new(routes: Vec<&'static Route>, select: Option<Select>) -> Self {
        let rules = routes.first().map_or(&DialectRules::DEFAULT, |route| route.rules);
        let is_allowed = |method: &Method| routes.iter().any(|route| route.accepts(method));
        let allowed: Vec<Method> = METHODS.into_iter().filter(is_allowed).collect();
        let refuse = move |method: Method, uri: Uri| {
            std::future::ready((rules.unknown_method)(&method, &uri, &allowed))
        };
        let is_local =
            |route: &&Route| matches!(route.served_by, ServedBy::AnyMaster | ServedBy::LeaderIfReachable);
        let served_by = if routes.iter().all(is_local) { ServedBy::AnyMaster } else { ServedBy::Leader };
        let is_public = routes.iter().all(|route| route.permission == Permission::Public);
        let unknown_method =
            unlisted("*", if is_public { Permission::Public } else { Permission::View }, refuse);
        let unknown_method = unknown_method.scoped(Scoping::Open).served_by(served_by).in_dialect(rules);
        Self { routes, select, unknown_path: unknown_path(rules), unknown_method }
    }

    fn resolve(&'static self, method: &Method, uri: &Uri) -> Resolved {
        let first = self.routes.iter().find(|route| route.accepts(method));
        let selection = match (first, self.select) {
            (None, _) => Err(Unmatched::Method),
            (Some(route), None) => Ok((*route, Resource::default())),
            (Some(_), Some(select)) => select(&self.routes, method, uri),
        };
        let (route, resource) = selection.unwrap_or_else(|unmatched| match unmatched {
            Unmatched::Path => (&self.unknown_path, Resource::default()),
            Unmatched::Method => (&self.unknown_method, Resource::default()),
        });
        Resolved { route, resource }
    }
}

pub fn router(context: Context) -> Router {
    let mut router = Router::new();
    for (pattern, mount) in &*MOUNTS {
        let handler = move |State(context): State<Context>, request: Request| {
            let resolved = mount.resolve(request.method(), request.uri());
            pipeline::handle(context, Some(pattern.as_str()), resolved, request)
        };
        router = router.route(pattern, any(handler));
    }
    router.fallback(unmatched).layer(compression()).with_state(context)
}

/// Responds to a path that matches no pattern.
async fn unmatched(State(context): State<Context>, request: Request) -> Response {
    static OF_CONSUL: LazyLock<Route> = LazyLock::new(|| unknown_path(&consul::RULES));
    static OTHER: LazyLock<Route> = LazyLock::new(|| unknown_path(&DialectRules::DEFAULT));
    let route: &Route = if consul::is_consul_path(request.uri().path()) { &OF_CONSUL } else { &OTHER };
    pipeline::handle(context, None, Resolved { route, resource: Resource::default() }, request).await
}

fn patterns(route: &Route, wildcard: Option<&Wildcard>) -> Vec<String> {
    if let Some(wildcard) = wildcard {
        return wildcard.patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
    }
    if let Some(aliases) = route.rules.aliases {
        return aliases(route.path);
    }
    let path = PATTERNS.iter().find(|(path, _)| *path == route.path).map_or(route.path, |(_, it)| *it);
    // Marathon accepts a trailing slash, so some clients send one.
    let has_slash = route.rules.accepts_trailing_slash && !path.contains('{');
    [path.to_owned()].into_iter().chain(has_slash.then(|| format!("{path}/"))).collect()
}

/// Whether requests for exactly this path are handled even under overload.
pub(super) fn is_reserved(path: &str) -> bool {
    static PATHS: LazyLock<Vec<&str>> =
        LazyLock::new(|| routes().iter().filter(|route| route.is_reserved).map(|route| route.path).collect());
    PATHS.contains(&path)
}

/// The leader responds, since it may run a later release that has the route.
fn unknown_path(rules: &'static DialectRules) -> Route {
    let refuse = move |uri: Uri| std::future::ready((rules.unknown_path)(&uri));
    unlisted("*", Permission::View, refuse).scoped(Scoping::Open).in_dialect(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::Dialect;

    /// Otherwise, a token in one of Consul's forms would be ignored on that path.
    #[test]
    fn no_other_dialect_has_a_path_of_consul() {
        for (pattern, mount) in &*MOUNTS {
            if mount.routes.iter().any(|route| route.dialect != Dialect::Consul) {
                let matches_any = pattern.starts_with("/{") || pattern.starts_with("/v1/{");
                assert!(!matches_any && !consul::is_consul_path(pattern), "{pattern}");
            }
        }
    }
}
