//! Lists and kills tasks of all apps.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::apps::with_name;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::extract::decoding::decode_json;
use crate::http::accept;
use crate::http::accept::accept_header;
use crate::http::headers::{JSON, warn};
use crate::server::write_request::{WriteRequest, change_response, deployment_response, unknown_value};
use crate::wire::decode::AppError;
use crate::wire::deployment::result_json;
use crate::wire::embeds::{all_apps, visible_task_json, visible_tasks};
use crate::wire::task::{AppTasks, TaskContext, state_name, tasks_text};
use platformd_base::env::blocking;
use platformd_core::domain::{AppVersion, TaskId, Violation};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};
use platformd_master::service::{KillMode, authorize_output};

const TEXT: &str = "text/plain";

/// Maximum number of tasks per kill request. More would make the log entry too large.
const KILLED_TASKS_MAX: usize = 10_000;

/// Whether the client prefers plain text to JSON.
pub(super) fn prefers_text(headers: &HeaderMap) -> bool {
    accept::best(accept_header(headers), &[JSON, TEXT]) == Some(TEXT)
}

pub(super) fn text_response<'a>(state: &'a ClusterState, apps: &[&'a AppVersion]) -> Response {
    let line = |app: &&'a AppVersion| {
        let instances = state.app_instances(&app.app).collect();
        AppTasks { id: &app.app, spec: &app.spec, instances }
    };
    let lines: Vec<AppTasks> = apps.iter().map(line).collect();
    ([(header::CONTENT_TYPE, TEXT)], tasks_text(&lines)).into_response()
}

/// The task states in `status` parameters, and warnings for unknown values. Without a known state, all tasks
/// match.
fn requested_states(query: &Query) -> (Vec<&'static str>, Vec<String>) {
    let (mut states, mut warnings) = (Vec::new(), Vec::new());
    for name in ["status", "status[]"] {
        for value in query.all(name) {
            match value.to_ascii_lowercase().as_str() {
                "running" => states.push("TASK_RUNNING"),
                "staging" => states.push("TASK_STAGING"),
                _ => warnings.push(unknown_value(name, value)),
            }
        }
    }
    (states, warnings)
}

/// Live tasks of removed apps. They are shown because they still use resources.
fn orphaned_tasks(state: &ClusterState) -> impl Iterator<Item = (&InstanceRow, &TaskRow)> {
    let is_orphaned = |row: &&InstanceRow| {
        !row.expunged && row.owner().is_visible_in_v2() && !state.apps.contains(&row.app)
    };
    let rows = state.instances.values().map(|row| &**row).filter(is_orphaned);
    rows.filter_map(|row| Some((row, row.task.as_ref().filter(|task| task.is_live())?)))
}

/// `GET /v2/tasks`
pub(crate) async fn list(
    State(context): State<Context>,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    if prefers_text(&headers) {
        return Ok(blocking(move || text_response(&view, &all_apps(&view).collect::<Vec<_>>())).await);
    }
    let (states, warnings) = requested_states(&query);
    let mut response = blocking(move || all_tasks(&view, &states)).await;
    warn(&mut response, &warnings);
    Ok(response)
}

/// All tasks in one of `states`, or all tasks if it is empty.
fn all_tasks(state: &ClusterState, states: &[&str]) -> Response {
    let has_requested_state = |task: &TaskRow| states.is_empty() || states.contains(&state_name(task));
    let shown = all_apps(state).flat_map(|app| visible_tasks(state, &app.app));
    let of_apps = shown.map(|(row, task)| (row, task, TaskContext { service_ports: true }));
    let orphans = orphaned_tasks(state).map(|(row, task)| (row, task, TaskContext::default()));
    let tasks: Vec<Value> = of_apps
        .chain(orphans)
        .filter(|(_, task, _)| has_requested_state(task))
        .map(|(row, task, context)| visible_task_json(state, row, task, context))
        .collect();
    Json(with_name("tasks", tasks)).into_response()
}

/// `POST /v2/tasks/delete`
pub(crate) async fn delete(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let (ids, warnings) = decode_json(request.json_bytes()?, |body| parse_ids(&body)).await?;
    request.caller.note_objects(&ids);
    ids.iter().try_for_each(|id| authorize_output(&request.caller.access, id))?;
    let view = context.read(/* stale */ false).await?;
    let is_shown = |id: &TaskId| view.task(id).is_some_and(|(instance, _)| !instance.expunged);
    let known = ids.into_iter().filter(is_shown).collect();
    let mut response = kill(&context, &view, TasksToKill::Several(known), &request).await?;
    warn(&mut response, &warnings);
    Ok(response)
}

/// Reads `{"ids": […]}`. Returns warnings for unknown fields.
fn parse_ids(body: &Value) -> Result<(Vec<TaskId>, Vec<String>), ApiError> {
    let invalid = |path: String, code: &str| AppError::InvalidJson(vec![Violation::new(path, code)]);
    let fields = body.as_object().ok_or_else(|| invalid("/".into(), "error.expected.jsobject"))?;
    let ids = fields.get("ids").ok_or_else(|| invalid("/ids".into(), "error.path.missing"))?;
    let ids = ids.as_array().ok_or_else(|| invalid("/ids".into(), "error.expected.jsarray"))?;
    if ids.len() > KILLED_TASKS_MAX {
        let message = format!("No more than {KILLED_TASKS_MAX} tasks can be killed by one request.");
        return Err(ApiError::new(StatusCode::BAD_REQUEST, message));
    }
    let mut tasks = Vec::with_capacity(ids.len());
    for (index, id) in ids.iter().enumerate() {
        let text = id.as_str().ok_or_else(|| invalid(format!("/ids({index})"), "error.expected.jsstring"))?;
        let task = TaskId::new(text);
        if task.parts().is_none() {
            let why = "expected <app>.instance-<uuid>._app.<attempt>";
            return Err(ApiError::new(StatusCode::BAD_REQUEST, format!("Invalid task id '{text}'. [{why}]")));
        }
        tasks.push(task);
    }
    let unknown = fields.keys().filter(|name| *name != "ids").map(|name| format!("unknown field '/{name}'"));
    Ok((tasks, unknown.collect()))
}

/// Tasks to kill. Determines the format of the response.
pub(super) enum TasksToKill {
    /// The response is `{"task": …}`.
    One(TaskId),
    /// The response is `{"tasks": […]}`.
    Several(Vec<TaskId>),
}

impl TasksToKill {
    fn ids(&self) -> &[TaskId] {
        match self {
            Self::One(id) => std::slice::from_ref(id),
            Self::Several(ids) => ids,
        }
    }
}

/// Kills tasks according to `scale`, `wipe` and `force`, and returns the state that they had before.
pub(super) async fn kill(
    context: &Context,
    view: &ClusterState,
    tasks: TasksToKill,
    request: &WriteRequest,
) -> Result<Response, ApiError> {
    let kill = match (request.query.flag("scale", false), request.query.flag("wipe", false)) {
        (true, true) => {
            let message = "You cannot use scale and wipe at the same time.";
            return Err(ApiError::new(StatusCode::BAD_REQUEST, message));
        }
        (true, false) => KillMode::Scale,
        (false, true) => KillMode::Wipe,
        (false, false) => KillMode::Relaunch,
    };
    let rows = tasks.ids().iter().filter_map(|id| view.task(id));
    let mut before: Vec<Value> =
        rows.map(|(row, task)| visible_task_json(view, row, task, TaskContext::default())).collect();
    let wiped = tasks.ids().iter().filter(|_| kill == KillMode::Wipe).filter_map(|id| view.task(id));
    let mut warnings: Vec<String> =
        wiped.filter_map(|(row, _)| view.app_version_of(row)?.spec.data()?.wipe_warning()).collect();
    warnings.dedup();
    let started = context.service.kill_tasks(tasks.ids().to_vec(), kill, request.options(false)).await?;
    if let Some(started) = started {
        let body = result_json(started.version, &started.deployment);
        return Ok(deployment_response(StatusCode::OK, &body, &started));
    }
    let body = match tasks {
        TasksToKill::One(_) => json!({ "task": before.pop() }),
        TasksToKill::Several(_) => json!({ "tasks": before }),
    };
    // The log index of the change, or a later one.
    let index = context.store().snapshot().index;
    let mut response = change_response(StatusCode::OK, &body, index);
    warn(&mut response, &warnings);
    Ok(response)
}
