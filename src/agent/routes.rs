//! The agent's HTTP API: metrics, tasks and their output.

pub(super) mod exec;
#[cfg(not(feature = "sim"))]
pub(super) mod executor;
pub(super) mod files;
mod from_master;
mod image;
mod logs;
#[cfg(not(feature = "sim"))]
pub(super) mod mesos;
#[cfg(not(feature = "sim"))]
mod past;
mod port_forward;
pub(super) mod usage;

#[cfg(not(feature = "sim"))]
mod volume_jobs;
#[cfg(not(feature = "sim"))]
mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};

use self::exec::CommandRunner;
use self::files::SandboxFile;
pub use self::from_master::FromMaster;
use self::usage::usage_json;
use super::HostProxy;
use super::core::record::TaskRecord;
use super::driver::{SANDBOX, TaskDriver};
use super::view::AgentView;
use platformd_base::env;
use platformd_base::env::fs::FileExt;
use platformd_base::telemetry::RenderedMetrics;
use platformd_base::transport::Security;
use platformd_core::domain::TaskId;
use platformd_core::protocol::AgentNotReady;
use platformd_core::protocol::EXEC_PROTOCOL;

/// Maximum number of bytes of output per response.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Default for `limit`.
const OUTPUT_BYTES_DEFAULT: u64 = 64 << 10;

/// Renders metrics in the format that the `Accept` header requests.
pub type MetricsPage = Arc<dyn Fn(Option<&str>) -> RenderedMetrics + Send + Sync>;

#[derive(Clone)]
struct Context {
    view: Arc<AgentView>,
    metrics: MetricsPage,
    tasks_dir: PathBuf,
    driver: Arc<dyn TaskDriver>,
    proxy: Option<Arc<dyn HostProxy>>,
    commands: Option<CommandRunner>,
    #[cfg(not(feature = "sim"))]
    transfers: Arc<volumes::Transfers>,
    #[cfg(not(feature = "sim"))]
    jobs: Arc<crate::backups::VolumeJobs>,
}

/// `tasks_dir` is the parent directory of the tasks' directories. `exec` authenticates masters that run commands in tasks;
/// `None` forbids such commands.
pub fn router(
    view: Arc<AgentView>,
    metrics: MetricsPage,
    tasks_dir: PathBuf,
    driver: Arc<dyn TaskDriver>,
    proxy: Option<Arc<dyn HostProxy>>,
    exec: Option<Security>,
) -> Router {
    let commands =
        exec.map(|security| CommandRunner { view: view.clone(), driver: driver.clone(), security });
    let router = Router::new();
    #[cfg(not(feature = "sim"))]
    let router = router
        .route("/v1/ended-output", get(past::ended_output))
        .route("/v1/requests", get(past::requests))
        .route("/v1/volumes/{id}", get(volumes::export).put(volumes::import))
        .route("/v1/volume-jobs/{id}", get(volume_jobs::show).put(volume_jobs::start));
    router
        .route("/ping", get(|| async { "pong" }))
        .route("/ready", get(show_readiness))
        .route("/metrics", get(show_metrics))
        .route("/v1/exec", post(run_command))
        .route("/v1/image", get(image::inspect))
        .route("/v1/tasks", get(list_tasks))
        .route("/v1/tasks/{id}/files", get(read_file))
        .route("/v1/usage", get(show_usage))
        .route("/v1/tasks/{id}/logs", get(logs::stream))
        .route("/v1/tasks/{id}/{stream}", get(show_output))
        .with_state(Context {
            #[cfg(not(feature = "sim"))]
            jobs: Arc::new(crate::backups::VolumeJobs::new(view.clone(), driver.clone(), tasks_dir.clone())),
            view,
            metrics,
            tasks_dir,
            driver,
            proxy,
            commands,
            #[cfg(not(feature = "sim"))]
            transfers: Arc::default(),
        })
}

async fn show_readiness(State(context): State<Context>) -> Response {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    match context.view.refusal() {
        _ if context.view.is_registered() => "ready\n".into_response(),
        Some(refusal) => (unavailable, axum::Json(AgentNotReady { refusal: Some(refusal) })).into_response(),
        None => (unavailable, "this agent is not registered with a leader; see its log\n").into_response(),
    }
}

async fn show_metrics(State(context): State<Context>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let rendered = (context.metrics)(accept);
    ([(header::CONTENT_TYPE, HeaderValue::from_static(rendered.content_type))], rendered.body).into_response()
}

/// A task in the response of `/v1/tasks`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskBody {
    id: String,
    app: String,
    state: &'static str,
    message: String,
    /// Whether it can receive traffic.
    ready: bool,
    pid: Option<i32>,
    container: Option<String>,
    ports: Vec<u16>,
    unacknowledged: usize,
}

impl TaskBody {
    fn of(record: TaskRecord) -> Self {
        let handle = record.handle;
        Self {
            id: record.launch.task.to_string(),
            app: record.launch.app,
            state: record.status.state.as_str(),
            message: record.status.message,
            ready: record.status.ready,
            pid: handle.as_ref().and_then(|handle| handle.pid),
            container: handle.and_then(|handle| handle.container),
            ports: record.launch.ports.iter().map(|port| port.host).collect(),
            unacknowledged: record.unacknowledged.len(),
        }
    }
}

async fn list_tasks(State(context): State<Context>) -> Response {
    #[derive(Serialize)]
    struct Tasks {
        tasks: Vec<TaskBody>,
    }
    let tasks = context.view.tasks().into_iter().map(TaskBody::of).collect();
    axum::Json(Tasks { tasks }).into_response()
}

#[derive(Deserialize)]
struct UsageQuery {
    app: Option<String>,
}

async fn show_usage(State(context): State<Context>, Query(query): Query<UsageQuery>) -> Response {
    let Context { view, driver, proxy, .. } = &context;
    axum::Json(usage_json(view, &**driver, proxy.as_deref(), query.app.as_deref()).await).into_response()
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FileQuery {
    /// Relative to the sandbox.
    path: String,
}

/// Lists a directory of a task's sandbox, or returns a file.
async fn read_file(
    State(context): State<Context>,
    Path(id): Path<String>,
    Query(FileQuery { path }): Query<FileQuery>,
) -> Response {
    let Some(record) = context.view.task_or_executor(&TaskId::new(id.as_str())) else {
        return not_found(format!("task {id:?} is not on this agent; files are deleted when a task ends"));
    };
    if let Some(response) = refuse_pod(&record) {
        return response;
    }
    let sandbox = context.tasks_dir.join(record.task().as_str()).join(SANDBOX);
    match files::open(&sandbox, &path).await {
        Ok(SandboxFile::Directory(entries)) => {
            axum::Json(serde_json::json!({ "path": path, "entries": entries })).into_response()
        }
        Ok(SandboxFile::File { name, bytes, content }) => {
            let name: String =
                name.chars().map(|it| if it.is_ascii_graphic() && it != '"' { it } else { '_' }).collect();
            let headers = [
                // Browsers must not show files of tasks as pages of this server.
                (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
                (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
                (header::CONTENT_LENGTH, bytes.to_string()),
            ];
            (headers, Body::from_stream(content)).into_response()
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            not_found(format!("{path:?} does not exist in the sandbox of task {id}"))
        }
        Err(error) => {
            let is_outside_sandbox = error.kind() == std::io::ErrorKind::CrossesDevices;
            let reason = if is_outside_sandbox { "it is outside".to_owned() } else { error.to_string() };
            let text = format!("cannot read {path:?} in the sandbox of task {id}: {reason}\n");
            (StatusCode::FORBIDDEN, text).into_response()
        }
    }
}

/// Upgrades a master's connection to the exec protocol, which runs a command in a task.
async fn run_command(State(context): State<Context>, mut request: Request) -> Response {
    let Some(commands) = context.commands else {
        let text =
            format!("commands in tasks are not allowed; {}\n", crate::allow_advice::allow_advice("exec"));
        return (StatusCode::FORBIDDEN, text).into_response();
    };
    if request.headers().get(header::UPGRADE).is_none_or(|protocol| protocol != EXEC_PROTOCOL) {
        let text = format!("expected an upgrade to {EXEC_PROTOCOL}; use 'platformd exec'\n");
        return (StatusCode::UPGRADE_REQUIRED, text).into_response();
    }
    env::spawn(commands.serve(hyper::upgrade::on(&mut request)));
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, EXEC_PROTOCOL)];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

#[derive(Deserialize)]
struct ByteRange {
    /// Position of the first byte. By default, the response contains the last `limit` bytes.
    offset: Option<u64>,
    limit: Option<u64>,
}

async fn show_output(
    State(context): State<Context>,
    Path((id, stream)): Path<(String, String)>,
    Query(range): Query<ByteRange>,
) -> Response {
    if stream != "stdout" && stream != "stderr" {
        return not_found(format!("unknown output {stream:?}; use stdout or stderr"));
    }
    let Some(record) = context.view.task_or_executor(&TaskId::new(id.as_str())) else {
        return not_found(format!("task {id:?} not found on this agent"));
    };
    if let Some(response) = refuse_pod(&record) {
        return response;
    }
    if let Some(container) = record.handle.and_then(|handle| handle.container) {
        return not_found(format!("Docker stores the output of containers; run: docker logs {container}"));
    }
    let file = context.tasks_dir.join(record.launch.task.as_str()).join(&stream);
    let read = env::blocking(move || {
        let file = env::fs::File::open(&file)?;
        read_range(&file, file.metadata()?.len(), range.offset, range.limit)
    });
    match read.await {
        Ok((start, bytes)) => {
            let headers = [(header::CONTENT_TYPE, "text/plain; charset=utf-8".to_owned())];
            let position = [("x-output-offset", start.to_string())];
            (headers, position, bytes).into_response()
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            not_found(format!("task {id:?} has written no {stream}"))
        }
        Err(error) => {
            tracing::warn!(task = id, %error, "failed to read task output");
            (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot read {stream} of task {id}: {error}\n"))
                .into_response()
        }
    }
}

/// Returns the position of the first byte, and the bytes.
fn read_range(
    file: &env::fs::File,
    length: u64,
    offset: Option<u64>,
    limit: Option<u64>,
) -> std::io::Result<(u64, Vec<u8>)> {
    let limit = limit.unwrap_or(OUTPUT_BYTES_DEFAULT).min(OUTPUT_BYTES_MAX);
    let start = offset.unwrap_or(length.saturating_sub(limit)).min(length);
    let size = usize::try_from(limit.min(length - start)).unwrap_or(0);
    let mut bytes = vec![0; size];
    let mut filled = 0;
    while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        let at = start.saturating_add(u64::try_from(filled).unwrap_or(u64::MAX));
        match file.read_at(rest, at)? {
            0 => break, // The file was rotated in the meantime.
            count => filled += count,
        }
    }
    bytes.truncate(filled);
    Ok((start, bytes))
}

/// Returns an error response if the task is a pod, since each of its containers has its own sandbox and output files.
fn refuse_pod(record: &TaskRecord) -> Option<Response> {
    let container = record.launch.containers.first()?.task();
    let task = record.task();
    Some(not_found(format!("task {task} is a pod; add the name of a container to the id, as in {container}")))
}

fn not_found(text: String) -> Response {
    (StatusCode::NOT_FOUND, text + "\n").into_response()
}

#[cfg(all(test, not(feature = "sim")))]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    use super::*;
    use platformd_core::domain::Timestamp;

    async fn get(router: &Router, path: &str) -> (u16, String) {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn serves_output_ranges_of_known_tasks_only() {
        let dir = tempfile::tempdir().unwrap();
        for task in ["a", "other"] {
            std::fs::create_dir(dir.path().join(task)).unwrap();
            std::fs::write(dir.path().join(task).join("stdout"), "0123456789").unwrap();
        }
        let view = Arc::new(AgentView::default());
        view.set_task(&TaskRecord::with_id_only(&TaskId::new("a"), "boot", Timestamp::default()));
        let metrics: MetricsPage =
            Arc::new(|_| RenderedMetrics { content_type: "text/plain", body: "up 1\n".to_owned() });
        let driver = Arc::new(crate::driver::fake::FakeMachine::new().driver());
        let router = router(view, metrics, dir.path().to_owned(), driver, None, None);

        assert_eq!(get(&router, "/ping").await, (200, "pong".to_owned()));
        assert_eq!(get(&router, "/metrics").await, (200, "up 1\n".to_owned()));
        assert_eq!(get(&router, "/v1/tasks/a/stdout").await, (200, "0123456789".to_owned()));
        assert_eq!(get(&router, "/v1/tasks/a/stdout?limit=3").await, (200, "789".to_owned()));
        assert_eq!(get(&router, "/v1/tasks/a/stdout?offset=2&limit=3").await, (200, "234".to_owned()));
        assert_eq!(get(&router, "/v1/tasks/a/stdout?offset=99").await, (200, String::new()));
        for missing in
            ["/v1/tasks/a/stderr", "/v1/tasks/a/launch", "/v1/tasks/other/stdout", "/v1/tasks/..%2Fa/stdout"]
        {
            assert_eq!(get(&router, missing).await.0, 404, "{missing}");
        }
        let (_, tasks) = get(&router, "/v1/tasks").await;
        assert!(tasks.contains("\"id\":\"a\"") && tasks.contains("TASK_STAGING"), "{tasks}");
    }
}
