//! Describes the service ports on which the proxies of agents do not listen.

use std::collections::BTreeMap;

use platformd_core::domain::{AgentId, AppId};
use platformd_core::endpoints::{ClosedPort, RoutingTable};
use platformd_core::responses::agents::summarize_hostnames;
use platformd_core::state::ClusterState;

/// Agents whose proxies do not listen on a service port, with the reason.
pub type ClosedPorts = BTreeMap<u16, Vec<(AgentId, String)>>;

pub fn by_port(closed: Vec<(AgentId, ClosedPort)>) -> ClosedPorts {
    let mut ports = ClosedPorts::new();
    for (agent, closed) in closed {
        ports.entry(closed.service_port).or_default().push((agent, closed.reason));
    }
    ports
}

pub fn hostname<'a>(state: &'a ClusterState, agent: &'a AgentId) -> &'a str {
    state.agents.get(agent).map_or(agent.as_str(), |row| row.info.hostname.as_str())
}

pub fn closed_port_note(state: &ClusterState, closed: &ClosedPorts, port: u16) -> Option<String> {
    let agents = closed.get(&port)?;
    let names = summarize_hostnames(state, agents.iter().map(|(agent, _)| agent))?;
    let (_, reason) = agents.first()?;
    Some(format!("service port {port} is closed on {names}: {reason}"))
}

/// One note per service port on which proxies do not listen, each with the first app that uses the port.
pub(super) fn closed_port_notes(
    state: &ClusterState,
    closed: Vec<(AgentId, ClosedPort)>,
) -> Vec<(AppId, String)> {
    let closed = by_port(closed);
    let note = |port: &u16| {
        let app = state.apps_with_service_port(*port).first()?;
        Some((app.clone(), closed_port_note(state, &closed, *port)?))
    };
    closed.keys().filter_map(note).chain(later_claims(state)).collect()
}

/// Apps whose service port leads to another app. That one is not named, since it may be of another scope.
fn later_claims(state: &ClusterState) -> impl Iterator<Item = (AppId, String)> {
    let is_started = |app: &AppId| state.current(app).is_some_and(|it| it.spec.instances > 0);
    let late = state.apps.iter().filter(move |(app, row)| !row.late_ports.is_empty() && is_started(app));
    late.filter_map(|(app, _)| {
        let table = RoutingTable::of_app(state, app);
        let port = table.conflicts().find(|it| it.app == app && it.group.is_none())?.service_port;
        Some((
            app.clone(),
            format!("service port {port} leads to another app, which had it first; choose another"),
        ))
    })
}
