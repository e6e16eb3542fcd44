//! Frameworks, their tasks and their executors, for operators. Commands, variables and data may hold secrets, and are left
//! out.

use super::cluster::{Cluster, allocated, container_status, sum};
use platformd_core::domain::framework::TaskUpdate;
use platformd_core::domain::{AgentId, FileContent};
use platformd_core::mesos::{self, Encoding, Id, Message, TaskState, operator};
use platformd_core::state::frameworks::{ExecutorRow, FrameworkRow, FrameworkTask, TaskSummary};
use platformd_core::state::{ClusterState, InstanceRow};

/// It was decoded before it was stored.
fn decoded<M: Message + Default>(encoded: &FileContent) -> M {
    Encoding::Protobuf.decode(encoded.as_bytes()).unwrap_or_default()
}

pub(super) fn framework(cluster: &Cluster, row: &FrameworkRow) -> operator::Framework {
    let is_connected = cluster.activity.connected.contains(&row.id);
    let offers = || cluster.activity.offers.iter().filter(|offer| offer.framework == row.id);
    let live = cluster.state.app_instances(&row.owner).filter_map(InstanceRow::occupying_task);
    operator::Framework {
        framework_info: decoded(&row.info.encoded),
        active: is_connected,
        connected: is_connected,
        recovered: false,
        registered_time: Some(row.subscribed_at.into()),
        unregistered_time: row.removed.map(|removal| removal.at.into()),
        offers: offers()
            .map(|offer| mesos::Offer {
                id: Id::new(&offer.id),
                framework_id: Id::new(&row.id),
                agent_id: Id::new(&offer.agent.id),
                hostname: offer.agent.hostname.clone(),
                resources: allocated(&offer.resources, &offer.role),
                allocation_info: Some(mesos::AllocationInfo { role: Some(offer.role.clone()) }),
                ..Default::default()
            })
            .collect(),
        allocated_resources: mesos::resources(&sum(live.map(|task| &task.resources))),
        offered_resources: mesos::resources(&sum(offers().map(|offer| &offer.resources))),
    }
}

/// Those that are not over, then the latest ones that are.
pub(super) fn tasks<'a>(state: &'a ClusterState, row: &'a FrameworkRow) -> impl Iterator<Item = mesos::Task> {
    let open = state.framework_tasks(row).filter(|it| !it.is_over()).map(move |it| task(state, it));
    open.chain(state.ended_framework_tasks(row).map(move |it| ended_task(state, row, it)))
}

fn status(state: &ClusterState, id: &str, agent: &AgentId, update: &TaskUpdate) -> mesos::TaskStatus {
    mesos::TaskStatus {
        task_id: Id::new(id),
        state: TaskState::from_name(update.state.as_str()).unwrap_or(TaskState::Unknown),
        agent_id: Some(Id::new(agent)),
        timestamp: Some(mesos::seconds(update.at)),
        healthy: update.healthy,
        labels: update.encoded.as_ref().and_then(|encoded| decoded::<mesos::TaskStatus>(encoded).labels),
        container_status: container_status(state, agent, &update.ip_addresses),
        ..Default::default()
    }
}

pub(super) fn task(state: &ClusterState, task: &FrameworkTask) -> mesos::Task {
    let definition = &task.definition;
    let info: mesos::TaskInfo = decoded(&definition.encoded);
    let status = status(state, &definition.id, &task.agent, &task.latest);
    mesos::Task {
        name: definition.name.clone(),
        task_id: Id::new(&definition.id),
        framework_id: Id::new(&task.framework),
        executor_id: definition.executor_id.as_ref().map(Id::new),
        agent_id: Id::new(&task.agent),
        state: status.state,
        resources: allocated(&definition.resources, task.role()),
        statuses: vec![status],
        labels: info.labels,
        discovery: info.discovery,
        container: info.container.map(|container| without_parameters(*container)),
        user: definition.version.spec.user.clone(),
    }
}

/// They may set variables.
fn without_parameters(mut container: mesos::ContainerInfo) -> mesos::ContainerInfo {
    container.docker.iter_mut().for_each(|docker| docker.parameters.clear());
    container
}

pub(super) fn ended_task(state: &ClusterState, row: &FrameworkRow, task: &TaskSummary) -> mesos::Task {
    let status = status(state, &task.id, &task.agent, &task.update);
    mesos::Task {
        name: task.name.clone(),
        task_id: Id::new(&task.id),
        framework_id: Id::new(&row.id),
        executor_id: task.executor_id.as_ref().map(Id::new),
        agent_id: Id::new(&task.agent),
        state: status.state,
        resources: allocated(&task.resources, &task.role),
        statuses: vec![status],
        ..Default::default()
    }
}

/// `None` if it has ended.
pub(super) fn executor(state: &ClusterState, row: &ExecutorRow) -> Option<operator::Executor> {
    let instance = state.instances.get(&row.instance).filter(|instance| instance.is_live())?;
    let info: mesos::ExecutorInfo = decoded(&row.definition.encoded);
    let executor_info = mesos::ExecutorInfo {
        framework_id: Some(Id::new(&row.framework)),
        resources: allocated(&row.definition.resources, state.role_of(instance)),
        command: None,
        data: None,
        container: info.container.map(without_parameters),
        ..info
    };
    Some(operator::Executor { executor_info, agent_id: Id::new(&row.agent) })
}
