//! UDP ports that a part of their project cannot reach, because only TCP passes between hosts.

use std::collections::BTreeSet;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{AgentInfo, AppId};
use platformd_core::state::ClusterState;

const PROBLEMS_MAX: usize = 20;
/// Web servers publish it for visitors, and its clients fall back to TCP.
const HTTP3_PORT: u16 = 443;

pub(super) fn problems(state: &ClusterState, only: Option<&AppId>) -> Vec<Problem> {
    state.apps_at(only).filter_map(|app| problem(state, app)).take(PROBLEMS_MAX).collect()
}

fn problem(state: &ClusterState, app: &AppId) -> Option<Problem> {
    let spec = |app: &AppId| state.current(app).map(|it| &it.spec).filter(|it| it.is_on_project_network());
    let port = spec(app)?.udp_ports().into_iter().find(|port| *port != HTTP3_PORT)?;
    // Agents without a peer port share one host.
    let host = |agent: &AgentInfo| agent.projects.peer_port.map(|_| agent.id.clone());
    let served = Some(agents(state, app).map(host).collect::<BTreeSet<_>>()).filter(|it| !it.is_empty())?;
    let is_client = |other: &&AppId| *other != app && other.parent() == app.parent() && spec(other).is_some();
    let clients = state.apps_in_group(app.parent()).filter(is_client);
    let mut tasks = clients.flat_map(|client| agents(state, client).map(move |it| (client, it)));
    let (client, agent) = tasks.find(|(_, agent)| !served.contains(&host(agent)))?;
    let message = format!(
        "{client} on {} cannot reach its UDP port {port} by name: only TCP passes between hosts; keep both on one host \
         with a constraint",
        agent.hostname
    );
    Some(Problem::new(ProblemCode::UdpPortUnreachable, Subject::App(app.to_string()), message))
}

fn agents<'a>(state: &'a ClusterState, app: &'a AppId) -> impl Iterator<Item = &'a AgentInfo> {
    let tasks = state.app_instances(app).filter_map(|row| row.task.as_ref());
    let tasks =
        tasks.filter(|task| task.is_live() && !task.is_stopping() && task.unreachable_since.is_none());
    tasks.filter_map(|task| Some(&*state.agents.get(&task.agent)?.info))
}
