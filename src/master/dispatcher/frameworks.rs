//! Builds the [`TaskLaunch`] of a framework's task or executor.

use std::collections::BTreeMap;

use super::launch::launch;
use platformd_core::domain::{ExecutorLaunch, RunSpec, TaskId, TaskLaunch};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// `None` if the framework was removed.
pub(super) fn launch_of(
    state: &ClusterState,
    row: &InstanceRow,
    task: &TaskRow,
    spec: &RunSpec,
) -> Option<TaskLaunch> {
    let frameworks = &state.frameworks;
    let mut env = BTreeMap::new();
    let (framework, executor_id, executor) = if let Some(known) = frameworks.tasks.get(&row.id) {
        let definition = &known.definition;
        let executor = known.executor.as_ref().map(|executor| ExecutorLaunch::Task {
            executor: TaskId::of(executor, 1),
            task_id: definition.id.clone(),
            task_info: definition.encoded.clone(),
        });
        env.insert("MESOS_TASK_ID".to_owned(), definition.id.clone());
        (&known.framework, definition.executor_id.as_ref().unwrap_or(&definition.id), executor)
    } else {
        let known = frameworks.executors.get(&row.id)?;
        let executor = ExecutorLaunch::Executor {
            framework_id: known.framework.to_string(),
            executor_id: known.definition.id.clone(),
            framework_info: frameworks.active(&known.framework)?.info.encoded.clone(),
            executor_info: known.definition.encoded.clone(),
        };
        (&known.framework, &known.definition.id, Some(executor))
    };
    env.insert("MESOS_FRAMEWORK_ID".to_owned(), framework.to_string());
    env.insert("MESOS_EXECUTOR_ID".to_owned(), executor_id.clone());
    env.insert("MESOS_SLAVE_ID".to_owned(), task.agent.to_string());
    env.insert("HOST".to_owned(), task.hostname.clone());
    env.extend(spec.env.clone());
    let (resources, executor) = (task.resources.clone(), executor.map(Box::new));
    Some(TaskLaunch { env, resources, executor, ..launch(state, row, task, spec, &task.ports)? })
}
