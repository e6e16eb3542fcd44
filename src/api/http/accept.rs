//! Content negotiation by the `Accept` header. Source: RFC 9110, 12.5.1.

use axum::http::{HeaderMap, header};

/// Media type of server-sent events.
const EVENT_STREAM: &str = "text/event-stream";

/// The offered media type with the highest quality; the first one wins ties. `None` if the client accepts
/// none of them. Without a header, all are acceptable.
pub fn best<'a>(accept: Option<&str>, offered: &[&'a str]) -> Option<&'a str> {
    let Some(accept) = accept.filter(|accept| !accept.trim().is_empty()) else {
        return offered.first().copied();
    };
    let mut chosen: Option<(&str, u32)> = None;
    for media_type in offered {
        let quality = quality_of(accept, media_type);
        if quality > chosen.map_or(0, |(_, best)| best) {
            chosen = Some((media_type, quality));
        }
    }
    chosen.map(|(media_type, _)| media_type)
}

/// Whether the client accepts responses that are compressed with gzip.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    accepted.is_some_and(|accepted| quality_of(accepted, "gzip") > 0)
}

/// The quality of a media type in thousandths, from the most specific range that matches.
fn quality_of(accept: &str, media_type: &str) -> u32 {
    let main_type = media_type.split('/').next().unwrap_or_default();
    let mut found: Option<(u32, u32)> = None;
    for range in accept.split(',') {
        let mut parts = range.split(';').map(str::trim);
        let media_range = parts.next().unwrap_or_default().to_ascii_lowercase();
        let specificity = match media_range.as_str() {
            "*/*" => 1,
            it if it.strip_suffix("/*") == Some(main_type) => 2,
            it if it == media_type => 3,
            _ => continue,
        };
        let quality = parts.find_map(|part| part.strip_prefix("q=")).map_or(1_000, thousandths);
        if found.is_none_or(|(best, _)| specificity > best) {
            found = Some((specificity, quality));
        }
    }
    found.map_or(0, |(_, quality)| quality)
}

fn thousandths(text: &str) -> u32 {
    let Some((whole, part)) = text.split_once('.') else {
        return if text == "0" { 0 } else { 1_000 };
    };
    if whole != "0" {
        return 1_000;
    }
    let digits: String = part.chars().chain("000".chars()).take(3).collect();
    digits.parse().unwrap_or(0)
}

pub(crate) fn accept_header(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::ACCEPT)?.to_str().ok()
}

/// Whether the client explicitly asks for server-sent events.
pub(crate) fn accepts_event_stream(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut kinds = values.flat_map(|value| value.split(',')).filter_map(|kind| kind.split(';').next());
    kinds.any(|kind| kind.trim().eq_ignore_ascii_case(EVENT_STREAM))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFFERED: [&str; 3] = ["text/plain", "application/json", "text/html"];

    #[track_caller]
    fn check(accept: &str, expected: Option<&str>) {
        assert_eq!(best(Some(accept), &OFFERED), expected);
    }

    #[test]
    fn selects_format_by_accept_header() {
        check("*/*", Some("text/plain"));
        check("application/json", Some("application/json"));
        check("text/html,application/xhtml+xml,*/*;q=0.8", Some("text/html"));
        check("text/*;q=0.3, application/json;q=0.7", Some("application/json"));
        check("text/plain;q=0, */*", Some("application/json"));
        check("application/json; charset=utf-8", Some("application/json"));
        let of_java = Some("text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2");
        assert_eq!(best(of_java, &["application/json"]), Some("application/json"));
        check("image/png", None);
        assert_eq!(best(None, &OFFERED), Some("text/plain"));
    }
}
