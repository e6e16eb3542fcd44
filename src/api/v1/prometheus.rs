//! What serves metrics, in the format of Prometheus' HTTP service discovery, and the metrics of agents.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use http_body_util::Limited;
use serde::Serialize;

use crate::context::{Context, Member};
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_base::store::Master;
use platformd_core::domain::TaskState;
use platformd_core::state::{AgentAvailability, ClusterState, InstanceRow};
use platformd_master::agent_client::http_address;
use platformd_master::service::find_agent;

const KINDS: [&str; 3] = ["master", "agent", "app"];

/// The name of the port on which an app serves its metrics.
const PORT_NAME: &str = "metrics";
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);
const METRICS_BYTES_MAX: usize = 64 << 20;

#[derive(Serialize)]
pub(super) struct TargetGroup {
    targets: [String; 1],
    labels: BTreeMap<&'static str, String>,
}

impl TargetGroup {
    fn new(kind: &str, address: &str, labels: &[(&'static str, &str)]) -> Self {
        let mut labels: BTreeMap<_, _> =
            labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        labels.insert("__meta_platformd_kind", kind.to_owned());
        Self { targets: [address.to_owned()], labels }
    }
}

pub(super) async fn targets(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<Vec<TargetGroup>>, ApiError> {
    let kind = query.get("kind");
    if kind.is_some_and(|kind| !KINDS.contains(&kind)) {
        let message = "unknown kind; expected master, agent or app, or omit it for all";
        return Err(ApiError::new(StatusCode::BAD_REQUEST, message));
    }
    let relay = match query.get("via") {
        None => None,
        Some("master") => Some(relay(&context)),
        Some(_) => {
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "unknown via; expected master, or omit it"));
        }
    };
    let [has_masters, has_agents, has_apps] = KINDS.map(|it| kind.is_none_or(|kind| kind == it));
    let view = context.read(query.is_stale()).await?;
    let members = if has_masters { context.members.list().await } else { Vec::new() };
    let work = move || {
        let mut groups: Vec<TargetGroup> = members.iter().map(master).collect();
        if has_agents {
            groups.extend(agents(&view, relay.as_ref()));
        }
        if has_apps {
            groups.extend(view.instances.values().filter_map(|row| instance(&view, row)));
        }
        groups
    };
    Ok(Json(blocking(work).await))
}

/// `GET /v1/agents/{agent}/metrics`. Of the request, the agent gets only the header `Accept`.
pub(super) async fn agent_metrics(
    State(context): State<Context>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let agent = {
        let view = context.read(/* stale */ true).await?;
        view.agents.get(&find_agent(&view, &name)?).map(|row| Arc::clone(&row.info))
    };
    let agent = agent.ok_or_else(|| ApiError::missing(format!("Agent '{name}' does not exist")))?;
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = axum::http::Uri::from_static("/metrics");
    request.headers_mut().extend(headers.get(header::ACCEPT).map(|value| (header::ACCEPT, value.clone())));
    let response = context.agents().send(&agent, request, METRICS_TIMEOUT).await?;
    // An agent must not make a master serve a page.
    let given = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_metrics = |kind: &&str| {
        let known = ["text/plain", "application/openmetrics-text", "application/json"];
        known.iter().any(|start| kind.starts_with(start)) && !kind.contains(',')
    };
    let content_type = given.filter(is_metrics).unwrap_or("text/plain").to_owned();
    let body = Body::new(Limited::new(response.into_body(), METRICS_BYTES_MAX));
    Ok(([(header::CONTENT_TYPE, content_type)], body).into_response())
}

/// The master through which agents are scraped. Prometheus keeps the last list of a master that is down, so a master
/// names itself only if it reaches no other.
fn relay(context: &Context) -> Master {
    let others =
        context.members.known().into_iter().filter(|it| {
            it.is_reachable && it.report.is_some() && it.master.node != context.local_master.node
        });
    others
        .map(|it| it.master)
        .min_by_key(|master| master.node)
        .unwrap_or_else(|| context.local_master.clone())
}

fn scheme_and_address(master: &Master) -> (&'static str, &str) {
    master.https.as_deref().map_or(("http", &master.http), |https| ("https", https))
}

fn master(Member { master, .. }: &Member) -> TargetGroup {
    let (scheme, address) = scheme_and_address(master);
    TargetGroup::new("master", address, &[("__scheme__", scheme)])
}

/// Unreachable agents stay, so that their `up` is 0. A drained one may have been switched off.
fn agents(state: &ClusterState, relay: Option<&Master>) -> impl Iterator<Item = TargetGroup> {
    let rows = state.agents.values().filter(|row| {
        let is_retired = row.availability != AgentAvailability::Registered && state.is_drained(&row.info.id);
        !is_retired && !row.info.http.is_empty()
    });
    rows.map(move |row| {
        let labels =
            [("hostname", row.info.hostname.as_str()), ("__meta_platformd_agent_id", row.info.id.as_str())];
        let own = http_address(&row.info);
        let Some((scheme, address)) = relay.map(scheme_and_address) else {
            return TargetGroup::new("agent", &own, &labels);
        };
        let path = format!("/v1/agents/{}/metrics", row.info.id);
        let route = [("__scheme__", scheme), ("__metrics_path__", &path), ("instance", &own)];
        TargetGroup::new("agent", address, &[labels.as_slice(), &route].concat())
    })
}

/// Unhealthy instances are listed, too: their metrics may say why.
fn instance(state: &ClusterState, row: &InstanceRow) -> Option<TargetGroup> {
    let is_listed = !row.expunged && row.owner().has_endpoints();
    let task = row.task.as_ref().filter(|task| is_listed && task.status.state == TaskState::Running)?;
    let app_version = state.app_version_of(row)?;
    let port = app_version.spec.ports().find(|port| port.name == Some(PORT_NAME))?.bound(&task.ports)?;
    let (host, version) = (&task.hostname, app_version.last_config_change.to_string());
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let labels = [
        ("app", row.app.as_str()),
        ("hostname", host.as_str()),
        ("__meta_platformd_task", task.id.as_str()),
        ("__meta_platformd_version", version.as_str()),
    ];
    Some(TargetGroup::new("app", &address, &labels))
}
