//! `/v1/frameworks`: frameworks with their tasks, why they get no offers, and their teardown.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use platformd_core::api_types::frameworks::{
    Amounts, Executor, Framework, FrameworkDetails, FrameworkExplanation, FrameworkList, FrameworkStatus,
    FrameworkTask,
};
use platformd_core::domain::framework::TaskUpdate;
use platformd_core::domain::{AgentId, FrameworkId, Resources};
use platformd_core::state::ClusterState;
use platformd_core::state::frameworks::{FrameworkRow, RemovalCause, TaskSummary};
use platformd_master::frameworks::Activity;

/// Maximum number of tasks, and of executors, in a response.
const TASKS_MAX: usize = 1_000;

/// Removed frameworks come last.
pub(crate) async fn list(State(context): State<Context>) -> Result<Json<FrameworkList>, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let summaries = Summaries::new(&context, &view);
    let mut rows: Vec<&FrameworkRow> = view.frameworks.rows.values().map(|row| &**row).collect();
    rows.sort_by_key(|row| (row.removed.is_some(), &row.info.name, row.subscribed_at));
    Ok(Json(FrameworkList { frameworks: rows.into_iter().map(|row| summaries.of(row)).collect() }))
}

pub(crate) async fn show(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Json<FrameworkDetails>, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let row = find(&view, &name)?;
    let framework = Summaries::new(&context, &view).of(row);
    let active = view.framework_tasks(row).filter(|task| !task.is_over()).take(TASKS_MAX);
    let tasks: Vec<FrameworkTask> =
        active.map(|task| encode_task(&view, &task.summary(), task.unacknowledged.len())).collect();
    let ended = view.ended_framework_tasks(row).map(|ended| {
        let listed = view.frameworks.task(&row.owner, &ended.id).filter(|task| task.task_id() == ended.task);
        encode_task(&view, ended, listed.map_or(0, |task| task.unacknowledged.len()))
    });
    let executors = view.framework_executors(row).take(TASKS_MAX).map(|executor| Executor {
        id: executor.definition.id.clone(),
        task: executor.task_id().to_string(),
        agent_id: executor.agent.to_string(),
        host: host(&view, &executor.agent),
        resources: amounts(&executor.definition.resources),
    });
    Ok(Json(FrameworkDetails {
        tasks_left_out: framework.active_tasks - tasks.len(),
        framework,
        tasks,
        ended_tasks: ended.collect(),
        executors: executors.collect(),
    }))
}

pub(crate) async fn explain(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<FrameworkExplanation>, ApiError> {
    let view = context.read(/* stale */ false).await?;
    Ok(Json(context.frameworks.explain(find(&view, &name)?, &caller.access)?))
}

pub(crate) async fn tear_down(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<Framework>, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let row = find(&view, &name)?;
    if row.removed.is_none() {
        context.frameworks.tear_down(&caller, &row.id).await?;
    }
    let view = context.read(/* stale */ false).await?;
    Ok(Json(Summaries::new(&context, &view).of(find(&view, row.id.as_str())?)))
}

/// By its id, or by a name that only one framework has. A removed one counts only if no other has the name.
fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a FrameworkRow, ApiError> {
    if let Some(row) = state.frameworks.rows.get(&FrameworkId::new(name)) {
        return Ok(row);
    }
    let named = state.frameworks.rows.values().map(|row| &**row).filter(|row| row.info.name == name);
    let (active, removed): (Vec<&FrameworkRow>, Vec<&FrameworkRow>) =
        named.partition(|row| row.removed.is_none());
    if active.len() > 1 {
        let message = format!("{} frameworks have the name '{name}'. Use the id of one.", active.len());
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    let found = active.into_iter().next().or_else(|| removed.into_iter().max_by_key(|row| row.subscribed_at));
    found.ok_or_else(|| ApiError::missing(format!("Framework '{name}' does not exist")))
}

struct Summaries<'a> {
    state: &'a ClusterState,
    activity: Activity,
    offers: BTreeMap<FrameworkId, usize>,
}

impl<'a> Summaries<'a> {
    fn new(context: &Context, state: &'a ClusterState) -> Self {
        let (activity, mut offers) = (context.frameworks.activity(), BTreeMap::new());
        for offer in &activity.offers {
            *offers.entry(offer.framework.clone()).or_default() += 1;
        }
        Self { state, activity, offers }
    }

    fn of(&self, row: &FrameworkRow) -> Framework {
        let (info, state) = (&row.info, self.state);
        let status = match row.removed {
            Some(_) => FrameworkStatus::Removed,
            None if self.activity.connected.contains(&row.id) => FrameworkStatus::Connected,
            None => FrameworkStatus::Disconnected,
        };
        let cause = |cause| if cause == RemovalCause::Teardown { "teardown" } else { "timeout" };
        Framework {
            id: row.id.to_string(),
            name: info.name.clone(),
            status,
            owner: row.owner.to_string(),
            user: info.user.clone(),
            principal: info.principal.clone(),
            roles: info.roles.iter().cloned().collect(),
            suppressed_roles: row.suppressed.iter().cloned().collect(),
            capabilities: info.abilities.names().map(str::to_owned).collect(),
            hostname: info.hostname.clone(),
            webui_url: info.webui_url.clone(),
            failover_seconds: info.failover_timeout.max(self.activity.failover_min).as_secs(),
            subscribed_at: row.subscribed_at.to_string(),
            disconnected_at: row.disconnected_at.map(|at| at.to_string()),
            failover_at: self.activity.failover_at.get(&row.id).map(ToString::to_string),
            removed_at: row.removed.map(|removal| removal.at.to_string()),
            removed_by: row.removed.map(|removal| cause(removal.cause).to_owned()),
            active_tasks: state.framework_tasks(row).filter(|task| !task.is_over()).count(),
            executors: state.framework_executors(row).count(),
            offers: self.offers.get(&row.id).copied().unwrap_or(0),
            used: amounts(&state.framework_usage(row)),
        }
    }
}

fn encode_task(state: &ClusterState, task: &TaskSummary, unacknowledged: usize) -> FrameworkTask {
    let TaskUpdate { at, message, reason, healthy, .. } = &task.update;
    // A framework without PARTITION_AWARE is not told yet, but its operator is.
    let is_unreachable = state.task(&task.task).is_some_and(|(_, row)| row.unreachable_since.is_some());
    let is_unreachable = is_unreachable && !task.update.state.is_terminal();
    FrameworkTask {
        id: task.id.clone(),
        name: task.name.clone(),
        task: task.task.to_string(),
        state: if is_unreachable { "TASK_UNREACHABLE" } else { task.update.state.as_str() }.to_owned(),
        role: task.role.clone(),
        agent_id: task.agent.to_string(),
        host: host(state, &task.agent),
        executor_id: task.executor_id.clone(),
        resources: amounts(&task.resources),
        launched_at: task.launched_at.to_string(),
        updated_at: at.to_string(),
        healthy: *healthy,
        message: message.clone(),
        reason: reason.map(|reason| reason.as_str().to_owned()),
        unacknowledged,
    }
}

fn host(state: &ClusterState, agent: &AgentId) -> String {
    state.agents.get(agent).map(|row| row.info.hostname.clone()).unwrap_or_default()
}

fn amounts(Resources { cpus, mem, disk, gpus, .. }: &Resources) -> Amounts {
    Amounts { cpus: cpus.to_f64(), mem: mem.to_f64(), disk: disk.to_f64(), gpus: gpus.to_f64() }
}
