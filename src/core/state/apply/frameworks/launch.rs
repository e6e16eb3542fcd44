//! Launches the tasks of a framework, and their executors.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::domain::framework::{ExecutorDefinition, FrameworkTaskState, TaskUpdate};
use crate::domain::{
    ANY_ROLE, AcceptedRoles, AgentId, AppId, FrameworkId, Goal, InstanceId, Resources, SpecVersion,
};
use crate::state::apply::instances::insert_pending;
use crate::state::apply::{Recorder, tasks};
use crate::state::frameworks::{
    ExecutorRow, FrameworkRefusal, FrameworkTask, LaunchFrameworkTasks, LaunchRefusal, NewTask,
    UNACKNOWLEDGED_ENDS_MAX,
};
use crate::state::{AgentAvailability, ClusterState, Placement, Refusal, TaskRow};

/// Whose tasks go where. The ids share the memory of those in the state, which makes them fast to compare.
struct Target<'a> {
    framework: FrameworkId,
    owner: AppId,
    agent: AgentId,
    boot_id: &'a str,
}

pub(super) fn launch(state: &mut ClusterState, command: &LaunchFrameworkTasks, record: &mut Recorder) {
    let Some(row) = state.frameworks.active(&command.framework).filter(|row| row.owner == command.owner)
    else {
        return record.refuse(Refusal::Framework(FrameworkRefusal::Removed));
    };
    let target = Target {
        framework: row.id.clone(),
        owner: row.owner.clone(),
        agent: state.agents.key(&command.agent).unwrap_or(&command.agent).clone(),
        boot_id: &command.incarnation.boot_id,
    };
    for task in &command.tasks {
        if let Err(cause) = launch_task(state, &target, task, record) {
            let instance = task.instance.clone();
            record.refuse(Refusal::Framework(FrameworkRefusal::Task { instance, cause }));
        }
    }
}

fn launch_task(
    state: &mut ClusterState,
    target: &Target<'_>,
    new: &NewTask,
    record: &mut Recorder,
) -> Result<(), LaunchRefusal> {
    let (Target { framework, owner, agent, .. }, definition) = (target, &new.definition);
    if let Some(known) = state.frameworks.task(owner, &definition.id) {
        let is_repeated = known.definition.encoded == definition.encoded;
        return if is_repeated { Ok(()) } else { Err(LaunchRefusal::DuplicateId(definition.id.clone())) };
    }
    if state.frameworks.ended.get(owner).is_some_and(|ended| ended.unacknowledged >= UNACKNOWLEDGED_ENDS_MAX)
    {
        return Err(LaunchRefusal::TooManyUnacknowledged);
    }
    let running = new.executor.as_ref().map(|(_, executor)| running_executor(state, target, executor));
    let running = running.transpose()?.flatten();
    let new_executor = new.executor.as_ref().filter(|_| running.is_none());
    let role = &definition.version.spec.role;
    let of_executor = new_executor.map(|(_, executor)| executor.resources.clone()).unwrap_or_default();
    check_capacity(state, target, role, [&definition.resources, &of_executor])?;

    if let Some((instance, executor)) = new_executor {
        let row = ExecutorRow {
            instance: instance.clone(),
            framework: framework.clone(),
            owner: owner.clone(),
            agent: agent.clone(),
            definition: Arc::clone(executor),
        };
        state.frameworks.executors.insert(instance.clone(), row);
        place(state, target, instance, role, (&executor.resources, &executor.ports), record);
    }
    let task = FrameworkTask {
        instance: new.instance.clone(),
        framework: framework.clone(),
        owner: owner.clone(),
        agent: agent.clone(),
        executor: running.or_else(|| new_executor.map(|(instance, _)| instance.clone())),
        definition: Arc::clone(definition),
        launched_at: state.now,
        latest: Arc::new(TaskUpdate::of_master(FrameworkTaskState::Staging, None, "", state.now)),
        unacknowledged: VecDeque::new(),
        executor_update_number: 0,
        stop_reason: None,
        kill_grace: None,
    };
    state.frameworks.by_id.insert(task.key(), new.instance.clone());
    state.frameworks.tasks.insert(new.instance.clone(), task);
    place(state, target, &new.instance, role, (&definition.resources, &definition.ports), record);
    Ok(())
}

/// The instance of the executor with this id on the agent, if there is one.
fn running_executor(
    state: &ClusterState,
    target: &Target<'_>,
    executor: &ExecutorDefinition,
) -> Result<Option<InstanceId>, LaunchRefusal> {
    let mut rows = state.executors_on(&target.agent, &target.owner);
    let Some(row) = rows.find(|row| row.definition.id == executor.id) else { return Ok(None) };
    let instance = state.instances.get(&row.instance).filter(|instance| instance.goal == Goal::Running);
    if instance.and_then(|instance| instance.task.as_ref()).is_none_or(TaskRow::is_stopping) {
        return Err(LaunchRefusal::ExecutorStopping(executor.id.clone()));
    }
    if row.definition.encoded != executor.encoded {
        return Err(LaunchRefusal::OtherExecutor(executor.id.clone()));
    }
    Ok(Some(row.instance.clone()))
}

/// Checks everything that [`place`] relies on, for a task and its executor.
fn check_capacity(
    state: &ClusterState,
    target: &Target<'_>,
    role: &str,
    [task, executor]: [&Resources; 2],
) -> Result<(), LaunchRefusal> {
    let agent = state.agents.get(&target.agent).ok_or(LaunchRefusal::AgentRemoved)?;
    if agent.availability != AgentAvailability::Registered || agent.info.incarnation.boot_id != target.boot_id
    {
        return Err(LaunchRefusal::AgentDisconnected);
    }
    if state.drains.contains(&target.agent) {
        return Err(LaunchRefusal::AgentDraining);
    }
    let of_role = agent.pools().map(|pools| pools.available_to(&AcceptedRoles::of([ANY_ROLE, role])));
    let free = of_role.unwrap_or_else(|| agent.available());
    let needed = task.plus(executor);
    if !free.contains(executor) || !free.minus(executor).contains(task) {
        return Err(LaunchRefusal::NoCapacity(Box::new((needed, free))));
    }
    state.check_quota(role, &needed).map_err(|exceeded| LaunchRefusal::Quota(exceeded.to_string()))
}

/// Takes what is reserved for the role first.
fn place(
    state: &mut ClusterState,
    target: &Target<'_>,
    instance: &InstanceId,
    role: &str,
    (resources, ports): (&Resources, &[u16]),
    record: &mut Recorder,
) {
    let pools = state.agents.get(&target.agent).and_then(|agent| agent.pools());
    let reserved_part =
        pools.map(|pools| pools.split_reserved(resources, &AcceptedRoles::of([ANY_ROLE, role])));
    let placement = Placement {
        instance: instance.clone(),
        attempt: 1,
        agent: target.agent.clone(),
        ports: ports.to_vec(),
        resources: resources.clone(),
        reserved_part: reserved_part.unwrap_or_default(),
    };
    insert_pending(state, &target.owner, SpecVersion(state.now), instance, record);
    if let Err(refusal) = tasks::launch_one(state, &placement, record) {
        // Nothing else would place the instance. Its removal gives the framework a final update.
        record.refuse(refusal);
        crate::state::apply::instances::remove(state, instance, record);
    }
}
