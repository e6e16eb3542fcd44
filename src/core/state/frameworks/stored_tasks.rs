//! The form that the tasks of one launch have in the log. They often differ only in their ids, so a task that is like the
//! previous one does not repeat its definition, nor that of its executor.

use std::borrow::Cow;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::NewTask;
use crate::domain::framework::{ExecutorDefinition, TaskDefinition};
use crate::domain::{FileContent, InstanceId};

/// Has either `definition` or `like_previous`.
#[derive(Serialize, Deserialize)]
struct StoredTask<'a> {
    instance: Cow<'a, InstanceId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    definition: Option<Arc<TaskDefinition>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    executor: Option<(InstanceId, Arc<ExecutorDefinition>)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    like_previous: Option<Difference<'a>>,
}

/// The id, the name and the message of a task, and the instance for its executor.
type Difference<'a> = (Cow<'a, str>, Cow<'a, str>, Cow<'a, FileContent>, Option<InstanceId>);

pub(super) fn serialize<S: Serializer>(tasks: &[NewTask], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(tasks.iter().enumerate().map(|(at, task)| {
        let previous = at.checked_sub(1).and_then(|at| tasks.get(at));
        let instance = Cow::Borrowed(&task.instance);
        if !previous.is_some_and(|previous| is_like(task, previous)) {
            let (definition, executor) = (Some(Arc::clone(&task.definition)), task.executor.clone());
            return StoredTask { instance, definition, executor, like_previous: None };
        }
        let TaskDefinition { id, name, encoded, .. } = &*task.definition;
        let executor = task.executor.as_ref().map(|(instance, _)| instance.clone());
        let like_previous = Some((id.into(), name.into(), Cow::Borrowed(encoded), executor));
        StoredTask { instance, definition: None, executor: None, like_previous }
    }))
}

fn is_like(task: &NewTask, other: &NewTask) -> bool {
    // A new field does not compile until it is listed.
    let TaskDefinition {
        id: _,
        name: _,
        encoded: _,
        executor_id,
        resources,
        ports,
        version,
        completion_time_max,
    } = &*task.definition;
    let [own_executor, other_executor] = [task, other].map(|it| it.executor.as_ref().map(|(_, it)| it));
    let other = &*other.definition;
    (executor_id, resources, ports) == (&other.executor_id, &other.resources, &other.ports)
        && (version, completion_time_max) == (&other.version, &other.completion_time_max)
        && own_executor == other_executor
}

/// Equal versions share their memory, which is most of that of a task.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<NewTask>, D::Error> {
    let stored = Vec::<StoredTask<'_>>::deserialize(deserializer)?;
    let mut tasks: Vec<NewTask> = Vec::with_capacity(stored.len());
    for StoredTask { instance, definition, executor, like_previous } in stored {
        let (definition, executor) = match (definition, like_previous, tasks.last()) {
            (Some(mut definition), None, previous) => {
                let version = previous.map(|previous| &previous.definition.version);
                if let Some(same) = version.filter(|version| **version == definition.version) {
                    Arc::make_mut(&mut definition).version = Arc::clone(same);
                }
                (definition, executor)
            }
            (None, Some((id, name, encoded, executor)), Some(previous)) => {
                let like = &*previous.definition;
                let definition = TaskDefinition {
                    id: id.into_owned(),
                    name: name.into_owned(),
                    executor_id: like.executor_id.clone(),
                    resources: like.resources.clone(),
                    ports: like.ports.clone(),
                    version: Arc::clone(&like.version),
                    completion_time_max: like.completion_time_max,
                    encoded: encoded.into_owned(),
                };
                (Arc::new(definition), executor.zip(previous.executor.as_ref().map(|(_, it)| Arc::clone(it))))
            }
            _ => return Err(D::Error::missing_field("definition")),
        };
        tasks.push(NewTask { instance: instance.into_owned(), definition, executor });
    }
    Ok(tasks)
}
