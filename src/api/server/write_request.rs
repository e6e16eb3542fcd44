//! Requests that change something, and the responses to them.

use std::collections::BTreeSet;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::digest::SHA256;
use serde_json::Value;

use crate::access::caller_of;
use crate::context::Context;
use crate::credentials::Credential;
use crate::error::ApiError;
use crate::extract::{Query, is_boolean, is_json, read_body};
use crate::http::headers::{DEPLOYMENT, INDEX, JSON, UNFINISHED, is_command_line, is_https, warn};
use crate::route::{Dialect, Resolved, Route};
use platformd_core::domain::{DeploymentId, SpecVersion, Timestamp};
use platformd_core::state::RequestKey;
use platformd_master::service::{Caller, Edit, StartedDeployment, WriteOptions};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Longest idempotency key. Masters keep keys in memory for a day.
const KEY_BYTES_MAX: usize = 255;
/// Keeps the header small.
const UNFINISHED_MAX: usize = 100;

pub struct WriteRequest {
    pub query: Query,
    body: Bytes,
    is_json: bool,
    key: Option<RequestKey>,
    /// Scheme and host, as the client has used them.
    base_url: String,
    pub caller: Caller,
    app_uri: Option<String>,
    is_polled: bool,
    based_on: Option<SpecVersion>,
}

impl FromRequest<Context> for WriteRequest {
    type Rejection = ApiError;

    async fn from_request(request: Request, context: &Context) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        let body = read_body(body).await?;
        let key = request_key(&parts, &body)?;
        let scheme = if is_https(&parts.headers) { "https" } else { "http" };
        let base_url = host_of(&parts.headers)
            .map_or_else(|| context.local_master.url(), |host| format!("{scheme}://{host}"));
        let query = Query::of(&parts.uri);
        let is_reported = parts.extensions.get::<Resolved>().is_some_and(|it| it.route.is_reported);
        let (caller, app_uri) = (caller_of(&parts)?, is_reported.then(|| parts.uri.path().to_owned()));
        // Our own clients read the result. Only a browser sends `Origin`.
        let is_own = is_command_line(&parts.headers) || parts.headers.contains_key(header::ORIGIN);
        let is_marathon =
            parts.extensions.get::<Resolved>().is_some_and(|it| it.route.dialect == Dialect::Marathon);
        let is_polled = is_marathon && !is_own && !query.flag("wait", false);
        let (is_json, based_on) = (is_json(&parts.headers), based_on(&parts.headers)?);
        Ok(Self { query, body, is_json, key, base_url, caller, app_uri, is_polled, based_on })
    }
}

impl WriteRequest {
    /// # Errors
    /// 415 if the content type is not JSON.
    pub fn json_bytes(&self) -> Result<&Bytes, ApiError> {
        if self.is_json {
            Ok(&self.body)
        } else {
            Err(ApiError::from_status(StatusCode::UNSUPPORTED_MEDIA_TYPE))
        }
    }

    /// The body, whatever its content type is.
    pub fn any_bytes(&self) -> &Bytes {
        &self.body
    }

    /// `force` applies if the request has no `force` query parameter.
    pub fn options(&self, force: bool) -> WriteOptions {
        WriteOptions {
            force: self.query.flag("force", force),
            request: self.key.clone(),
            caller: self.caller.clone(),
            app_uri: self.app_uri.clone(),
            is_polled: self.is_polled,
            based_on: self.based_on,
        }
    }

    /// With the parameter `imagesOf`, a complete definition runs the images of that earlier version. With `keepInstances`,
    /// it leaves the number of instances as it is.
    ///
    /// # Errors
    /// 400 if the parameter is not a version, or the edit is not a complete definition.
    pub fn with_parameters(&self, edit: Edit) -> Result<Edit, ApiError> {
        Ok(match (self.with_images_of(edit)?, self.query.flag("keepInstances", false)) {
            (Edit::Put(spec), true) => Edit::Redefine { spec, images_of: None },
            (Edit::PutBack { spec, images_of }, true) => Edit::Redefine { spec, images_of: Some(images_of) },
            (edit, _) => edit,
        })
    }

    fn with_images_of(&self, edit: Edit) -> Result<Edit, ApiError> {
        let Some(text) = self.query.get("imagesOf") else { return Ok(edit) };
        let problem = match (Timestamp::parse(text), edit) {
            (Some(at), Edit::Put(spec)) => return Ok(Edit::PutBack { spec, images_of: SpecVersion(at) }),
            (Some(_), _) => "imagesOf needs a complete definition; use PUT with partialUpdate=false",
            (None, _) => "invalid imagesOf; expected a version such as 2026-01-31T12:00:00.000Z",
        };
        Err(ApiError::new(StatusCode::BAD_REQUEST, problem))
    }

    /// URL of a new app or group for the `Location` header.
    pub fn location_of(&self, id: &str) -> Option<HeaderValue> {
        HeaderValue::try_from(format!("{}{id}", self.base_url)).ok()
    }
}

/// Rejects `dryRun` on writes that do not support it. `/v2` ignores other unknown parameters, as Marathon does, but
/// ignoring this one would make a change that the client only wanted to preview.
pub(crate) fn check_dry_run(route: &Route, request: &Request) -> Result<(), ApiError> {
    if !route.rules.checks_dry_run || route.is_read(request.method()) {
        return Ok(());
    }
    let query = Query::of(request.uri());
    let names = || query.names().filter(|name| name.eq_ignore_ascii_case("dryRun"));
    if names().next().is_none() {
        return Ok(());
    }
    let problem = if !route.query.contains(&"dryRun") {
        "This request has no dry run; only PUT /v2/groups supports 'dryRun'."
    } else if names().any(|name| name != "dryRun") {
        "The parameter is spelled 'dryRun'."
    } else if !query.all("dryRun").all(is_boolean) {
        "The parameter 'dryRun' must be true or false."
    } else {
        return Ok(());
    };
    Err(ApiError::new(StatusCode::BAD_REQUEST, format!("{problem} Nothing was changed.")))
}

/// The idempotency key of a request, if it has one.
///
/// # Errors
/// 400 if the key is not valid.
pub fn request_key(request: &Parts, body: &Bytes) -> Result<Option<RequestKey>, ApiError> {
    let Some(value) = request.headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
    let digest = digest(&[request.method.as_str().as_bytes(), target.as_bytes(), body]);
    // Each token has its own keys. No client can send a key with a space.
    let key = match request.extensions.get::<Credential>() {
        Some(Credential::Token(token)) => format!("{token} {}", checked_key(value)?),
        Some(Credential::Password(_)) | None => checked_key(value)?,
    };
    Ok(Some(RequestKey { key, digest }))
}

fn based_on(headers: &HeaderMap) -> Result<Option<SpecVersion>, ApiError> {
    let parse = |value: &HeaderValue| {
        let version = value.to_str().ok().and_then(|text| Timestamp::parse(text.trim_matches('"')));
        let problem = "If-Match must be the 'version' of the app, such as 2026-01-31T12:00:00.000Z. Nothing was changed.";
        version.map(SpecVersion).ok_or_else(|| ApiError::new(StatusCode::BAD_REQUEST, problem))
    };
    headers.get(header::IF_MATCH).map(parse).transpose()
}

fn host_of(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::HOST)?.to_str().ok()
}

fn checked_key(value: &HeaderValue) -> Result<String, ApiError> {
    let key = value.to_str().unwrap_or_default();
    let is_valid =
        (1..=KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid {
        return Ok(key.to_owned());
    }
    let message =
        format!("Idempotency-Key must be 1 to {KEY_BYTES_MAX} visible ASCII characters without spaces.");
    Err(ApiError::new(StatusCode::BAD_REQUEST, message))
}

/// SHA-256 over the parts and their lengths.
fn digest(parts: &[&[u8]]) -> String {
    let mut context = ring::digest::Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    BASE64.encode(context.finish())
}

/// Response to a change that started a deployment.
pub fn deployment_response(status: StatusCode, body: &Value, started: &StartedDeployment) -> Response {
    let mut response = change_response(status, body, started.index);
    if let Ok(id) = HeaderValue::try_from(started.deployment.as_str()) {
        response.headers_mut().insert(DEPLOYMENT, id);
    }
    let unfinished =
        Vec::from_iter(started.unfinished.iter().take(UNFINISHED_MAX).map(DeploymentId::as_str)).join(",");
    if let Some(ids) = HeaderValue::try_from(unfinished).ok().filter(|ids| !ids.is_empty()) {
        response.headers_mut().insert(UNFINISHED, ids);
    }
    let warnings: BTreeSet<&String> = started.warnings.iter().map(|(_, warning)| warning).collect();
    warn(&mut response, &warnings.into_iter().cloned().collect::<Vec<_>>());
    response
}

/// Response to a change that is recorded at log index `index`.
pub fn change_response(status: StatusCode, body: &Value, index: u64) -> Response {
    let text = serde_json::to_vec(body).unwrap_or_default();
    let mut response = (status, [(header::CONTENT_TYPE, JSON)], text).into_response();
    response.headers_mut().insert(INDEX, HeaderValue::from(index));
    response
}

/// Warning about a query parameter with an unknown value.
pub fn unknown_value(name: &str, value: &str) -> String {
    format!("unknown value '{name}={value}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_distinct_digests_for_distinct_requests() {
        assert_ne!(digest(&[b"PUT", b"/a", b"b"]), digest(&[b"PUT", b"/ab", b""]));
        assert_eq!(digest(&[b"PUT", b"/a"]), digest(&[b"PUT", b"/a"]));
    }

    #[test]
    fn rejects_invalid_idempotency_keys() {
        assert!(checked_key(&HeaderValue::from_static("a-1")).is_ok());
        assert!(checked_key(&HeaderValue::from_static("")).is_err());
        assert!(checked_key(&HeaderValue::from_static("a b")).is_err());
        assert!(checked_key(&HeaderValue::try_from("x".repeat(256)).unwrap()).is_err());
    }
}
