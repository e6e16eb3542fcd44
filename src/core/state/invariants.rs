//! Invariants of the replicated state, checked by property tests and the simulator.

use std::collections::BTreeMap;

use super::index::ServicePorts;
use super::{ClusterState, RunRow, TaskRow};
use crate::domain::{AgentId, Goal, InstanceId, Reserved, Resources, role};

/// Describes every broken invariant.
pub fn broken_invariants(state: &ClusterState) -> Vec<String> {
    let mut broken = Vec::new();
    check_usage(state, &mut broken);
    check_indexes(state, &mut broken);
    check_references(state, &mut broken);
    broken.extend(state.kv.broken_invariants());
    broken.extend(state.broken_secret_invariants());
    check_runs(state, &mut broken);
    state.frameworks.check(state, &mut broken);
    broken
}

/// Used resources of an agent are the sum of its live tasks and its volumes, and no two tasks share a port.
fn check_usage(state: &ClusterState, broken: &mut Vec<String>) {
    let mut sums: BTreeMap<&AgentId, (Resources, Reserved)> = BTreeMap::new();
    for row in state.instances.values() {
        let Some(task) = row.occupying_task() else { continue };
        let (sum, reserved_part) = sums.entry(&task.agent).or_default();
        let ports_before = sum.ports.count();
        *sum = sum.plus(&task.resources);
        role::add(reserved_part, &task.reserved_part);
        if sum.ports.count() != ports_before + task.resources.ports.count() {
            broken.push(format!("task {} shares a port on agent {}", task.id, task.agent));
        }
    }
    for row in state.volumes.values() {
        let (sum, _) = sums.entry(&row.agent).or_default();
        sum.disk = sum.disk.plus(row.disk);
    }
    for row in state.volume_moves.running() {
        let (sum, _) = sums.entry(&row.to).or_default();
        *sum = sum.plus(&row.reserved);
    }
    for (id, agent) in state.agents.iter() {
        let (sum, reserved_part) = sums.remove(id).unwrap_or_default();
        if sum != agent.used {
            broken.push(format!("agent {id} has {:?} in use, but its tasks sum to {sum:?}", agent.used));
        }
        if reserved_part != agent.reserved_part {
            let recorded = &agent.reserved_part;
            broken.push(format!("agent {id} has {recorded:?} of its reservations in use, but its tasks sum to {reserved_part:?}"));
        }
    }
    broken.extend(sums.keys().map(|id| format!("tasks on unknown agent {id}")));
}

fn check_indexes(state: &ClusterState, broken: &mut Vec<String>) {
    let live = state.instances.values().filter(|row| row.is_live()).count();
    if state.by_agent.len() != live {
        broken.push(format!("index by agent has {} of {live} live instances", state.by_agent.len()));
    }
    let proxies = state.agents.values().filter(|row| row.has_reachable_proxy()).count();
    if state.proxies != proxies {
        broken.push(format!("{} proxies are counted, {proxies} exist", state.proxies));
    }
    if state.service_ports != ServicePorts::of(state.all_service_ports()) {
        broken.push(format!("index of service ports differs from the apps: {:?}", state.service_ports));
    }
    if state.roles != state.count_role_usage() {
        broken.push(format!("usage of roles differs from the instances: {:?}", state.roles));
    }
    if state.hosts != super::hosts::HostIndex::of(state) {
        broken.push(format!("index of host names differs from the apps: {:?}", state.hosts));
    }
    for row in state.instances.values() {
        if !row.id.as_str().starts_with(InstanceId::prefix(&row.app).as_str()) {
            broken.push(format!("instance {} is not named after its app {}", row.id, row.app));
        }
        let Some(task) = row.task.as_ref().filter(|task| task.is_live()) else { continue };
        if !state.by_agent.contains(&task.agent, &row.id) {
            broken.push(format!("instance {} is missing in the index by agent", row.id));
        }
    }
}

/// Every active run has an instance and is included in its job's count of active runs. A job has at most one run per
/// scheduled time and host.
fn check_runs(state: &ClusterState, broken: &mut Vec<String>) {
    for run in state.runs.values() {
        let desired = state.app_instances(&run.owner).filter(|row| row.goal == Goal::Running).count();
        if desired > 1 || state.app_instances(&run.owner).next().is_none() {
            broken.push(format!("run {} has {desired} instances", run.owner));
        }
    }
    for job in state.jobs.values() {
        let active = state.active_runs(&job.id).count();
        let history = state.job_histories.get(&job.id);
        let ended = history.iter().flat_map(|history| history.runs()).map(|run| (&run.cause, &run.host));
        let causes = state.active_runs(&job.id).map(|run| (&run.cause, &run.host)).chain(ended);
        let mut scheduled: Vec<_> =
            causes.filter_map(|(cause, host)| Some((cause.scheduled_time()?, host))).collect();
        scheduled.sort_unstable();
        if let Some([((_, due), _), ..]) = scheduled.windows(2).find(|pair| pair.first() == pair.last()) {
            broken.push(format!("job {} has two runs for {due}", job.id));
        }
        if usize::try_from(job.summary.active).ok() != Some(active) {
            broken.push(format!("job {} counts {} runs, not {active}", job.id, job.summary.active));
        }
    }
    let is_known = |run: &&std::sync::Arc<RunRow>| state.jobs.contains(&run.job);
    let unknown = state.runs.values().filter(|run| !is_known(run));
    broken.extend(unknown.map(|run| format!("the job of run {} is missing", run.owner)));
}

fn check_references(state: &ClusterState, broken: &mut Vec<String>) {
    for ((app, version), app_version) in state.versions.iter() {
        let mut files = app_version.spec.file_keys().map(|(_, file)| file);
        if let Some(file) = files.find(|file| state.kv.file(file).is_none()) {
            broken.push(format!("{app} has no value for key {} in version {version}", file.key));
        }
    }
    for (agent, _) in state.drains.iter() {
        if !state.agents.contains(agent) {
            broken.push(format!("unknown agent {agent} is draining"));
        }
        let desired = state.live_instances_on(agent).filter(|row| row.goal == Goal::Running);
        // As in `apply`, data and the limited runs of a migration stay.
        let moving = desired.filter(|row| !state.stays_with_data(row) && state.max_attempts(row).is_none());
        let staying = moving.filter(|row| !row.is_relocating());
        broken.extend(staying.map(|row| format!("instance {} stays on draining agent {agent}", row.id)));
    }
    for row in state.apps.values().filter(|row| state.current(&row.id).is_none()) {
        broken.push(format!("version {} of app {} is missing", row.version, row.id));
    }
    for row in state.instances.values() {
        if state.app_version_of(row).is_none() {
            broken.push(format!("version {} of instance {} is missing", row.version, row.id));
        }
        let named = |task: &TaskRow| task.id == crate::domain::TaskId::of(&row.id, task.attempt);
        if !row.task.as_ref().is_none_or(named) {
            broken.push(format!("instance {} has a task with another id", row.id));
        }
    }
    for deployment in state.deployments.values() {
        if usize::try_from(deployment.steps_done).is_ok_and(|done| done >= deployment.plan.steps.len()) {
            broken.push(format!("deployment {} is finished but not removed", deployment.id));
        }
    }
}
