//! `GET /v1/prometheus/targets`: what serves metrics, in the format of Prometheus' HTTP service discovery.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Serialize;

use crate::context::{Context, Member};
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::domain::TaskState;
use platformd_core::state::{AgentAvailability, ClusterState, InstanceRow};

const KINDS: [&str; 3] = ["master", "agent", "app"];

/// The name of the port on which an app serves its metrics.
const PORT_NAME: &str = "metrics";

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
    let [has_masters, has_agents, has_apps] = KINDS.map(|it| kind.is_none_or(|kind| kind == it));
    let view = context.read(query.is_stale()).await?;
    let members = if has_masters { context.members.list().await } else { Vec::new() };
    let work = move || {
        let mut groups: Vec<TargetGroup> = members.iter().map(master).collect();
        if has_agents {
            groups.extend(agents(&view));
        }
        if has_apps {
            groups.extend(view.instances.values().filter_map(|row| instance(&view, row)));
        }
        groups
    };
    Ok(Json(blocking(work).await))
}

fn master(Member { master, .. }: &Member) -> TargetGroup {
    let (scheme, address) = master.https.as_ref().map_or(("http", &master.http), |https| ("https", https));
    TargetGroup::new("master", address, &[("__scheme__", scheme)])
}

/// Unreachable agents stay, so that their `up` is 0. A drained one may have been switched off.
fn agents(state: &ClusterState) -> impl Iterator<Item = TargetGroup> {
    let rows = state.agents.values().filter(|row| {
        let is_retired = row.availability != AgentAvailability::Registered && state.is_drained(&row.info.id);
        !is_retired && !row.info.http.is_empty()
    });
    rows.map(|row| {
        let labels =
            [("hostname", row.info.hostname.as_str()), ("__meta_platformd_agent_id", row.info.id.as_str())];
        TargetGroup::new("agent", &row.info.http, &labels)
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
