//! `GET /v1/hosts`, and what `explain` says about host names and the labels of ports.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::read_for_optional_app;
use crate::context::Context;
use crate::error::ApiError;
use crate::server::extract::Query;
use platformd_base::env::blocking;
use platformd_core::domain::{AppId, Level, PortProtocol, RunSpec, validate};
use platformd_core::endpoints::{HostList, Ingresses};
use platformd_core::state::ClusterState;
use platformd_master::service::ServiceError;

/// Maximum number of notes of each kind about one app.
const NOTES_MAX: usize = 10;

/// Labels of marathon-lb that the proxies follow, without `HAPROXY_{n}_`.
const KNOWN_LB_LABELS: [&str; 6] = ["GROUP", "VHOST", "PATH", "REDIRECT_TO_HTTPS", "MODE", "ENABLED"];

pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let ingresses = context.ingresses(&view).ok_or(ServiceError::NotLeader)?;
    let work = move || match &app {
        Some(app) => ingresses.hosts_of(&view, app),
        None => view.apps.iter().flat_map(|(app, _)| ingresses.hosts_of(&view, app)).collect(),
    };
    Ok(Json(HostList { hosts: blocking(work).await }).into_response())
}

/// For `explain`. A standby knows nothing about the ingresses.
pub(crate) fn host_notes(context: &Context, state: &ClusterState, app: &AppId) -> Vec<String> {
    let Some(spec) = state.current(app).map(|current| &current.spec) else { return Vec::new() };
    let ingresses = context.ingresses(state);
    let hosts = ingresses.as_ref().map(|it| it.hosts_of(state, app)).unwrap_or_default();
    let hosts = hosts
        .into_iter()
        .filter(|host| host.is_from_label)
        .filter_map(|host| Some(format!("host {}{} {}", host.host, host.path, host.problem?.message)));
    let invalid = validate::port_labels([], spec).into_iter().map(|it| format!("invalid label {it}"));
    let udp = spec.ports().filter(|port| {
        let is_unserved = port.transport == PortProtocol::Udp && spec.traffic_mode(port).is_none();
        is_unserved && port.host_port.is_some() && spec.marathon_lb_group(port.index).is_none()
    });
    let udp = udp.map(|port| {
        let (number, index) = (port.service_port, port.index);
        format!(
            "service port {number} is for UDP, and is not served; set the label PLATFORMD_{index}_MODE=udp"
        )
    });
    let notes = hosts.take(NOTES_MAX).chain(invalid.take(NOTES_MAX)).chain(udp.take(NOTES_MAX));
    notes.chain(marathon_lb_notes(state, spec, &ingresses.unwrap_or_default())).collect()
}

fn marathon_lb_notes(state: &ClusterState, spec: &RunSpec, ingresses: &Ingresses) -> Vec<String> {
    let labels = spec.marathon_lb_labels().collect::<Vec<_>>().join(", ");
    let is_served = |index: &usize| {
        state.level() >= Level::INGRESS
            && spec.marathon_lb_group(*index).is_some_and(|it| ingresses.serves_group(it))
    };
    let in_groups =
        spec.ports().map(|port| port.index).filter(|index| spec.marathon_lb_group(*index).is_some());
    let (served, left): (Vec<usize>, Vec<usize>) = in_groups.partition(is_served);
    let mut notes = Vec::new();
    if !left.is_empty() {
        notes.push(format!(
            "service ports with the label {labels} are left to marathon-lb; remove it to open them on the agents"
        ));
    }
    let restrictions = served.iter().filter_map(|index| spec.marathon_lb_restriction(*index)).take(NOTES_MAX);
    notes.extend(restrictions.map(|label| format!("agents do not serve the port with the label {label}")));
    let is_ignored = |name: &&str| {
        let ending = name
            .strip_prefix("HAPROXY")
            .map(|rest| rest.trim_start_matches(|it: char| it == '_' || it.is_ascii_digit()));
        ending.is_some_and(|ending| !KNOWN_LB_LABELS.contains(&ending))
    };
    let ignored: Vec<&str> =
        spec.labels.keys().map(String::as_str).filter(is_ignored).take(NOTES_MAX).collect();
    if !served.is_empty() && !ignored.is_empty() {
        notes.push(format!("agents do not follow these labels of marathon-lb: {}", ignored.join(", ")));
    }
    notes
}
