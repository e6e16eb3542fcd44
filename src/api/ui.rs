//! The web UI: static files that are part of the binary. Every master serves them.

use axum::extract::Path;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::error::ApiError;
use super::server::etag::ETag;

const HOME: &str = "/ui/";
const PAGE: &str = "index.html";

macro_rules! embed {
    ($($path:literal)*) => { &[$(($path, include_bytes!(concat!("ui/", $path)))),*] };
}

/// Each file with its path below `/ui/`.
const FILES: &[(&str, &[u8])] = embed! {
    "index.html" "icon.svg" "style.css"
    "actions.js" "api.js" "autoscaling.js" "boot.js" "brake.js" "controls.js" "datacenters.js" "deployment.js" "dialog.js"
    "format.js" "graphs.js" "html.js" "login.js" "main.js" "palette.js" "problems.js" "router.js" "session.js" "status.js"
    "store.js" "topology.js"
    "views/agent.js" "views/agents.js" "views/app.js" "views/apps.js" "views/cluster.js" "views/edit.js"
    "views/events.js" "views/flags.js" "views/form.js" "views/frameworks.js" "views/hosts.js" "views/job-form.js"
    "views/jobs.js" "views/keys.js" "views/logs.js" "views/overview.js" "views/pending.js" "views/quotas.js"
    "views/reference.js" "views/versions.js" "views/volumes.js"
};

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
pub(super) async fn page(headers: HeaderMap) -> Response {
    respond_file(PAGE, &headers)
}

/// `GET /ui/{path}`
pub(super) async fn file(Path(path): Path<String>, headers: HeaderMap) -> Response {
    respond_file(&path, &headers)
}

fn respond_file(path: &str, headers: &HeaderMap) -> Response {
    match FILES.iter().find(|(known, _)| *known == path) {
        Some((_, content)) => respond(path, content, headers),
        None => ApiError::unknown_uri().into_response(),
    }
}

/// The extension of `path` determines the media type of `content`.
pub(super) fn respond(path: &str, content: &[u8], headers: &HeaderMap) -> Response {
    let media_type = match path.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        Some((_, "png")) => "image/png",
        _ => "text/plain; charset=utf-8",
    };
    let file = || ([(header::CONTENT_TYPE, media_type)], content.to_vec()).into_response();
    let mut response = ETag::of(content).respond(headers, file);
    response.headers_mut().extend(HEADERS);
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;

    /// Limit for the uncompressed size of all files together.
    const TOTAL_BYTES_MAX: usize = 300_000;

    #[test]
    fn embeds_every_file_within_size_limit() {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/api/ui");
        let names = |sub: &str| -> Vec<String> {
            let entries = fs::read_dir(dir.join(sub)).unwrap().map(|entry| entry.unwrap());
            let files = entries.filter(|entry| entry.file_type().unwrap().is_file());
            files.map(|entry| format!("{sub}{}", entry.file_name().to_str().unwrap())).collect()
        };
        let existing: BTreeSet<String> = names("").into_iter().chain(names("views/")).collect();
        let embedded: BTreeSet<String> = FILES.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(embedded, existing);
        let total: usize = FILES.iter().map(|(_, content)| content.len()).sum();
        assert!(total <= TOTAL_BYTES_MAX, "{total} bytes");
    }

    #[test]
    fn loads_no_external_resources() {
        for (path, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            for mark in ["src=\"http", "src=\"//", "url(http", "from 'http", "@import"] {
                assert!(!text.contains(mark), "{path}: {mark}");
            }
        }
    }
}
