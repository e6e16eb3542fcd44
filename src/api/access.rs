//! Decides who sent a request to a master, and whether its route is open to them.
//!
//! The route's row decides on the role, and on what the path names. `service` checks the objects in a body, and a scoped
//! caller's handler reads a state that has only its scope (`scoped_views`).

pub(super) mod allowed_hosts;
mod audit;
mod authentication;
pub(super) mod credentials;
pub(super) mod cross_origin;
pub(super) mod master_access;
mod open_requests;
mod scoped_views;

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};

pub use audit::AuditLog;
pub(super) use audit::{AuditEntry, Refused};
pub(super) use authentication::Credential;
pub(super) use open_requests::{end_on_revocation, revoked};

use self::authentication::Verification;
use self::credentials::{Credentials, DefaultUser, Rejection};
use self::open_requests::OpenRequests;
use self::scoped_views::{ScopedView, ScopedViews};
use super::context::{ApiState, Context};
use super::datacenters::narrow;
use super::error::ApiError;
use super::route::{Dialect, Permission, Route, Scoping};
use super::router::Resolved;
use super::server::event_stream::client_ip_of;
use super::server::headers::VIA;
use platformd_base::store::View;
use platformd_core::domain::access::authorize_role;
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::{Access, AppId, Denial, Object, Scope, authorize};
use platformd_master::links::is_delegated;
use platformd_master::service::Caller;

/// Access control of one master. The default requires no credentials, and has no audit log.
#[derive(Clone, Default)]
pub struct AccessControl {
    credentials: Option<Arc<Credentials>>,
    audit_log: Option<Arc<AuditLog>>,
    verification: Arc<Verification>,
    open_requests: Arc<OpenRequests>,
    views: Arc<ScopedViews>,
    /// Set in the context of a request that sees only one scope.
    view: Option<Arc<ScopedView>>,
}

impl AccessControl {
    /// With `credentials`, requests need a password from there or a token.
    pub fn new(credentials: Option<Arc<Credentials>>, audit_log: Option<Arc<AuditLog>>) -> Self {
        Self { credentials, audit_log, ..Self::default() }
    }

    pub(super) fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_deref()
    }

    /// The scope to which [`ApiState::read`] is limited.
    pub(super) fn scope(&self) -> Option<&Scope> {
        self.view.as_deref().map(ScopedView::scope)
    }

    pub(super) async fn restrict(&self, state: View) -> View {
        match &self.view {
            None => state,
            Some(view) => Box::pin(view.of(state)).await,
        }
    }
}

/// The caller that [`admit`] has found.
pub(super) fn caller_of(request: &Parts) -> Result<Caller, ApiError> {
    request.extensions.get::<Caller>().cloned().ok_or_else(|| Rejection::Missing.into())
}

/// Gives a handler its [`Caller`].
pub(crate) struct Admitted(pub(crate) Caller);

impl<S: Sync> FromRequestParts<S> for Admitted {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        caller_of(parts).map(Self)
    }
}

/// Adds the [`Caller`] and its [`Credential`] to the request. Returns the context for its handler, or the refusal.
pub(super) async fn admit(
    context: &Context,
    resolved: &Resolved,
    request: &mut Request,
) -> Result<Context, ApiError> {
    let route = resolved.route;
    let mut caller = Caller {
        user: request.extensions().get::<DefaultUser>().map(|user| Arc::clone(&user.0)),
        client_ip: client_ip_of(request.headers(), request.extensions()),
        ..Caller::default()
    };
    let identified = match route.permission {
        Permission::Public => Ok(()),
        permission => match authentication::identify(context, request, &mut caller).await {
            Ok(()) => narrow(context, request, permission, &mut caller),
            Err(rejection) => Err(rejection.into()),
        },
    };
    let access = caller.access.clone();
    request.extensions_mut().insert(caller);
    if route.is_open_to_masters && request.headers().contains_key(VIA) {
        return Ok(Arc::clone(context));
    }
    identified?;
    check(&access, resolved, route.is_read(request.method()))?;
    Ok(match (&access.scope, route.scoping) {
        (None, _) | (_, Scoping::Open | Scoping::Handler) => Arc::clone(context),
        (Some(scope), _) => within(context, scope),
    })
}

fn check(access: &Access, Resolved { route, resource }: &Resolved, is_read: bool) -> Result<(), Denial> {
    authorize_role(access, route.permission)?;
    let Some(scope) = &access.scope else { return Ok(()) };
    let path = || AppId::parse(&resource.id).map_or_else(|_| resource.id.clone(), |id| id.to_string());
    match route.scoping {
        Scoping::Open | Scoping::Handler | Scoping::Filtered => Ok(()),
        Scoping::Refused => authorize(access, route.permission, Object::Cluster),
        Scoping::Job => authorize(access, route.permission, Object::Job(&resource.id)),
        Scoping::Path => {
            let path = path();
            let is_above = is_read && is_in_group(scope.as_str(), &path);
            let is_allowed = is_above || scope.covers_path(&path);
            if is_allowed { Ok(()) } else { Err(Denial::outside(scope, format!("'{path}'"))) }
        }
    }
}

/// A context that reads only `scope`. It shares no cache of the state with other scopes.
fn within(context: &Context, scope: &Scope) -> Context {
    let view = context.access.views.get(scope);
    Arc::new(ApiState {
        catalog: Arc::default(),
        app_lists: Arc::clone(&view.app_lists),
        encoded_apps: Arc::clone(&view.encoded_apps),
        access: AccessControl { view: Some(view), ..context.access.clone() },
        ..ApiState::clone(context)
    })
}

/// The response to a request that is refused before or while its handler runs.
pub(super) fn refusal(route: &Route, headers: &HeaderMap, error: ApiError) -> Response {
    match route.dialect {
        // The master of another datacenter must tell a refusal of the link's token from one of its caller.
        _ if error.status() == StatusCode::UNAUTHORIZED && is_delegated(headers) => error.into_response(),
        Dialect::Consul => super::consul::refusal(error),
        _ if error.status() == StatusCode::UNAUTHORIZED => credentials::challenge(headers, error),
        _ => error.into_response(),
    }
}
