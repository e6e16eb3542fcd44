//! Basic authentication for the API, which all Marathon clients support.
//!
//! Public routes, such as `/ping`, need no credentials, so that load balancers can use them.

use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::digest::{Digest, SHA256, digest};

use super::event_stream::client_ip;
use super::{ApiError, consul};
use crate::env::private_file::{PrivateFileError, read_private};
use crate::env::text;
use crate::service::Caller;

/// Maximum number of users per file. Larger organizations need a proxy with a user directory.
const USERS_MAX: usize = 100;

const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"platformd\", charset=\"UTF-8\"");

/// Why a credentials file is invalid. The message is printed after the flag and the file's path.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    File(#[from] PrivateFileError),
    /// The message must not contain the line, which may be a password.
    #[error("line {0} is not NAME:PASSWORD; neither may be empty")]
    Line(usize),
    #[error("contains no credentials; add a line NAME:PASSWORD for each user")]
    Empty,
    #[error("has more than {USERS_MAX} users; use a proxy with a user directory instead")]
    TooMany,
}

/// Users of the API. Only digests are compared, so that timing reveals nothing about a password.
pub struct Credentials {
    /// Each user's name, and the digest of `NAME:PASSWORD` without and with the blanks around its line.
    users: RwLock<Vec<(Arc<str>, [Digest; 2])>>,
    /// `Authorization` header of the first user, for clients that read the same file.
    first: String,
    warnings: Vec<String>,
}

impl Credentials {
    /// Reads a file with one `NAME:PASSWORD` per line. Lines that start with `#` are comments.
    ///
    /// # Errors
    /// [`CredentialsError`].
    pub fn load(path: &Path) -> Result<Self, CredentialsError> {
        Self::parse(&read_private(path)?)
    }

    /// Parses the text of such a file.
    ///
    /// # Errors
    /// [`CredentialsError`].
    pub fn parse(text: &str) -> Result<Self, CredentialsError> {
        let (mut pairs, mut warnings) = (Vec::new(), Vec::new());
        let as_written: Vec<&str> = text.lines().collect();
        for (number, line) in text::lines(text) {
            let pair =
                line.split_once(':').filter(|(name, password)| !name.is_empty() && !password.is_empty());
            let (name, password) = pair.ok_or(CredentialsError::Line(number))?;
            if name.ends_with([' ', '\t']) || password.starts_with([' ', '\t']) {
                warnings
                    .push(format!("line {number}: the blank next to ':' is part of the name or password"));
            }
            if password.contains(" #") || password.contains("\t#") {
                warnings.push(format!(
                    "line {number}: '#' and what follows are part of the password; give a comment its own line"
                ));
            }
            pairs.push((line, as_written.get(number - 1).copied().unwrap_or(line)));
        }
        let first = pairs.first().map(|(first, _)| BASE64.encode(first)).ok_or(CredentialsError::Empty)?;
        if pairs.len() > USERS_MAX {
            return Err(CredentialsError::TooMany);
        }
        let user = |(pair, written): (&str, &str)| {
            let name = pair.split(':').next().unwrap_or_default();
            (name.into(), [pair, written].map(|it| digest(&SHA256, it.as_bytes())))
        };
        let users = RwLock::new(pairs.into_iter().map(user).collect());
        Ok(Self { users, first: format!("Basic {first}"), warnings })
    }

    /// Describes lines that probably do not mean what they say.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Accepts the users of `other` from now on, and no others. Returns their number.
    pub fn replace_users(&self, other: &Self) -> usize {
        let users = other.users.read().unwrap_or_else(PoisonError::into_inner).clone();
        let count = users.len();
        *self.users.write().unwrap_or_else(PoisonError::into_inner) = users;
        count
    }

    /// Value of the `Authorization` header with the first credentials of the file.
    pub fn authorization(&self) -> &str {
        &self.first
    }

    /// The user who sent the request.
    fn authorize(&self, headers: &HeaderMap) -> Option<Arc<str>> {
        let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let parts = value.and_then(|value| value.split_once(' '));
        let encoded = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let given = digest(&SHA256, &encoded.and_then(|(_, encoded)| BASE64.decode(encoded.trim()).ok())?);
        let users = self.users.read().unwrap_or_else(PoisonError::into_inner);
        let found = users.iter().find(|(_, valid)| valid.iter().any(|it| it.as_ref() == given.as_ref()));
        found.map(|(name, _)| Arc::clone(name))
    }
}

/// The extension of a request whose user is known.
#[derive(Clone)]
struct User(Arc<str>);

pub(super) fn caller_of(request: &Parts) -> Caller {
    let user = request.extensions.get::<User>().map(|User(name)| Arc::clone(name));
    Caller { user, client_ip: client_ip(request) }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(caller_of(parts))
    }
}

/// Requires `credentials`, if there are any, for all requests to `router`.
pub fn require_credentials(router: Router, credentials: Option<Arc<Credentials>>) -> Router {
    match credentials {
        None => router,
        Some(credentials) => router.layer(middleware::from_fn_with_state(credentials, authenticate)),
    }
}

/// Records `user`, if set, as the author of changes by requests without credentials.
pub fn with_default_user(router: Router, user: Option<Arc<str>>) -> Router {
    match user {
        None => router,
        Some(user) => router.layer(Extension(User(user))),
    }
}

async fn authenticate(
    State(credentials): State<Arc<Credentials>>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(token) = consul::token_of(&request) {
        // Converts the token to basic authentication, which the leader also receives if the request is forwarded.
        if let Ok(value) = HeaderValue::try_from(format!("Basic {}", BASE64.encode(token))) {
            request.headers_mut().insert(header::AUTHORIZATION, value);
        }
    }
    let user = credentials.authorize(request.headers());
    if let Some(user) = user {
        request.extensions_mut().insert(User(user));
        return next.run(request).await;
    }
    if super::router::is_public(request.uri().path()) {
        return next.run(request).await;
    }
    if consul::is_consul_path(request.uri().path()) {
        return consul::permission_denied();
    }
    let message = "Credentials are missing or wrong. Use basic authentication with a user from the \
                   --http-credentials file, for example: curl -u NAME:PASSWORD.";
    let mut response = ApiError::new(StatusCode::UNAUTHORIZED, message).into_response();
    response.headers_mut().insert(header::WWW_AUTHENTICATE, CHALLENGE);
    response
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use tower::ServiceExt as _;

    use super::*;

    #[track_caller]
    fn check_bad(text: &str, part: &str) {
        let Err(error) = Credentials::parse(text) else { panic!("accepted: {text:?}") };
        assert!(error.to_string().contains(part), "{error}");
        assert!(!error.to_string().contains("hunter2"), "the error contains a secret");
    }

    #[test]
    fn reports_line_of_invalid_credentials() {
        check_bad("", "no credentials");
        check_bad("# only this\n\n", "no credentials");
        check_bad("ann:a\nhunter2\n", "line 2");
        check_bad(":hunter2", "line 1");
        check_bad("ann:", "line 1");
        check_bad(&"ann:a\n".repeat(101), "100");
    }

    async fn status(path: &str, authorization: Option<&str>) -> (StatusCode, bool) {
        let credentials = Credentials::parse("# people\nann:se:cret\r\nprometheus:p\n").unwrap();
        let router = Router::new().route("/ping", get(|| async {})).route("/v2/apps", get(|| async {}));
        let mut request = Request::get(path);
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let guarded = require_credentials(router, Some(Arc::new(credentials)));
        let response = guarded.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        (response.status(), response.headers().contains_key(header::WWW_AUTHENTICATE))
    }

    #[tokio::test]
    async fn authenticates_only_known_users() {
        let basic = |pair: &str| format!("Basic {}", BASE64.encode(pair));
        for good in ["ann:se:cret", "prometheus:p"] {
            assert_eq!(status("/v2/apps", Some(&basic(good))).await, (StatusCode::OK, false));
        }
        let lower = basic("prometheus:p").replace("Basic", "basic");
        assert_eq!(status("/v2/apps", Some(&lower)).await, (StatusCode::OK, false));
        let bad = ["ann:secret", "ann:", "", "Ann:se:cret", "# people"].map(basic);
        for bad in bad.iter().map(String::as_str).chain(["Basic ???", "Bearer x", "", "Basic"]) {
            assert_eq!(status("/v2/apps", Some(bad)).await, (StatusCode::UNAUTHORIZED, true), "{bad}");
        }
        assert_eq!(status("/v2/apps", None).await, (StatusCode::UNAUTHORIZED, true));
        assert_eq!(status("/ping", None).await, (StatusCode::OK, false));
    }

    #[tokio::test]
    async fn accepts_tokens_of_consul_clients() {
        let check = async |target: &str, header: Option<(&str, &str)>, expected: StatusCode| {
            let credentials = Credentials::parse("ann:secret").unwrap();
            let router = Router::new().route("/v1/kv/{*key}", get(|| async {}));
            let mut request = Request::get(target);
            if let Some((name, value)) = header {
                request = request.header(name, value);
            }
            let guarded = require_credentials(router, Some(Arc::new(credentials)));
            let response = guarded.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status(), expected, "{target} {header:?}");
        };
        check("/v1/kv/a", Some(("x-consul-token", "ann:secret")), StatusCode::OK).await;
        check("/v1/kv/a", Some(("authorization", "Bearer ann:secret")), StatusCode::OK).await;
        check("/v1/kv/a?token=ann:secret", None, StatusCode::OK).await;
        check("/v1/kv/a?token=ann:x", None, StatusCode::FORBIDDEN).await;
        check("/v1/kv/a", None, StatusCode::FORBIDDEN).await;
    }

    #[test]
    fn authorizes_own_requests_with_first_credentials() {
        let credentials = Credentials::parse("ann:a\nbob:b").unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, credentials.authorization().parse().unwrap());
        assert_eq!(credentials.authorize(&headers).as_deref(), Some("ann"));
    }
}
