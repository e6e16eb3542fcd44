//! Answers `If-None-Match` with 304 if the content has not changed. Source: RFC 9110, 8.8.3 and 13.1.2.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ring::digest::{Digest, SHA256, digest};

/// Identifies some content. Weak, because it is the same with and without compression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ETag(HeaderValue);

impl ETag {
    pub(crate) fn of(content: &[u8]) -> Self {
        Self::from_digest(&digest(&SHA256, content))
    }

    pub(crate) fn from_digest(digest: &Digest) -> Self {
        let start = digest.as_ref().first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes));
        // Hexadecimal digits are valid in headers.
        Self(
            HeaderValue::try_from(format!("W/\"{start:032x}\""))
                .unwrap_or(HeaderValue::from_static("W/\"\"")),
        )
    }

    /// Whether the client already has this content.
    pub(crate) fn is_known(&self, request: &HeaderMap) -> bool {
        fn opaque(tag: &str) -> &str {
            tag.trim().trim_start_matches("W/")
        }
        let own = self.0.to_str().map(opaque).unwrap_or_default();
        let values = request.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).map(opaque).any(|tag| tag == own || tag == "*")
    }

    /// Returns the result of `respond` with this tag, or 304 if the client already has the content.
    pub(crate) fn respond(self, request: &HeaderMap, respond: impl FnOnce() -> Response) -> Response {
        let mut response =
            if self.is_known(request) { StatusCode::NOT_MODIFIED.into_response() } else { respond() };
        response.headers_mut().insert(header::ETAG, self.0);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(if_none_match: &str, expected: StatusCode) {
        let mut request = HeaderMap::new();
        request.insert(header::IF_NONE_MATCH, if_none_match.parse().unwrap());
        let response = ETag::of(b"a").respond(&request, || ().into_response());
        assert_eq!(response.status(), expected, "{if_none_match}");
        assert_eq!(response.headers().get(header::ETAG), Some(&ETag::of(b"a").0));
    }

    #[test]
    fn answers_304_for_known_content() {
        let ETag(known) = ETag::of(b"a");
        let known = known.to_str().unwrap();
        check(known, StatusCode::NOT_MODIFIED);
        check(&format!("\"x\", {}", known.trim_start_matches("W/")), StatusCode::NOT_MODIFIED);
        check("*", StatusCode::NOT_MODIFIED);
        check("\"x\"", StatusCode::OK);
        check("", StatusCode::OK);
    }
}
