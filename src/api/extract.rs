//! Extracts query parameters, decoded paths and JSON bodies from requests, within size and time limits.

mod body_memory;
pub(super) mod decoding;

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use http_body_util::BodyExt;
use percent_encoding::percent_decode_str;

use self::body_memory::{BodyBuffer, Evicted};
use crate::error::ApiError;
use crate::http::headers::JSON;

/// Largest request body in bytes. The largest Marathon documents, whole group trees, have a few hundred KiB.
pub const BODY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Longest time for a body to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Parameters for which other values than `true` and `false` cause a warning.
const FLAGS: [&str; 5] = ["force", "partialUpdate", "scale", "stale", "wipe"];

/// Query parameters in order. Names may repeat.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Invalid UTF-8 becomes replacement characters.
    pub fn of(uri: &Uri) -> Self {
        let raw = uri.query().unwrap_or_default();
        Self(form_urlencoded::parse(raw.as_bytes()).into_owned().collect())
    }

    /// The first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// Whether a parameter is present, with or without a value.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Every value of a parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// `true` in any case is true, any other value is false. Source: Java's `Boolean.valueOf`, which Marathon
    /// uses.
    pub fn flag(&self, name: &str, default: bool) -> bool {
        self.get(name).map_or(default, |value| value.eq_ignore_ascii_case("true"))
    }

    /// Warnings about flags that are neither `true` nor `false`.
    pub fn invalid_flags(&self) -> Vec<String> {
        let invalid =
            self.0.iter().filter(|(name, value)| FLAGS.contains(&name.as_str()) && !is_boolean(value));
        invalid.map(|(name, value)| format!("'{name}={value}' counts as false; use true or false")).collect()
    }

    /// Whether the client accepts this master's copy of the state, which may lag behind the leader's.
    pub fn is_stale(&self) -> bool {
        self.flag("stale", false)
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self::of(&parts.uri))
    }
}

/// Whether the value of a parameter is `true` or `false`, in any letter case.
pub(crate) fn is_boolean(value: &str) -> bool {
    value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false")
}

/// The part of the path after `prefix`, percent-decoded; empty if the path has another prefix.
pub(crate) fn path_after(uri: &Uri, prefix: &str) -> String {
    let rest = uri.path().strip_prefix(prefix).unwrap_or_default();
    percent_decode_str(rest).decode_utf8_lossy().into_owned()
}

/// A complete, unparsed request body whose content type is JSON.
#[derive(Clone, Debug)]
pub struct JsonBytes(pub Bytes);

impl<S: Sync> FromRequest<S> for JsonBytes {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        if !is_json(request.headers()) {
            let message = "The content type is not JSON. Add the header 'Content-Type: application/json'.";
            return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
        }
        read_body(request.into_body()).await.map(Self)
    }
}

/// Whether the content type is JSON or missing.
pub(crate) fn is_json(headers: &HeaderMap) -> bool {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return true };
    let kind = value.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
    kind.is_empty() || kind.eq_ignore_ascii_case(JSON)
}

pub(crate) fn too_large() -> ApiError {
    let message = format!("Request body is larger than {BODY_BYTES_MAX} bytes. Send a smaller document.");
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
}

/// The value of `Content-Length`.
pub(crate) fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Reads a body up to [`BODY_BYTES_MAX`].
pub(crate) async fn read_body(mut body: Body) -> Result<Bytes, ApiError> {
    let reading = async {
        let mut buffer = BodyBuffer::new();
        loop {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = buffer.evicted() => return Err(Evicted.into()),
            };
            let Some(frame) = frame else { return Ok(buffer.into_bytes()?) };
            let frame = frame.map_err(|_| incomplete())?;
            let Some(data) = frame.data_ref() else { continue };
            if buffer.len() + data.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }
            buffer.extend(data)?;
        }
    };
    tokio::time::timeout(BODY_TIMEOUT, reading).await.unwrap_or_else(|_| {
        let message = format!("The request body did not arrive within {} s.", BODY_TIMEOUT.as_secs());
        Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, message))
    })
}

/// The client closed the connection in the middle of the body, or sent invalid chunks.
pub(crate) fn incomplete() -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "The request body ended early.")
}

impl From<Evicted> for ApiError {
    fn from(_: Evicted) -> Self {
        let message = "This master receives too many large request bodies. Nothing was changed; try again.";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_query_flags_like_marathon() {
        let query = Query::of(&Uri::from_static("/?force=True&scale=1&wipe&embed=a&embed=b%2Fc+d&x=%zz"));
        assert!(query.flag("force", false));
        assert!(!query.flag("scale", true));
        assert!(!query.flag("wipe", false));
        assert!(query.flag("absent", true));
        assert_eq!(query.all("embed").collect::<Vec<_>>(), ["a", "b/c d"]);
        assert_eq!(query.get("x"), Some("%zz"));
        assert_eq!(
            query.invalid_flags(),
            ["'scale=1' counts as false; use true or false", "'wipe=' counts as false; use true or false"]
        );
    }
}
