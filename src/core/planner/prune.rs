//! Lets a deployment delete the apps that it omits last, so that they still run if it fails.

use std::collections::BTreeSet;

use super::replaces_instances;
use crate::domain::group::is_in_group;
use crate::domain::{Action, ActionKind, AppId, AppVersion, Plan, PortDemand, RunSpec, Scalar, Step};
use crate::state::{AppChange, ClusterState, DeploymentRow};

/// Whether a later step of a running deployment deletes the app.
pub(super) fn awaits_removal(state: &ClusterState, app: &AppId) -> bool {
    let mut actions = state.app_deployments(app).flat_map(DeploymentRow::actions);
    state.apps.contains(app) && actions.any(|action| action.app == *app && action.kind == ActionKind::Stop)
}

/// Takes removals out of `changes`, and moves their steps to the end of `plan`. Returns their apps.
pub fn postpone_removals(
    state: &ClusterState,
    plan: &mut Plan,
    changes: &mut Vec<AppChange>,
) -> BTreeSet<AppId> {
    let replaced = changes.iter().filter(|change| replaces_instances(state, change));
    let successors: Vec<&AppVersion> = replaced.filter_map(|change| change.content.as_deref()).collect();
    let removed = changes.iter().filter(|change| change.content.is_none());
    let removed: Vec<&AppVersion> = removed.filter_map(|change| state.current(&change.app)).collect();
    if removed.is_empty() {
        return BTreeSet::new();
    }
    // The same request again leaves the removals to the deployment that it has started.
    let is_repeated =
        removed.len() == changes.len() && removed.iter().all(|old| awaits_removal(state, &old.app));
    if is_repeated {
        plan.steps.clear();
        changes.clear();
        return BTreeSet::new();
    }
    if successors.is_empty() || !has_room(state, &successors) {
        return BTreeSet::new();
    }
    let can_wait = |old: &&AppVersion| {
        // Without the deployment that this one replaces, the app would start before those that it needs.
        let is_deploying =
            state.app_deployments(&old.app).next().is_some() && !awaits_removal(state, &old.app);
        !is_deploying && !successors.iter().any(|new| needs_place_of(state, new, old))
    };
    let postponed: BTreeSet<AppId> =
        removed.into_iter().filter(can_wait).map(|old| old.app.clone()).collect();
    changes.retain(|change| !postponed.contains(&change.app));
    let mut last_steps = Vec::new();
    for step in &mut plan.steps {
        let actions: Vec<Action> =
            step.actions.extract_if(.., |action| postponed.contains(&action.app)).collect();
        last_steps.push(Step { actions });
    }
    plan.steps.extend(last_steps);
    plan.steps.retain(|step| !step.actions.is_empty());
    postponed
}

/// Estimates whether the new instances fit beside all that run. The numbers ignore constraints.
fn has_room(state: &ClusterState, successors: &[&AppVersion]) -> bool {
    let usable =
        state.agents.values().filter(|agent| agent.can_run_tasks() && !state.drains.contains(&agent.info.id));
    let mut free: Vec<[u64; 4]> = usable
        .map(|agent| agent.available_amounts())
        .map(|free| [free.cpus, free.mem, free.disk, free.gpus].map(Scalar::thousandths))
        .collect();
    for AppVersion { app, spec, .. } in successors {
        let needed = [spec.cpus, spec.mem, spec.disk, spec.gpus].map(Scalar::thousandths);
        // An upgrade makes room by itself, by stopping its own instances.
        let running = state.current(app).map_or(0, |current| current.spec.instances);
        let mut missing = u64::from(spec.instances.saturating_sub(running));
        let top_group = app.as_str().split('/').nth(1).unwrap_or_default();
        if missing > 0 && (state.quotas.contains(&spec.role) || state.quotas.contains(top_group)) {
            return false;
        }
        for agent in &mut free {
            let slots = agent.iter().zip(needed).filter_map(|(free, needed)| free.checked_div(needed));
            let placed = slots.fold(missing, u64::min);
            agent.iter_mut().zip(needed).for_each(|(free, needed)| *free -= placed * needed);
            missing -= placed;
        }
        if missing > 0 {
            return false;
        }
    }
    true
}

/// Whether `new` gains data, a port or a name that `old` has.
fn needs_place_of(state: &ClusterState, new: &AppVersion, old: &AppVersion) -> bool {
    let had = state.current(&new.app).map(claims).unwrap_or_default();
    let taken = claims(old);
    is_in_group(new.app.as_str(), old.app.as_str())
        || is_in_group(old.app.as_str(), new.app.as_str())
        || claims(new).difference(&had).any(|claim| taken.contains(claim))
}

/// What two apps cannot have at the same time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim<'a> {
    Directory(&'a str),
    ServicePort(u16),
    HostPort(u16),
    /// An app on the host's network may listen on ports that it does not declare.
    UndeclaredPorts,
    Route(String),
    Name(String),
}

fn claims(version: &AppVersion) -> BTreeSet<Claim<'_>> {
    let spec: &RunSpec = &version.spec;
    let host_paths = spec.data().into_iter().flat_map(crate::domain::AppData::host_paths);
    let mut claims: BTreeSet<Claim<'_>> =
        spec.written_directories().chain(host_paths).map(Claim::Directory).collect();
    for port in spec.ports() {
        if port.service_port != 0 {
            claims.insert(Claim::ServicePort(port.service_port));
        }
        if let Some(PortDemand::Exactly(number)) = port.host_port.map(|host| host.demand) {
            claims.insert(Claim::HostPort(number));
        }
    }
    if spec.is_host_network() && spec.ports().next().is_none() {
        claims.insert(Claim::UndeclaredPorts);
    }
    claims.extend(spec.port_hosts().iter().map(|host| Claim::Route(host.route.to_string())));
    claims.extend(spec.project_names(&version.app).into_iter().map(Claim::Name));
    claims
}
