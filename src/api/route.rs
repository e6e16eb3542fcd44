//! A row of the route table: everything that routing, access control, forwarding, limits and OpenAPI know about an
//! operation.

mod dialect;
mod selection;

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use futures_util::future::BoxFuture;

pub use self::dialect::Dialect;
pub(super) use self::dialect::{DialectRules, LinkFailure};
pub(super) use self::selection::{
    Resolved, Resource, Select, Selection, Unmatched, Wildcard, by_suffix, find,
};
use crate::context::Context;
pub use platformd_core::domain::Permission;

/// Media types for [`Route::body`] and [`Route::ok`].
pub(super) const TEXT: &str = "text/plain";
pub(super) const EVENTS: &str = "text/event-stream";
pub(super) const BYTES: &str = "application/octet-stream";

/// Types for [`Route::parameter`].
pub(super) const FLAG: &str = "boolean";
pub(super) const STRING: &str = "string";
pub(super) const NUMBER: &str = "integer";

/// The method of a route that accepts every method.
const ANY_METHOD: &str = "*";

/// What a route means for a token with a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scoping {
    /// The route is about the whole cluster, and refuses such tokens. The default.
    Refused,
    /// The response contains nothing of any scope.
    Open,
    /// The handler reads a state that has only the scope.
    Filtered,
    /// As `Filtered`, and the path must name an app, a pod or a group of the scope. A read may also name a group above it.
    Path,
    /// As `Filtered`, and the path must name a job of the scope.
    Job,
    /// The handler reads the whole state. It or the service checks or filters each object.
    Handler,
}

/// The master that runs the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServedBy {
    /// The leader, except for reads with `stale=true`.
    Leader,
    /// As `Leader`, but any master if the client asks for an event stream.
    LeaderUnlessStream,
    /// The leader, or this master if it cannot reach one.
    LeaderIfReachable,
    AnyMaster,
    /// Any master for a read, which may wait as long as the client chooses. The leader for a write.
    AnyMasterIfRead,
}

/// A query parameter: name, type and description.
pub(super) type Parameter = (&'static str, &'static str, &'static str);

/// A response that OpenAPI lists: status, description, and schema or media type, which is empty if there is no body.
pub(super) type Outcome = (u16, &'static str, &'static str);

type BoxedHandler = Arc<dyn Fn(Request, Context) -> BoxFuture<'static, Response> + Send + Sync>;

pub struct Route {
    /// `*` for every method. `GET` includes `HEAD`.
    pub method: &'static str,
    /// Ids of apps, pods and groups may contain slashes.
    pub path: &'static str,
    pub permission: Permission,
    pub scoping: Scoping,
    pub dialect: Dialect,
    pub(super) rules: &'static DialectRules,
    /// Whether OpenAPI lists the route.
    pub is_documented: bool,
    pub(super) summary: &'static str,
    pub(super) served_by: ServedBy,
    /// Whether the route changes nothing although its method is not safe.
    is_read_only: bool,
    /// Whether requests are handled even under overload.
    pub(super) is_reserved: bool,
    pub(super) is_upload: bool,
    /// Whether another master may send the request without credentials.
    pub(super) is_open_to_masters: bool,
    /// Whether this datacenter responds, whatever `dc` says.
    pub(super) ignores_datacenter: bool,
    /// Whether Marathon's events report the path of the request.
    pub(super) is_reported: bool,
    /// Whether the request may turn the audit log on.
    pub(super) changes_settings: bool,
    /// Names of the query parameters.
    pub(super) query: Vec<&'static str>,
    /// Descriptions of those query parameters that only this route has.
    pub(super) parameters: Vec<Parameter>,
    /// Schema or media type of the request body; empty if there is none.
    pub(super) body: &'static str,
    pub(super) responses: Vec<Outcome>,
    handler: BoxedHandler,
}

/// `request` is a method and a path, such as `GET /v1/agents`. The dialect is set when the route joins the table.
pub(super) fn route<H, T>(
    request: &'static str,
    permission: Permission,
    handler: H,
    summary: &'static str,
) -> Route
where
    H: Handler<T, Context, Future = BoxFuture<'static, Response>>,
{
    let (method, path) = request.split_once(' ').unwrap_or((request, ""));
    Route {
        method,
        path,
        permission,
        scoping: Scoping::Refused,
        dialect: DialectRules::DEFAULT.dialect,
        rules: &DialectRules::DEFAULT,
        is_documented: true,
        summary,
        served_by: ServedBy::Leader,
        is_read_only: false,
        is_reserved: false,
        is_upload: false,
        is_open_to_masters: false,
        ignores_datacenter: false,
        is_reported: false,
        changes_settings: false,
        query: Vec::new(),
        parameters: Vec::new(),
        body: "",
        responses: Vec::new(),
        handler: Arc::new(move |request, context| handler.clone().call(request, context)),
    }
}

/// A route that OpenAPI does not list.
pub(super) fn unlisted<H, T>(request: &'static str, permission: Permission, handler: H) -> Route
where
    H: Handler<T, Context, Future = BoxFuture<'static, Response>>,
{
    Route { is_documented: false, ..route(request, permission, handler, "") }
}

impl Route {
    /// Whether its responses may contain whole definitions. Other routes compare definitions, and need the values for that.
    pub(super) fn shows_definitions(&self) -> bool {
        matches!(self.dialect, Dialect::Marathon | Dialect::Metronome) || self.path == "/v1/definitions"
    }

    /// Whether it takes this parameter because it can start a deployment. All such routes take `force`.
    pub(super) fn has_wait_parameter(&self, name: &str) -> bool {
        matches!(self.dialect, Dialect::Marathon | Dialect::Native)
            && ["wait", "waitSeconds"].contains(&name)
            && self.query.contains(&"force")
            && self.parameters.iter().all(|(own, ..)| *own != "force")
            && !self.is_read_only
    }

    /// Adds query parameters that `openapi` describes. Spaces separate the names.
    pub(super) fn query(mut self, names: &'static str) -> Self {
        self.query.extend(names.split(' '));
        self
    }

    /// Adds a query parameter with its own description.
    pub(super) fn parameter(mut self, name: &'static str, kind: &'static str, text: &'static str) -> Self {
        self.parameters.push((name, kind, text));
        self.query(name)
    }

    /// `schema` is a name in `openapi/schemas.json`, or a media type.
    pub(super) fn body(self, schema: &'static str) -> Self {
        Self { body: schema, ..self }
    }

    /// Responds with 200. `schema` is as for [`Route::body`], or empty.
    pub(super) fn ok(self, schema: &'static str) -> Self {
        self.responds(200, schema)
    }

    pub(super) fn responds(self, status: u16, schema: &'static str) -> Self {
        self.or(status, "Success", schema)
    }

    /// Adds a further response.
    pub(super) fn or(mut self, status: u16, description: &'static str, schema: &'static str) -> Self {
        self.responses.push((status, description, schema));
        self
    }

    pub(super) fn served_by(self, served_by: ServedBy) -> Self {
        Self { served_by, ..self }
    }

    #[must_use]
    pub fn scoped(self, scoping: Scoping) -> Self {
        Self { scoping, ..self }
    }

    pub(super) fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    pub(super) fn open_to_masters(self) -> Self {
        Self { is_open_to_masters: true, ..self }
    }

    pub(super) fn ignoring_datacenter(self) -> Self {
        Self { ignores_datacenter: true, ..self }
    }

    pub(super) fn reserved(self) -> Self {
        Self { is_reserved: true, ..self }
    }

    pub(super) fn changing_settings(self) -> Self {
        Self { changes_settings: true, ..self }
    }

    pub(super) fn reported(self) -> Self {
        Self { is_reported: true, ..self }
    }

    /// Lifts the limits on the size of the body and on the time until the response. The handler must set its own.
    #[must_use]
    pub fn uploads(self) -> Self {
        Self { is_upload: true, ..self }
    }

    /// Whether a request with this method changes nothing.
    pub fn is_read(&self, method: &Method) -> bool {
        self.is_read_only || method.is_safe()
    }

    /// Whether this stands in for a path or a method that the table does not have.
    pub(super) fn is_refusal(&self) -> bool {
        self.path.is_empty()
    }

    pub(super) fn accepts(&self, method: &Method) -> bool {
        let is_head_of_get = || method == Method::HEAD && self.method == "GET";
        self.method == method.as_str() || self.method == ANY_METHOD || is_head_of_get()
    }

    pub(super) fn in_dialect(self, rules: &'static DialectRules) -> Self {
        Self { dialect: rules.dialect, rules, served_by: rules.served_by.unwrap_or(self.served_by), ..self }
    }

    pub(super) fn call(&self, request: Request, context: Context) -> BoxFuture<'static, Response> {
        (self.handler)(request, context)
    }
}
