//! What `explain` says about the service ports, host names and certificates of an app.

use crate::context::Context;
use platformd_core::domain::{AppId, PortProtocol, RunSpec, validate};
use platformd_core::endpoints::{Ingresses, PortConflict, RoutingTable};
use platformd_core::state::ClusterState;
use platformd_master::service::status::{by_port, closed_port_note, summarize_hostnames};
use platformd_master::service::{HostStatus, host_statuses};

/// Maximum number of notes of each kind about one app.
const NOTES_MAX: usize = 10;

/// Maximum number of hosts with a note about their certificate.
const CERTIFICATE_NOTES_MAX: usize = 20;

/// Labels of marathon-lb that the proxies follow, without `HAPROXY_{n}_`.
const KNOWN_LB_LABELS: [&str; 9] = [
    "GROUP",
    "VHOST",
    "PATH",
    "REDIRECT_TO_HTTPS",
    "MODE",
    "ENABLED",
    "STICKY",
    "AUTH",
    "BACKEND_NETWORK_ALLOWED_ACL",
];

/// Notes on service ports that another app uses or on which proxies do not listen, and on instances that cannot
/// stop because a proxy may still send them requests. A standby reports only the port conflicts.
pub(super) fn proxy_notes(context: &Context, state: &ClusterState, app: &AppId) -> Vec<String> {
    let ports = state.current(app).map(|app_version| app_version.spec.routed_ports()).unwrap_or_default();
    let table = RoutingTable::of_app(state, app);
    let conflicts = table.conflicts().filter(|conflict| conflict.app == app && conflict.group.is_none()).map(
        |conflict| {
            let PortConflict { service_port, used_by, .. } = conflict;
            format!("service port {service_port} leads to {used_by}, which had it first; choose another one")
        },
    );
    let Some(closed) = context.closed_ports().map(by_port) else { return conflicts.collect() };
    let drains = state.app_instances(app).filter_map(|row| row.task.as_ref()?.drain.as_ref());
    let waiting = drains.map(|drain| drain.index).max().and_then(|index| {
        let behind = context.availability.agents_with_stale_routes(state, index);
        let names = summarize_hostnames(state, behind.iter())?;
        Some(format!("instances cannot stop until {names} has confirmed that it sends them no more requests"))
    });
    let closed_ports = ports.iter().filter_map(|port| closed_port_note(state, &closed, port.service_port));
    conflicts.chain(closed_ports).chain(waiting).collect()
}

/// A standby knows nothing about the ingresses.
pub(super) fn host_notes(context: &Context, state: &ClusterState, app: &AppId) -> Vec<String> {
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
    let ingresses = ingresses.unwrap_or_default();
    let passwords = spec.password_secrets().filter_map(|(index, secret)| {
        Some(format!(
            "service port {} {}",
            spec.ports().nth(index)?.service_port,
            ingresses.password_problem(&secret)?
        ))
    });
    let notes = hosts.take(NOTES_MAX).chain(invalid.take(NOTES_MAX)).chain(udp.take(NOTES_MAX));
    notes.chain(passwords.take(NOTES_MAX)).chain(marathon_lb_notes(spec, &ingresses)).collect()
}

fn marathon_lb_notes(spec: &RunSpec, ingresses: &Ingresses) -> Vec<String> {
    let labels = spec.marathon_lb_labels().collect::<Vec<_>>().join(", ");
    let is_served =
        |index: &usize| spec.marathon_lb_group(*index).is_some_and(|it| ingresses.serves_group(it));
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
    notes.extend(restrictions.map(|label| {
        let advice = if label.ends_with("_AUTH") { "; give it a hash from 'htpasswd -nB USER'" } else { "" };
        format!("agents do not serve the port with the label {label}{advice}")
    }));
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

/// Why hosts of an app have no trusted certificate. The caller must be allowed to see the app.
pub(super) fn certificate_notes(context: &Context, app: &AppId) -> Vec<String> {
    let state = context.store().snapshot();
    let mut hosts = host_statuses(&state, [app], context.now());
    hosts.sort_by_key(|status| !status.needs_attention());
    hosts.iter().filter_map(HostStatus::note).take(CERTIFICATE_NOTES_MAX).collect()
}
