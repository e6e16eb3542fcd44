//! The endpoints of a Mesos agent that monitoring tools read.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{files, read_range};
use crate::core::record::TaskRecord;
use crate::driver::limits::Limits;
use crate::driver::{SANDBOX, TaskDriver};
use crate::executors::ExecutorHost;
use crate::view::AgentView;
use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_base::telemetry::Registry;
use platformd_core::domain::{ExecutorLaunch, Owner, ResourceKind, Resources, TaskId, TaskState, Timestamp};
use platformd_core::mesos::endpoints::{self, fields, merged};
use platformd_core::mesos::{self, Encoding, Id};

/// Maximum number of tasks that are measured concurrently.
const CONCURRENT_MAX: usize = 16;

pub struct MesosEndpoints {
    pub host: Arc<ExecutorHost>,
    pub view: Arc<AgentView>,
    pub driver: Arc<dyn TaskDriver>,
    pub registry: Arc<Registry>,
}

type Context = State<Arc<MesosEndpoints>>;

/// A task as Mesos would have named it. One that the agent runs itself is also its own executor.
struct Named<'a> {
    record: &'a TaskRecord,
    framework_id: String,
    framework_name: String,
    executor_id: String,
    task_id: String,
}

impl MesosEndpoints {
    pub fn router(self) -> Router {
        let routes = [
            ("/health", get(|| async {})),
            ("/version", get(|| async { Json(fields(&mesos::version_info())) })),
            ("/state", get(show_state)),
            ("/state.json", get(show_state)),
            ("/metrics/snapshot", get(show_metrics)),
            ("/monitor/statistics", get(show_statistics)),
            ("/monitor/statistics.json", get(show_statistics)),
            ("/files/browse", get(browse)),
            ("/files/read", get(read)),
            (
                "/api/v1",
                post(|| async {
                    (StatusCode::NOT_IMPLEMENTED, "use 'platformd exec' or 'platformd logs'\n")
                }),
            ),
        ];
        let mut router = Router::new();
        for (path, handler) in routes {
            router = router.route(path, handler.clone()).route(&format!("/slave(1){path}"), handler);
        }
        router.with_state(Arc::new(self))
    }

    fn live_records(&self) -> Vec<TaskRecord> {
        self.view.tasks().into_iter().filter(|record| !record.is_ended()).collect()
    }

    fn name<'a>(&self, record: &'a TaskRecord) -> Named<'a> {
        let (launch, own) = (&record.launch, record.task().as_str());
        let is_of_framework =
            record.task().app().is_some_and(|app| matches!(app.owner(), Owner::Framework(_)));
        let variable = |name: &str| launch.env.get(name).filter(|_| is_of_framework).cloned();
        let cluster = || self.view.last_fence().map(|fence| fence.cluster.to_string()).unwrap_or_default();
        Named {
            record,
            framework_id: variable("MESOS_FRAMEWORK_ID").unwrap_or_else(cluster),
            framework_name: if is_of_framework { launch.app.clone() } else { "marathon".to_owned() },
            executor_id: variable("MESOS_EXECUTOR_ID").unwrap_or_else(|| own.to_owned()),
            task_id: variable("MESOS_TASK_ID").unwrap_or_else(|| own.to_owned()),
        }
    }

    fn task_json(&self, named: &Named<'_>) -> Value {
        let Named { record, .. } = named;
        let (state, timestamp) = (record.status.state.into(), Some(mesos::seconds(record.status.at)));
        let name = match record.launch.executor.as_deref() {
            Some(ExecutorLaunch::Task { task_info, .. }) => {
                Encoding::Protobuf.decode::<mesos::TaskInfo>(task_info.as_bytes()).unwrap_or_default().name
            }
            _ if named.framework_name == "marathon" => mesos::marathon_task_name(&record.launch.app),
            _ => named.task_id.clone(),
        };
        endpoints::task(&mesos::Task {
            name,
            task_id: Id::new(&named.task_id),
            framework_id: Id::new(&named.framework_id),
            executor_id: record.launch.in_executor().map(|_| Id::new(&named.executor_id)),
            agent_id: Id::new(&self.host.info.id),
            state,
            resources: mesos::resources(&record.launch.resources),
            statuses: vec![mesos::TaskStatus { state, timestamp, ..Default::default() }],
            ..Default::default()
        })
    }

    /// The directory of a task, and the rest of a path that starts with its sandbox.
    fn resolve(&self, path: &str) -> Result<(PathBuf, String), (StatusCode, String)> {
        let found = || {
            let below = Path::new(path).strip_prefix(&self.host.tasks_dir).ok()?;
            let task = below.iter().next()?.to_str()?;
            self.view.task(&TaskId::new(task))?;
            let rest = below.strip_prefix(task).ok()?.strip_prefix(SANDBOX).ok()?;
            Some((self.host.tasks_dir.join(task), rest.to_str()?.to_owned()))
        };
        found().ok_or_else(|| {
            (
                StatusCode::NOT_FOUND,
                "path must start with the directory of an executor in /state\n".to_owned(),
            )
        })
    }
}

fn sum<'a>(records: impl IntoIterator<Item = &'a TaskRecord>) -> Resources {
    records.into_iter().fold(Resources::default(), |sum, record| sum.plus(&record.launch.resources))
}

/// Each task that has a process or a container, with the tasks that it runs.
fn executors(records: &[TaskRecord]) -> Vec<(&TaskRecord, Vec<&TaskRecord>)> {
    let mut inside: BTreeMap<&TaskId, Vec<&TaskRecord>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.launch.executor_ids().is_none()) {
        inside
            .entry(record.launch.in_executor().map_or(record.task(), |(executor, _)| executor))
            .or_default()
            .push(record);
    }
    let outer = records.iter().filter(|record| record.launch.in_executor().is_none());
    outer.map(|record| (record, inside.remove(record.task()).unwrap_or_default())).collect()
}

fn executor_resources(executor: &TaskRecord, tasks: &[&TaskRecord]) -> Resources {
    sum(tasks.iter().copied().filter(|task| task.task() != executor.task()).chain([executor]))
}

async fn show_state(State(agent): Context) -> Json<Value> {
    let records = agent.live_records();
    let mut frameworks: BTreeMap<String, (String, Vec<Value>)> = BTreeMap::new();
    for (record, tasks) in executors(&records) {
        let named = agent.name(record);
        let executor = json!({
            "id": named.executor_id,
            "name": named.executor_id,
            "source": named.task_id,
            "container": record.task(),
            "directory": agent.host.tasks_dir.join(record.task().as_str()).join(SANDBOX).display().to_string(),
            "resources": endpoints::resources(&mesos::resources(&executor_resources(record, &tasks))),
            "tasks": tasks.iter().map(|task| agent.task_json(&agent.name(task))).collect::<Value>(),
            "queued_tasks": [],
            "completed_tasks": [],
        });
        frameworks.entry(named.framework_id).or_insert((named.framework_name, Vec::new())).1.push(executor);
    }
    let framework = |(id, (name, executors)): (String, (String, Vec<Value>))| json!({ "id": id, "name": name, "checkpoint": true, "executors": executors, "completed_executors": [] });
    let info = mesos::agent_info(&agent.host.info);
    let mut all: Map<String, Value> = endpoints::agent_resources(&info.resources);
    all.extend(fields(&mesos::version_info()));
    let more = json!({
        "id": agent.host.info.id,
        "pid": mesos::agent_pid(&agent.host.info),
        "hostname": info.hostname,
        "start_time": mesos::seconds(agent.host.info.incarnation.started),
        "attributes": endpoints::attributes(&info.attributes),
        "flags": {},
        "frameworks": frameworks.into_iter().map(framework).collect::<Value>(),
        "completed_frameworks": [],
    });
    Json(merged(all, more))
}

async fn show_metrics(State(agent): Context) -> Json<BTreeMap<String, f64>> {
    let records = agent.live_records();
    let in_state = |state| {
        records.iter().filter(|it| it.launch.executor_ids().is_none() && it.status.state == state).count()
    };
    let frameworks: std::collections::BTreeSet<String> =
        records.iter().map(|it| agent.name(it).framework_id).collect();
    let counts = [
        ("registered", usize::from(agent.view.is_registered())),
        ("frameworks_active", frameworks.len()),
        ("executors_running", executors(&records).len()),
        ("tasks_staging", in_state(TaskState::Staging)),
        ("tasks_starting", in_state(TaskState::Starting)),
        ("tasks_running", in_state(TaskState::Running)),
        ("tasks_killing", in_state(TaskState::Killing)),
    ];
    let (total, used) = (&agent.host.info.totals, sum(&records));
    let amounts = ResourceKind::ALL
        .map(|kind| (kind.as_str(), total.amount(kind).to_f64(), used.amount(kind).to_f64()));
    let mut metrics = endpoints::metrics("slave", &counts, &amounts);
    metrics.insert("slave/uptime_secs".to_owned(), agent.registry.uptime().as_secs_f64());
    Json(metrics)
}

/// The drivers measure only the sum of user and system time, which counts as user time here.
async fn show_statistics(State(agent): Context) -> Json<Vec<Value>> {
    let records = agent.live_records();
    let mut measurements = Vec::new();
    for (record, tasks) in executors(&records) {
        let Some(handle) = record.handle.clone() else { continue };
        let Named { framework_id, executor_id, task_id, .. } = agent.name(record);
        let (resources, driver) = (executor_resources(record, &tasks), Arc::clone(&agent.driver));
        measurements.push(async move {
            let usage = driver.usage(&handle).await?;
            let statistics = json!({
                "timestamp": mesos::seconds(Timestamp::from_millis(SystemClock.now_millis())),
                "cpus_limit": resources.cpus.to_f64(),
                "cpus_user_time_secs": usage.cpu_time.as_secs_f64(),
                "cpus_system_time_secs": 0.0,
                "mem_limit_bytes": Limits::of(&resources, Default::default()).memory_bytes.unwrap_or(0),
                "mem_rss_bytes": usage.memory_bytes,
            });
            Some(json!({
                "framework_id": framework_id,
                "executor_id": executor_id,
                "executor_name": executor_id,
                "source": task_id,
                "statistics": statistics,
            }))
        });
    }
    Json(stream::iter(measurements).buffered(CONCURRENT_MAX).filter_map(std::future::ready).collect().await)
}

#[derive(Deserialize)]
struct FileQuery {
    path: String,
    /// -1 asks for the length of the file.
    offset: Option<i64>,
    length: Option<i64>,
}

fn unreadable(error: &io::Error) -> (StatusCode, String) {
    let status =
        if error.kind() == io::ErrorKind::NotFound { StatusCode::NOT_FOUND } else { StatusCode::FORBIDDEN };
    (status, format!("cannot read this path: {error}\n"))
}

async fn browse(
    State(agent): Context,
    Query(query): Query<FileQuery>,
) -> Result<Json<Value>, (StatusCode, String)> {
    let (dir, rest) = agent.resolve(&query.path)?;
    let files::SandboxFile::Directory(entries) =
        files::open(&dir.join(SANDBOX), &rest).await.map_err(|it| unreadable(&it))?
    else {
        return Err((StatusCode::BAD_REQUEST, "path is a file; use /files/read\n".to_owned()));
    };
    let entry = |entry: files::Entry| {
        json!({
            "path": format!("{}/{}", query.path.trim_end_matches('/'), entry.name),
            "size": entry.bytes,
            "mtime": Timestamp::parse(&entry.modified_at).map(mesos::seconds),
            "mode": if entry.is_directory { "d---------" } else { "----------" },
        })
    };
    Ok(Json(entries.into_iter().map(entry).collect()))
}

async fn read(
    State(agent): Context,
    Query(query): Query<FileQuery>,
) -> Result<Json<Value>, (StatusCode, String)> {
    let (dir, rest) = agent.resolve(&query.path)?;
    let reading = env::blocking(move || {
        // Mesos has these two in the sandbox. Here they are beside it, where the task cannot replace them.
        let root = if rest == "stdout" || rest == "stderr" { dir } else { dir.join(SANDBOX) };
        let file = files::open_beneath(&root, &rest)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a file"));
        }
        match query.offset.and_then(|offset| u64::try_from(offset).ok()) {
            None => Ok((metadata.len(), Vec::new())),
            offset => {
                read_range(&file, metadata.len(), offset, query.length.and_then(|it| u64::try_from(it).ok()))
            }
        }
    });
    let (offset, data) = reading.await.map_err(|error| unreadable(&error))?;
    Ok(Json(json!({ "offset": offset, "data": String::from_utf8_lossy(&data) })))
}
