//! Serves the web UI and the documentation. Every master does so, also without a leader.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::context::{Context, WebFile};
use crate::error::ApiError;
use crate::extract::Query;
use crate::http::etag::ETag;

const HOME: &str = "/ui/";
const DOCS_HOME: &str = "/ui/docs/";

/// The page may run only its own scripts, and connect only to the master that served it.
const HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
             form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
        ),
    ),
    (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
];

/// `GET /` and `GET /ui`
pub(super) async fn home() -> Response {
    (StatusCode::FOUND, [(header::LOCATION, HOME)]).into_response()
}

/// `GET /ui/`
pub(super) async fn page(State(context): State<Context>, headers: HeaderMap) -> Response {
    respond(context.web.ui_file("index.html"), &headers)
}

/// `GET /ui/{path}`
pub(super) async fn file(
    State(context): State<Context>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> Response {
    respond(context.web.ui_file(&path), &headers)
}

/// `GET /ui/docs`
pub(super) async fn docs_redirect() -> Response {
    (StatusCode::FOUND, [(header::LOCATION, DOCS_HOME)]).into_response()
}

/// `GET /ui/docs/`, with `q` for search results
pub(super) async fn docs_home(State(context): State<Context>, query: Query, headers: HeaderMap) -> Response {
    let file = match query.get("q").map(str::trim).filter(|words| !words.is_empty()) {
        Some(words) => Some(context.web.search_docs(words)),
        None => context.web.docs_file(""),
    };
    respond(file, &headers)
}

/// `GET /ui/docs/{path}`
pub(super) async fn docs_file(
    State(context): State<Context>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> Response {
    respond(context.web.docs_file(&path), &headers)
}

fn respond(file: Option<WebFile>, headers: &HeaderMap) -> Response {
    let Some(WebFile { media_type, content }) = file else { return ApiError::unknown_uri().into_response() };
    let file = || ([(header::CONTENT_TYPE, media_type)], content.to_vec()).into_response();
    let mut response = ETag::of(&content).respond(headers, file);
    response.headers_mut().extend(HEADERS);
    response
}
