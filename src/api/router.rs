//! The route table, and how a request finds its row in it.
//!
//! axum matches the path against patterns. If an id in the path may contain slashes, the pattern is a [`Wildcard`], whose
//! parser then selects the row. No handler is reachable in any other way.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::Router;
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{DefaultPredicate, Predicate, SizeAbove};

use super::context::Context;
use super::error::ApiError;
use super::route::{Dialect, Permission, Route, Scoping, ServedBy, unlisted};
use super::server::extract::path_after;
use super::server::pipeline;
use super::{consul, jobs, mesos, ops, v1, v2};

/// Minimum size of responses that are compressed.
const COMPRESSED_BYTES_MIN: u64 = 2_048;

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
    let dialects = [
        (Dialect::Marathon, v2::routes::all()),
        (Dialect::Native, v1::routes::all()),
        (Dialect::Native, super::datacenters::routes::all()),
        (Dialect::Metronome, jobs::routes::all()),
        (Dialect::Consul, consul::routes::all()),
        (Dialect::Mesos, mesos::routes()),
        (Dialect::Master, ops::routes()),
    ];
    let rows = |(dialect, routes): (Dialect, Vec<Route>)| {
        routes.into_iter().map(move |route| route.in_dialect(dialect))
    };
    dialects.into_iter().flat_map(rows).collect()
});

/// By pattern.
static MOUNTS: LazyLock<BTreeMap<String, Mount>> = LazyLock::new(|| {
    let mut found: BTreeMap<String, (Option<Select>, Vec<&'static Route>)> = BTreeMap::new();
    for route in routes() {
        let wildcard = wildcards(route.dialect).iter().find(|it| route.path.starts_with(it.prefix));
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

/// The routes of one dialect whose paths start with `prefix`, if axum cannot tell them apart.
pub(super) struct Wildcard {
    pub(super) prefix: &'static str,
    pub(super) patterns: &'static [&'static str],
    pub(super) select: Select,
}

/// Chooses among the routes of a [`Wildcard`].
type Select = fn(&[&'static Route], &Method, &Uri) -> Selection;

pub(super) type Selection = Result<(&'static Route, Resource), Unmatched>;

pub(super) enum Unmatched {
    Path,
    Method,
}

/// What the path of a request below a [`Wildcard`] names, percent-decoded.
#[derive(Clone, Debug, Default)]
pub(super) struct Resource {
    /// The app, pod, group or job.
    pub(super) id: String,
    /// Its task, instance, version, schedule or run. Empty if the path names none.
    pub(super) item: String,
}

/// The extension of every request that reaches a handler.
#[derive(Clone)]
pub(super) struct Resolved {
    pub(super) route: &'static Route,
    pub(super) resource: Resource,
}

impl<S: Sync> FromRequestParts<S> for Resource {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let resolved = parts.extensions.get::<Resolved>().ok_or_else(ApiError::unknown_uri)?;
        Ok(resolved.resource.clone())
    }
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
        let dialect = routes.first().map_or(Dialect::Master, |route| route.dialect);
        let is_allowed = |method: &Method| routes.iter().any(|route| route.accepts(method));
        let allowed: Vec<Method> = METHODS.into_iter().filter(is_allowed).collect();
        let refuse = move |method: Method, uri: Uri| {
            std::future::ready(match dialect {
                Dialect::Metronome => jobs::unknown_route(&uri),
                Dialect::Consul => consul::method_not_allowed(&method, &allowed),
                _ => method_not_allowed(&method, &allowed),
            })
        };
        let is_local =
            |route: &&Route| matches!(route.served_by, ServedBy::AnyMaster | ServedBy::LeaderIfReachable);
        let served_by = if routes.iter().all(is_local) { ServedBy::AnyMaster } else { ServedBy::Leader };
        let is_public = routes.iter().all(|route| route.permission == Permission::Public);
        let unknown_method =
            unlisted("*", if is_public { Permission::Public } else { Permission::View }, refuse);
        let unknown_method = unknown_method.scoped(Scoping::Open).served_by(served_by).in_dialect(dialect);
        Self { routes, select, unknown_path: unknown_path(dialect), unknown_method }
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
    static OF_CONSUL: LazyLock<Route> = LazyLock::new(|| unknown_path(Dialect::Consul));
    static OTHER: LazyLock<Route> = LazyLock::new(|| unknown_path(Dialect::Master));
    let route: &Route = if consul::is_consul_path(request.uri().path()) { &OF_CONSUL } else { &OTHER };
    pipeline::handle(context, None, Resolved { route, resource: Resource::default() }, request).await
}

fn wildcards(dialect: Dialect) -> &'static [Wildcard] {
    match dialect {
        Dialect::Marathon => v2::routes::WILDCARDS,
        Dialect::Native => v1::routes::WILDCARDS,
        Dialect::Metronome => jobs::routes::WILDCARDS,
        Dialect::Consul => consul::routes::WILDCARDS,
        Dialect::Mesos | Dialect::Master => &[],
    }
}

fn patterns(route: &Route, wildcard: Option<&Wildcard>) -> Vec<String> {
    if let Some(wildcard) = wildcard {
        return wildcard.patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
    }
    if route.dialect == Dialect::Mesos {
        return mesos::aliases(route.path);
    }
    let path = PATTERNS.iter().find(|(path, _)| *path == route.path).map_or(route.path, |(_, it)| *it);
    // Marathon accepts a trailing slash, so some clients send one.
    let has_slash = route.dialect == Dialect::Marathon && !path.contains('{');
    [path.to_owned()].into_iter().chain(has_slash.then(|| format!("{path}/"))).collect()
}

/// The route with this method and this path in the table.
pub(super) fn find(routes: &[&'static Route], method: &Method, path: &str) -> Option<&'static Route> {
    routes.iter().copied().find(|route| route.path == path && route.accepts(method))
}

/// Selects among routes of the form `PREFIX{app}SUFFIX`. The id is not normalized.
pub(super) fn by_suffix(routes: &[&'static Route], method: &Method, uri: &Uri) -> Selection {
    let select = |route: &&'static Route| {
        let (prefix, suffix) = route.path.split_once("{app}").filter(|_| route.accepts(method))?;
        let rest = path_after(uri, prefix);
        let rest = if route.dialect == Dialect::Marathon { rest.trim_end_matches('/') } else { &rest };
        Some((*route, Resource { id: rest.strip_suffix(suffix)?.to_owned(), item: String::new() }))
    };
    routes.iter().find_map(select).ok_or(Unmatched::Path)
}

/// Whether requests for exactly this path are handled even under overload.
pub(super) fn is_reserved(path: &str) -> bool {
    static PATHS: LazyLock<Vec<&str>> =
        LazyLock::new(|| routes().iter().filter(|route| route.is_reserved).map(|route| route.path).collect());
    PATHS.contains(&path)
}

/// The leader responds, since it may run a later release that has the route.
fn unknown_path(dialect: Dialect) -> Route {
    let refuse = move |uri: Uri| {
        std::future::ready(match dialect {
            Dialect::Metronome => jobs::unknown_route(&uri),
            _ => ApiError::unknown_uri().into_response(),
        })
    };
    unlisted("*", Permission::View, refuse).scoped(Scoping::Open).in_dialect(dialect)
}

fn method_not_allowed(method: &Method, allowed: &[Method]) -> Response {
    let mut response = ApiError::from_status(StatusCode::METHOD_NOT_ALLOWED).into_response();
    let names: Vec<&str> = allowed.iter().map(Method::as_str).collect();
    // If the list has the method, it is about other paths below the same wildcard.
    if let (false, Ok(names)) = (allowed.contains(method), HeaderValue::try_from(names.join(","))) {
        response.headers_mut().insert(header::ALLOW, names);
    }
    response
}

/// Compressing takes more time than it saves for responses that fit into a few packets.
fn compression() -> CompressionLayer<impl Predicate> {
    let predicate =
        DefaultPredicate::new().and(SizeAbove::new(COMPRESSED_BYTES_MIN)).and(v1::logs::is_compressible);
    CompressionLayer::new().quality(CompressionLevel::Fastest).compress_when(predicate)
}
