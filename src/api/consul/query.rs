//! Code that all of Consul's GET endpoints share: parameters, headers, and blocking queries.
//!
//! ```text
//! async fn nodes(State(context): State<Context>, query: ReadQuery) -> ConsulResult {
//!     query.answer(&context, Topic::Catalog, nodes_index, |state| query.json(&nodes(state))).await
//! }
//! ```

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::duration::parse_duration;
use super::error::{ConsulError, ConsulResult};
use crate::access::caller_of;
use crate::caches::blocking_queries::{Topic, Wakeup};
use crate::context::Context;
use crate::datacenters::LastCopy;
use crate::extract::Query;
use crate::http::headers::JSON;
use crate::leader_proxy;
use crate::server::connections::{BlockingQueryGuard, Connection};
use platformd_base::env;
use platformd_base::store::{Leadership, View};
use platformd_core::domain::Access;
use platformd_core::state::ClusterState;

/// How long a query blocks if it has no `wait` parameter.
const WAIT_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// Longer values of `wait` are capped at this.
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// Random jitter of at most `wait` divided by this is added to `wait`, so that many clients do not return at once.
const WAIT_JITTER_DIVISOR: u32 = 16;

/// How long a read waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a blocking query waits for the next leader. Enough for an election.
const NEXT_LEADER_WAIT: Duration = Duration::from_secs(3);

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Consistency {
    /// Includes every acknowledged write.
    Leader,
    /// Same as `Leader`: platformd always confirms leadership.
    Consistent,
    /// This master's copy, if it is not older than the limit.
    Stale { age_max: Option<Duration> },
}

/// The parameters and headers of a GET.
pub(super) struct ReadQuery {
    /// All query parameters, so that endpoints can read their own.
    pub(super) parameters: Query,
    pub(super) access: Access,
    /// Set if the request is for the catalog of a datacenter that is not reachable.
    pub(super) last_copy: Option<LastCopy>,
    /// The client has seen this index and waits for a later one. With 0, the query does not block.
    index: u64,
    wait: Duration,
    consistency: Consistency,
    is_pretty: bool,
    /// For asking the leader.
    credentials: Option<HeaderValue>,
    connection: Option<Arc<Connection>>,
    shutdown: CancellationToken,
}

impl FromRequestParts<Context> for ReadQuery {
    type Rejection = ConsulError;

    async fn from_request_parts(parts: &mut Parts, _: &Context) -> Result<Self, ConsulError> {
        Self::of(parts)
    }
}

/// The body of a response.
pub(super) enum Content {
    Json(Vec<u8>),
    /// Bytes that a client has stored. Sent so that a browser never runs them.
    Raw(Bytes),
    /// 404 without a body.
    Missing,
}

impl ReadQuery {
    fn of(parts: &Parts) -> Result<Self, ConsulError> {
        let parameters = Query::of(&parts.uri);
        if parameters.get("filter").is_some_and(|filter| !filter.is_empty()) {
            return Err(ConsulError::bad_request("filter is not supported; filter the response instead"));
        }
        let index = match parameters.get("index").filter(|index| !index.is_empty()) {
            Some(index) => index.parse().map_err(|_| ConsulError::bad_request("Invalid index"))?,
            None => 0,
        };
        let wait = match parameters.get("wait").filter(|wait| !wait.is_empty()) {
            Some(wait) => {
                parse_duration(wait).ok_or_else(|| ConsulError::bad_request("Invalid wait time"))?
            }
            None => WAIT_DEFAULT,
        };
        Ok(Self {
            consistency: consistency(&parameters)?,
            is_pretty: parameters.has("pretty"),
            parameters,
            access: caller_of(parts)?.access,
            last_copy: parts.extensions.get::<LastCopy>().cloned(),
            index,
            wait: if wait.is_zero() { WAIT_DEFAULT } else { wait.min(WAIT_MAX) },
            credentials: parts.headers.get(header::AUTHORIZATION).cloned(),
            connection: parts.extensions.get::<Arc<Connection>>().cloned(),
            shutdown: parts.extensions.get::<CancellationToken>().cloned().unwrap_or_default(),
        })
    }

    /// Whether a flag is set. Its value does not matter.
    pub(super) fn has(&self, flag: &str) -> bool {
        self.parameters.has(flag)
    }

    /// Encodes a result as JSON, indented if the client wants it.
    pub(super) fn json(&self, value: &impl Serialize) -> Content {
        Content::Json(encode(value, self.is_pretty))
    }

    /// Responds with `content(state)` once `index(state)` exceeds the client's index or `wait` has elapsed.
    /// `index` returns the log index at which the result last changed.
    ///
    /// # Errors
    /// 500 without a leader, 429 if there are too many blocking queries.
    pub(super) async fn answer(
        &self,
        context: &Context,
        topic: Topic,
        index: impl Fn(&ClusterState) -> u64 + Send + Sync,
        content: impl FnOnce(&ClusterState) -> Content + Send,
    ) -> ConsulResult {
        let is_blocking = self.index > 0;
        let wakeup = is_blocking.then(|| context.blocking_queries.subscribe(context.store(), topic));
        let mut view = self.view(context, LEADER_TIMEOUT).await?;
        if let Some(wakeup) = wakeup
            && index(&view) <= self.index
        {
            let _guard = self.begin_blocking_query()?;
            view = self.wait_for_change(context, wakeup, &index).await?;
        }
        let mut response = content(&view).into_response();
        self.add_headers(leaderless_for(context), index(&view), response.headers_mut());
        Ok(response)
    }

    /// As [`ReadQuery::answer`], for a stale read. A copy does not change, so a blocking query waits for the link.
    pub(super) async fn answer_from_copy(
        &self,
        copy: &LastCopy,
        index: u64,
        content: impl FnOnce() -> Content + Send,
    ) -> ConsulResult {
        if !matches!(self.consistency, Consistency::Stale { age_max } if age_max.is_none_or(|max| copy.age() <= max))
        {
            return Err(ConsulError::no_path_to_datacenter(false));
        }
        if self.index > 0 && index <= self.index {
            let _guard = self.begin_blocking_query()?;
            let waiting = self.shutdown.run_until_cancelled(copy.link_recovered());
            let _may_still_be_down = tokio::time::timeout_at(copy.asked_at + self.wait, waiting).await;
        }
        let mut response = content().into_response();
        self.add_headers(Some(copy.age()), index, response.headers_mut());
        Ok(response)
    }

    /// A state that is as recent as the client requires.
    async fn view(&self, context: &Context, limit: Duration) -> Result<View, ConsulError> {
        if self.allows_stale_read(context) {
            return Ok(context.read(/* stale */ true).await?);
        }
        let reading = async {
            loop {
                if let Ok(view) = leader_proxy::latest_view(context, self.credentials.as_ref()).await {
                    return view;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        // Boxed, since this future is large, and a blocking query would hold its memory while it waits.
        Box::pin(timeout(limit, reading)).await.map_err(|_| ConsulError::no_leader())
    }

    fn allows_stale_read(&self, context: &Context) -> bool {
        match self.consistency {
            Consistency::Leader | Consistency::Consistent => false,
            Consistency::Stale { age_max } => {
                age_max.is_none_or(|max| leaderless_for(context).unwrap_or_default() <= max)
            }
        }
    }

    /// Counts the request toward the limit of blocking queries.
    fn begin_blocking_query(&self) -> Result<Option<BlockingQueryGuard>, ConsulError> {
        let Some(connection) = &self.connection else { return Ok(None) };
        connection.begin_blocking_query().map(Some).ok_or_else(|| {
            let message = "This master holds too many blocking queries; use another master, or raise its --max-connections";
            ConsulError::new(StatusCode::TOO_MANY_REQUESTS, message)
        })
    }

    /// Returns when the result has changed, at the end of `wait`, at a change of leader, or when this master stops.
    async fn wait_for_change(
        &self,
        context: &Context,
        mut wakeup: Wakeup,
        index: impl Fn(&ClusterState) -> u64,
    ) -> Result<View, ConsulError> {
        let jitter_max =
            u64::try_from((self.wait / WAIT_JITTER_DIVISOR).as_millis()).unwrap_or_default().max(1);
        let until = Instant::now() + self.wait + Duration::from_millis(env::random_u64() % jitter_max);
        let mut leadership = context.leadership_watch();
        let leader = leader_and_term(&leadership.borrow());
        loop {
            tokio::select! {
                biased;
                () = self.shutdown.cancelled() => break,
                () = wakeup.changed() => {
                    let view = context.store().snapshot();
                    if index(&view) > self.index {
                        return Ok(view);
                    }
                }
                // Another master may have newer data, and this one may be cut off.
                () = async { drop(leadership.wait_for(|now| leader_and_term(now) != leader).await) } => {
                    return self.view(context, NEXT_LEADER_WAIT).await;
                }
                () = tokio::time::sleep_until(until) => break,
            }
        }
        Ok(context.store().snapshot())
    }

    fn add_headers(&self, leaderless_for: Option<Duration>, index: u64, headers: &mut HeaderMap) {
        let consistency = match self.consistency {
            Consistency::Leader => "leader",
            Consistency::Consistent => "consistent",
            Consistency::Stale { .. } => "stale",
        };
        let has_leader = leaderless_for.is_none();
        let last_contact = u64::try_from(leaderless_for.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        // Never 0: a client that sends index 0 back would not block.
        headers.insert(INDEX, HeaderValue::from(index.max(1)));
        headers.insert(KNOWN_LEADER, HeaderValue::from_static(if has_leader { "true" } else { "false" }));
        headers.insert(LAST_CONTACT, HeaderValue::from(last_contact));
        headers.insert(CONSISTENCY, HeaderValue::from_static(consistency));
    }
}

fn consistency(parameters: &Query) -> Result<Consistency, ConsulError> {
    let age_max = match parameters.get("max_stale").filter(|age| !age.is_empty()) {
        Some(age) => {
            Some(parse_duration(age).ok_or_else(|| ConsulError::bad_request("Invalid max_stale value"))?)
        }
        None => None,
    };
    match (parameters.has("stale") || age_max.is_some(), parameters.has("consistent")) {
        (true, true) => {
            let message = "Cannot specify ?stale with ?consistent, conflicting semantics.";
            Err(ConsulError::bad_request(message))
        }
        (true, false) => Ok(Consistency::Stale { age_max }),
        (false, true) => Ok(Consistency::Consistent),
        (false, false) => Ok(Consistency::Leader),
    }
}

/// The leader and its term.
fn leader_and_term(leadership: &Leadership) -> Option<(u64, u64)> {
    leadership.leader.as_ref().map(|leader| (leader.node, leadership.term))
}

/// Without a leader, how far this master's copy may lag behind: the age of the latest log entry.
fn leaderless_for(context: &Context) -> Option<Duration> {
    let is_leaderless = context.leadership_watch().borrow().leader.is_none();
    is_leaderless.then(|| context.now().since(context.store().snapshot().now))
}

pub(super) fn json_response(query: &Query, value: &impl Serialize) -> Response {
    Content::Json(encode(value, query.has("pretty"))).into_response()
}

fn encode(value: &impl Serialize, is_pretty: bool) -> Vec<u8> {
    let mut text = Vec::new();
    // Encoding cannot fail: all keys are strings, and writing to a `Vec` always succeeds.
    let _ = if is_pretty {
        let formatter = PrettyFormatter::with_indent(b"    ");
        let encoded = value.serialize(&mut Serializer::with_formatter(&mut text, formatter));
        text.push(b'\n');
        encoded
    } else {
        value.serialize(&mut Serializer::new(&mut text))
    };
    text
}

impl IntoResponse for Content {
    fn into_response(self) -> Response {
        match self {
            Self::Json(text) => {
                ([(header::CONTENT_TYPE, HeaderValue::from_static(JSON))], Body::from(text)).into_response()
            }
            Self::Raw(bytes) => {
                let headers = [
                    (header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
                    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
                ];
                (headers, Body::from(bytes)).into_response()
            }
            Self::Missing => StatusCode::NOT_FOUND.into_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn parse(target: &str) -> Result<ReadQuery, ConsulError> {
        let request = Request::get(target).extension(platformd_master::service::Caller::default());
        ReadQuery::of(&request.body(()).unwrap().into_parts().0)
    }

    #[test]
    fn reads_parameters_of_blocking_queries() {
        let query = parse("/v1/kv/a?index=7&wait=120000ms&stale&dc=dc1&recurse=").ok().unwrap();
        assert_eq!((query.index, query.wait), (7, Duration::from_secs(120)));
        assert_eq!(query.consistency, Consistency::Stale { age_max: None });
        assert!(query.has("recurse") && !query.has("keys"));
        assert_eq!(parse("/?wait=24h").ok().unwrap().wait, WAIT_MAX);
        assert_eq!(parse("/?wait=").ok().unwrap().wait, WAIT_DEFAULT);
    }

    #[test]
    fn rejects_invalid_parameters_with_consul_error_messages() {
        for (target, text) in [
            ("/?index=x", "Invalid index"),
            ("/?wait=5", "Invalid wait time"),
            ("/?stale&consistent", "Cannot specify ?stale with ?consistent, conflicting semantics."),
            ("/?filter=a==b", "filter is not supported; filter the response instead"),
        ] {
            let Err(error) = parse(target) else { panic!("accepted {target}") };
            assert_eq!(error.message(), text);
        }
    }

    #[test]
    fn indents_json_only_on_request() {
        let value = serde_json::json!([{ "Flags": u64::MAX }]);
        assert_eq!(encode(&value, false), br#"[{"Flags":18446744073709551615}]"#);
        assert_eq!(encode(&value, true), b"[\n    {\n        \"Flags\": 18446744073709551615\n    }\n]\n");
    }
}
