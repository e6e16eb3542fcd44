//! Gives the caller of a request from another datacenter no more rights than at home.
//!
//! The master that passes a request on names the caller and their rights in a header. The header can only take rights away
//! from the link's token, so it needs no proof.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::access::Credential;
use crate::context::Context;
use crate::error::ApiError;
use platformd_core::api_types::error::ErrorCode;
use platformd_core::domain::{Access, AccessRole, DatacenterName, Level, Permission, Scope};
use platformd_master::service::Caller;

/// In the form of a query: `datacenter=dc1&role=deployer&scope=%2Fshop&user=ann`.
const ON_BEHALF_OF: HeaderName = HeaderName::from_static("x-platformd-on-behalf-of");

const USER_CHARS_MAX: usize = 64;

pub(super) struct Delegation {
    /// Where the request comes from.
    pub(super) datacenter: DatacenterName,
    pub(super) user: Option<String>,
    pub(super) access: Access,
}

impl Delegation {
    pub(super) fn add_to(&self, headers: &mut HeaderMap) {
        let mut text = form_urlencoded::Serializer::new(String::new());
        text.append_pair("datacenter", self.datacenter.as_str());
        text.append_pair("role", self.access.role.as_str());
        text.extend_pairs(self.access.scope.iter().map(|scope| ("scope", scope.as_str())));
        text.extend_pairs(self.user.iter().map(|user| ("user", user.as_str())));
        // The other side refuses an empty value, whereas a request without the header has all rights of the token.
        let value = HeaderValue::try_from(text.finish()).unwrap_or(HeaderValue::from_static(""));
        headers.insert(ON_BEHALF_OF, value);
    }

    fn parse(value: &HeaderValue) -> Option<Self> {
        let get = |name: &str| {
            form_urlencoded::parse(value.as_bytes()).find(|(key, _)| key == name).map(|(_, text)| text)
        };
        let user =
            get("user").map(|it| it.chars().filter(|c| !c.is_control()).take(USER_CHARS_MAX).collect());
        let scope = get("scope").map(|scope| Scope::parse(&scope)).transpose().ok()?;
        let access = Access { role: get("role")?.parse().ok()?, scope };
        Some(Self { datacenter: get("datacenter")?.parse().ok()?, user, access })
    }
}

/// Whether the request comes from another datacenter.
pub(crate) fn is_delegated(headers: &HeaderMap) -> bool {
    headers.contains_key(ON_BEHALF_OF)
}

/// If the request comes from another datacenter, leaves `caller` only the rights that both the link's token and the caller
/// over there have.
pub(crate) fn narrow(
    context: &Context,
    request: &Request,
    permission: Permission,
    caller: &mut Caller,
) -> Result<(), ApiError> {
    let Some(value) = request.headers().get(ON_BEHALF_OF) else { return Ok(()) };
    let Some(Delegation { datacenter, user, access }) = Delegation::parse(value) else {
        let message = format!("The header {ON_BEHALF_OF} is invalid. Only masters send it; remove it.");
        return Err(ApiError::new(StatusCode::BAD_REQUEST, message));
    };
    let state = context.store().snapshot();
    let name = state.datacenters.name();
    // An older leader would ignore the header.
    if state.level() < Level::DATACENTERS {
        let message =
            format!("Datacenter {name} does not have level {} yet. Upgrade it.", Level::DATACENTERS);
        return Err(
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::NeedsUpgrade)
        );
    }
    if state.datacenters.links().get(&datacenter).is_some_and(|link| link.is_disconnected) {
        let message = format!("Datacenter {name} has disconnected {datacenter}.");
        let error = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message);
        return Err(error.with_code(ErrorCode::DatacenterUnreachable));
    }
    let origin = user.map_or_else(|| datacenter.to_string(), |user| format!("{user}@{datacenter}"));
    let link = caller.user.as_deref().filter(|_| request.extensions().get::<Credential>().is_some());
    // The name of the token stays, since only it is verified.
    let user = link.map_or_else(|| origin.clone(), |link| format!("{origin} via {link}"));
    caller.user = Some(user.into());
    let refusal = |code, problem: String| {
        let message =
            format!("The token of the link from {datacenter} to {name} {problem}. Ask {name} directly.");
        ApiError::refusal(StatusCode::FORBIDDEN, code, message)
    };
    let (role, needed) = (caller.access.role, AccessRole::needed_for(permission));
    if role < needed {
        let problem = format!("has the role {role}, but this request needs the role {needed}");
        return Err(refusal(ErrorCode::RoleTooLow, problem));
    }
    let disjoint = || refusal(ErrorCode::OutsideScope, "has a scope that does not cover yours".to_owned());
    caller.access = caller.access.intersect(&access).ok_or_else(disjoint)?;
    Ok(())
}
