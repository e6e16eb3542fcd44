//! `/v1/session/...`: sessions, which hold locks.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use serde::Serialize;
use serde_json::json;

use super::body::{Object, read_json};
use super::duration::parse_duration;
use super::error::{ConsulError, ConsulResult};
use super::query::{ReadQuery, json_response};
use super::records::{self, NODE_CHECK};
use crate::access::Admitted;
use crate::caches::blocking_queries::Topic;
use crate::context::Context;
use crate::extract::Query;
use platformd_base::env;
use platformd_core::domain::AgentId;
use platformd_core::state::kv::LOCK_DELAY_MAX;
use platformd_core::state::{AgentAvailability, ClusterState, Session, SessionBehavior};
use platformd_master::service::{can_use_session, find_agent};

const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);

const NAME_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    node: &'a str,
    /// In nanoseconds.
    lock_delay: u64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: Vec<&'static str>,
    service_checks: Option<Vec<&'static str>>,
    create_index: u64,
    modify_index: u64,
}

fn session_json(session: &Session) -> SessionJson<'_> {
    SessionJson {
        id: &session.id,
        name: &session.name,
        node: &session.node,
        lock_delay: u64::try_from(session.lock_delay.as_nanos()).unwrap_or(u64::MAX),
        behavior: match session.behavior {
            SessionBehavior::Release => "release",
            SessionBehavior::Delete => "delete",
        },
        ttl: &session.ttl_text,
        node_checks: session.agent.iter().map(|_| NODE_CHECK).collect(),
        service_checks: None,
        create_index: session.created,
        modify_index: session.created,
    }
}

/// `PUT /v1/session/create`.
pub(super) async fn create(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    request: Request,
) -> ConsulResult {
    let query = Query::of(request.uri());
    let fields = Object::of(read_json(request.into_body()).await?)?;
    let view = context.read(/* stale */ false).await?;
    let master = &context.local_master;
    let host = master.http.rsplit_once(':').map_or(master.http.as_str(), |(host, _)| host);
    let catalog = context.catalog.at(&view);
    let node_name = |id: u64| records::master_node(id, &catalog, &view).map(|node| node.name);
    let own_node = node_name(master.node).unwrap_or_else(|| host.to_owned());
    let master_nodes: Vec<String> =
        catalog.masters().iter().filter_map(|master| node_name(master.node)).collect();
    let session = new_session(&view, &fields, &own_node, &master_nodes)?;
    let id = json!({ "ID": session.id });
    context.service.create_session(&caller, session).await?;
    Ok(json_response(&query, &id))
}

/// `own_node` is the default. Nodes of masters are valid also without an agent.
fn new_session(
    state: &ClusterState,
    fields: &Object,
    own_node: &str,
    master_nodes: &[String],
) -> Result<Session, ConsulError> {
    let name = fields.text("Name")?;
    if name.len() > NAME_BYTES_MAX {
        return Err(ConsulError::bad_request(format!("Session name exceeds {NAME_BYTES_MAX} byte limit")));
    }
    let behavior = match fields.text("Behavior")? {
        "" | "release" => SessionBehavior::Release,
        "delete" => SessionBehavior::Delete,
        other => return Err(ConsulError::bad_request(format!("Invalid Behavior setting '{other}'"))),
    };
    let ttl_text = fields.text("TTL")?;
    let node = Some(fields.text("Node")?).filter(|node| !node.is_empty());
    let is_only_master =
        |node: &str| master_nodes.iter().any(|it| it == node) && find_agent(state, node).is_err();
    let session = Session::new(env::random_uuid().hyphenated().to_string());
    Ok(Session {
        name: name.to_owned(),
        agent: watched_agent(state, fields, node.filter(|node| !is_only_master(node)))?,
        node: node.unwrap_or(own_node).to_owned(),
        lock_delay: fields.duration("LockDelay")?.unwrap_or(session.lock_delay).min(LOCK_DELAY_MAX),
        behavior,
        ttl: parse_ttl(ttl_text)?,
        ttl_text: ttl_text.to_owned(),
        ..session
    })
}

/// Zero means no TTL.
fn parse_ttl(text: &str) -> Result<Option<Duration>, ConsulError> {
    if text.is_empty() {
        return Ok(None);
    }
    let Some(ttl) = parse_duration(text) else {
        return Err(ConsulError::bad_request(format!(
            "Request decode failed: TTL '{text}' must be a duration such as 15s"
        )));
    };
    if ttl.is_zero() || (TTL_MIN..=TTL_MAX).contains(&ttl) {
        return Ok(Some(ttl).filter(|ttl| !ttl.is_zero()));
    }
    let message = format!("Invalid Session TTL '{}', must be between [10s=24h0m0s]", ttl.as_nanos());
    Err(ConsulError::bad_request(message))
}

/// The agent whose loss ends the session. If the request names no node, the session ends only when its TTL expires or
/// its client destroys it, since the master that happens to answer is not the client's host.
fn watched_agent(
    state: &ClusterState,
    fields: &Object,
    node: Option<&str>,
) -> Result<Option<AgentId>, ConsulError> {
    let (checks, node_checks) = (fields.texts("Checks")?, fields.texts("NodeChecks")?);
    let is_checked = match (&checks, &node_checks) {
        (None, None) => true,
        _ => checks.iter().chain(&node_checks).flatten().any(|check| check == NODE_CHECK),
    };
    let unknown = checks.iter().chain(&node_checks).flatten().find(|check| *check != NODE_CHECK);
    let service_checks =
        fields.get("ServiceChecks").filter(|checks| !checks.as_array().is_some_and(Vec::is_empty));
    if let Some(check) = unknown.map(String::as_str).or(service_checks.map(|_| "ServiceChecks")) {
        let message = format!("Check '{check}' cannot end a session; use a TTL, or the check '{NODE_CHECK}'");
        return Err(ConsulError::bad_request(message));
    }
    let Some(node) = node else { return Ok(None) };
    let Ok(agent) = find_agent(state, node) else {
        return Err(ConsulError::failed("Missing node registration"));
    };
    if !is_checked {
        return Ok(None);
    }
    if state.agents.get(&agent).is_some_and(|row| row.availability != AgentAvailability::Registered) {
        return Err(ConsulError::failed(format!("Check '{NODE_CHECK}' is in critical state")));
    }
    Ok(Some(agent))
}

/// `PUT /v1/session/renew/ID`.
pub(super) async fn renew(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
    query: Query,
) -> ConsulResult {
    match context.service.renew_session(&caller, &id).await? {
        Some(session) => Ok(json_response(&query, &[session_json(&session)])),
        None => Err(ConsulError::new(StatusCode::NOT_FOUND, format!("Session id '{id}' not found"))),
    }
}

/// `PUT /v1/session/destroy/ID`.
pub(super) async fn destroy(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
    query: Query,
) -> ConsulResult {
    context.service.end_session(&caller, &id).await?;
    Ok(json_response(&query, &true))
}

/// `GET /v1/session/info/ID`.
pub(super) async fn info(
    State(context): State<Context>,
    Path(id): Path<String>,
    query: ReadQuery,
) -> ConsulResult {
    answer(&context, &query, |session| session.id == id).await
}

/// `GET /v1/session/node/NODE`.
pub(super) async fn of_node(
    State(context): State<Context>,
    Path(node): Path<String>,
    query: ReadQuery,
) -> ConsulResult {
    answer(&context, &query, |session| session.node == node).await
}

/// `GET /v1/session/list`.
pub(super) async fn list(State(context): State<Context>, query: ReadQuery) -> ConsulResult {
    answer(&context, &query, |_| true).await
}

async fn answer(
    context: &Context,
    query: &ReadQuery,
    is_wanted: impl Fn(&Session) -> bool + Send + Sync,
) -> ConsulResult {
    let content = |state: &ClusterState| {
        let sessions = state.kv.sessions.values();
        let sessions =
            sessions.filter(|session| is_wanted(session) && can_use_session(&query.access, session));
        query.json(&sessions.map(|session| session_json(session)).collect::<Vec<_>>())
    };
    query.answer(context, Topic::Sessions, |state| state.kv.sessions_changed_at, content).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::testkit::TestCluster;

    fn create(body: &serde_json::Value) -> Result<Session, ConsulError> {
        let cluster = TestCluster::with_agents(1);
        new_session(&cluster.state, &Object::of(body.clone()).unwrap(), "m1", &["m1".into(), "m2".into()])
    }

    #[test]
    fn session_is_not_tied_to_the_master_that_answers() {
        let session = create(&json!({})).unwrap();
        assert_eq!((session.node.as_str(), &session.agent, session.ttl), ("m1", &None, None));
        assert_eq!(session.lock_delay, Duration::from_secs(15));
        assert!(create(&json!({ "Node": "m2" })).unwrap().agent.is_none());
        assert!(create(&json!({ "Node": "a1" })).unwrap().agent.is_some());
        assert!(create(&json!({ "Node": "a1", "Checks": [] })).unwrap().agent.is_none());
    }

    #[test]
    fn checks_fields_of_new_sessions() {
        let session = create(&json!({ "ttl": "1m30s", "lockdelay": 70, "behavior": "delete" })).unwrap();
        assert_eq!((session.ttl, session.ttl_text.as_str()), (Some(Duration::from_secs(90)), "1m30s"));
        assert_eq!((session.lock_delay, session.behavior), (LOCK_DELAY_MAX, SessionBehavior::Delete));
        for (body, message) in [
            (json!({ "TTL": "5s" }), "Invalid Session TTL '5000000000', must be between [10s=24h0m0s]"),
            (json!({ "Node": "n9" }), "Missing node registration"),
            (json!({ "Behavior": "x" }), "Invalid Behavior setting 'x'"),
            (
                json!({ "Checks": ["db"] }),
                "Check 'db' cannot end a session; use a TTL, or the check 'serfHealth'",
            ),
        ] {
            assert_eq!(create(&body).unwrap_err().message(), message);
        }
    }
}
