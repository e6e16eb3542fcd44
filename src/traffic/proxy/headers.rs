//! Headers that a proxy removes or adds.

use std::net::{IpAddr, SocketAddr};

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_SSL: HeaderName = HeaderName::from_static("x-forwarded-ssl");
const HTTP: HeaderValue = HeaderValue::from_static("http");
const HTTPS: HeaderValue = HeaderValue::from_static("https");

/// Headers that concern one connection only. Source: RFC 9110, section 7.6.1.
static HOP_BY_HOP: [HeaderName; 6] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// The body has a transfer coding other than `chunked`. Forwarding would lose the header that names it.
#[derive(Debug)]
pub struct UnsupportedCoding;

/// Removes hop-by-hop headers, including those that `Connection` names. Returns the protocol if the message
/// requests or confirms an upgrade.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) -> Result<Option<HeaderValue>, UnsupportedCoding> {
    // Many messages have none, and one pass over the names is faster than a lookup of each.
    match headers.iter().filter(|(name, _)| HOP_BY_HOP.contains(name)).count() {
        0 => return Ok(None),
        // Most others have only this one.
        1 if headers.get(header::CONNECTION).is_some_and(names_no_header) => {
            headers.remove(header::CONNECTION);
            return Ok(None);
        }
        _ => {}
    }
    if headers.contains_key(header::TRANSFER_ENCODING) {
        let is_plain = |coding: &[u8]| {
            coding.eq_ignore_ascii_case(b"chunked") || coding.eq_ignore_ascii_case(b"identity")
        };
        if !tokens(headers, header::TRANSFER_ENCODING).all(is_plain) {
            return Err(UnsupportedCoding);
        }
        // The length does not apply, and would cut the body. Source: RFC 9112, section 6.3.
        headers.remove(header::CONTENT_LENGTH);
    }
    let protocol = upgrade_protocol(headers);
    if let header::Entry::Occupied(connection) = headers.entry(header::CONNECTION) {
        let (_, values) = connection.remove_entry_mult();
        let values: Vec<HeaderValue> = values.collect();
        for name in values.iter().filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',')) {
            headers.remove(name.trim());
        }
    }
    for name in &HOP_BY_HOP {
        headers.remove(name);
    }
    Ok(protocol)
}

fn names_no_header(connection: &HeaderValue) -> bool {
    [b"close".as_slice(), b"keep-alive"]
        .iter()
        .any(|option| connection.as_bytes().eq_ignore_ascii_case(option))
}

/// The elements of a header that is a list.
fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter();
    let tokens = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    tokens.map(<[u8]>::trim_ascii).filter(|token| !token.is_empty())
}

fn upgrade_protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(header::UPGRADE)?;
    let has = |name, wanted: &[u8]| tokens(headers, name).any(|token| token.eq_ignore_ascii_case(wanted));
    // The offer of HTTP/2 is declined: it is invalid without `HTTP2-Settings`, and all later requests of the connection
    // would go to one instance.
    (has(header::CONNECTION, b"upgrade") && !has(header::UPGRADE, b"h2c")).then(|| protocol.clone())
}

pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

/// Removes what a client claims about its address and its connection.
pub fn remove_forwarded(headers: &mut HeaderMap) {
    let claims: Vec<HeaderName> =
        headers.keys().filter(|name| is_forwarding(name.as_str())).cloned().collect();
    for name in claims {
        headers.remove(name);
    }
}

fn is_forwarding(name: &str) -> bool {
    // Servers that pass headers as variables make no difference between `-` and `_`.
    let mut words = name.split(['-', '_']);
    match words.next() {
        Some("forwarded") => words.next().is_none(),
        Some("x") => {
            matches!((words.next(), words.next()), (Some("forwarded"), _) | (Some("real"), Some("ip")))
        }
        _ => false,
    }
}

/// Whether the first proxy in front was reached over HTTPS. `None` if it does not say.
pub fn is_forwarded_https(headers: &HeaderMap) -> Option<bool> {
    // Source: RFC 7239, section 5.4.
    let standard = || {
        let mut pairs = tokens(headers, header::FORWARDED).next()?.split(|byte| *byte == b';');
        let scheme = pairs.find_map(|pair| {
            let (name, value) = pair.trim_ascii().split_at_checked("proto=".len())?;
            name.eq_ignore_ascii_case(b"proto=").then_some(value)
        })?;
        scheme.split(|byte| *byte == b'"').find(|part| !part.is_empty())
    };
    let value = tokens(headers, FORWARDED_PROTO)
        .next()
        .or_else(standard)
        .or_else(|| tokens(headers, FORWARDED_SSL).next())?;
    // Traefik names the scheme of a WebSocket.
    Some([b"https".as_slice(), b"wss", b"on"].iter().any(|word| value.eq_ignore_ascii_case(word)))
}

/// The port at which the first proxy in front was reached.
pub fn forwarded_port(headers: &HeaderMap) -> Option<u16> {
    str::from_utf8(tokens(headers, FORWARDED_PORT).next()?).ok()?.parse().ok()
}

/// The last address in `X-Forwarded-For` that is no trusted proxy; a client may have invented those before it. `None` if
/// that entry is not an address.
pub fn forwarded_client(headers: &HeaderMap, is_trusted: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
    let mut client = None;
    for entry in tokens(headers, FORWARDED_FOR).collect::<Vec<_>>().into_iter().rev() {
        let entry = str::from_utf8(entry).ok()?;
        let address =
            entry.parse::<IpAddr>().or_else(|_| entry.parse::<SocketAddr>().map(|it| it.ip())).ok()?;
        client = Some(address.to_canonical());
        if !is_trusted(address.to_canonical()) {
            break;
        }
    }
    client
}

/// Leaves at most one number in a response, and none with status 204. Clients of HTTP/2 refuse what those of HTTP/1
/// tolerate. Source: RFC 9110, section 8.6.
pub fn mend_content_length(headers: &mut HeaderMap, status: StatusCode) {
    let is_number = |value: &[u8]| !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    let mut values = headers.get_all(header::CONTENT_LENGTH).iter();
    let Some(first) = values.next() else { return };
    let has_length = status != StatusCode::NO_CONTENT;
    if has_length && values.next().is_none() && is_number(first.as_bytes()) {
        return;
    }
    // If the response has a body, hyper has refused numbers that differ.
    let length =
        tokens(headers, header::CONTENT_LENGTH).next().filter(|length| has_length && is_number(length));
    match length.and_then(|length| HeaderValue::from_bytes(length).ok()) {
        Some(length) => headers.insert(header::CONTENT_LENGTH, length),
        None => headers.remove(header::CONTENT_LENGTH),
    };
}

/// HTTP/2 may have a header for each cookie, but HTTP/1 has only one. Source: RFC 9113, section 8.2.3.
pub fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::COOKIE);
    if cookies.iter().nth(1).is_none() {
        return;
    }
    let cookies: Vec<&[u8]> = cookies.iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(b"; ".as_slice())) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Adds the client's address to `X-Forwarded-For`. Sets `X-Forwarded-Proto` and `X-Forwarded-Host` unless a proxy in
/// front has set them.
pub fn add_forwarded(headers: &mut HeaderMap, client: &HeaderValue, is_https: bool) {
    match headers.entry(FORWARDED_FOR) {
        header::Entry::Vacant(entry) => drop(entry.insert(client.clone())),
        header::Entry::Occupied(mut entry) => drop(entry.insert(append(entry.iter(), client))),
    }
    headers.entry(FORWARDED_PROTO).or_insert(if is_https { HTTPS } else { HTTP });
    if let Some(host) = headers.get(header::HOST).cloned() {
        headers.entry(FORWARDED_HOST).or_insert(host);
    }
}

/// Joins all `X-Forwarded-For` values and `client` into one value, because many apps read only the first header.
fn append(earlier: header::ValueIter<'_, HeaderValue>, client: &HeaderValue) -> HeaderValue {
    let all: Vec<&[u8]> = earlier.map(HeaderValue::as_bytes).chain([client.as_bytes()]).collect();
    HeaderValue::from_bytes(&all.join(b", ".as_slice())).unwrap_or_else(|_| client.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
        list.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn removes_headers_named_by_connection() {
        let mut map = headers(&[
            ("connection", "close, X-Mine"),
            ("connection", "upgrade"),
            ("x-mine", "1"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "websocket"),
            ("accept", "*/*"),
        ]);
        assert_eq!(remove_hop_by_hop(&mut map).unwrap().unwrap(), "websocket");
        assert_eq!(map, headers(&[("accept", "*/*")]));
        assert!(upgrade_protocol(&headers(&[("upgrade", "h2c")])).is_none());
        for list in [[("connection", "Close"), ("connection", "x")], [("connection", "x"), ("x", "1")]] {
            let mut map = headers(&list);
            assert!(remove_hop_by_hop(&mut map).unwrap().is_none() && map.is_empty(), "{map:?}");
        }
    }

    #[test]
    fn keeps_headers_of_proxy_in_front() {
        let client = HeaderValue::from_static("10.0.0.1");
        let mut map = headers(&[("host", "a:1")]);
        add_forwarded(&mut map, &client, false);
        let added = [
            ("host", "a:1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "a:1"),
        ];
        assert_eq!(map, headers(&added));
        let mut map = headers(&[
            ("x-forwarded-for", "1.1.1.1"),
            ("x-forwarded-for", "2.2.2.2"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "b"),
        ]);
        add_forwarded(&mut map, &client, false);
        let merged = [
            ("x-forwarded-for", "1.1.1.1, 2.2.2.2, 10.0.0.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "b"),
        ];
        assert_eq!(map, headers(&merged));
    }
}
