//! `GET /v1/status`: the state of the cluster in numbers, and everything that needs attention.
//!
//! A new kind of problem needs a [`ProblemCode`] and a line in [`other_problems`]. Clients show codes that they do not know.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;

use super::endpoints::closed_port_notes;
use super::{certificates, notices, secrets, unreachable_since, volumes};
use crate::context::Context;
use crate::error::ApiError;
use crate::server::extract::Query;
use platformd_base::env::blocking;
use platformd_base::telemetry::metrics;
use platformd_core::api_types::brake::BrakeStatus;
use platformd_core::api_types::status::{ClusterStatus, Problem, ProblemCode, Subject};
use platformd_core::api_types::usage::CpusAndMemory;
use platformd_core::domain::{Scalar, Timestamp};
use platformd_core::scheduler::{Explanation, IneligibleAgents, agent_status, drain_status, explain};
use platformd_core::state::ClusterState;
use platformd_master::service::{AppHealth, app_health};

/// Maximum number of apps whose problem is explained. Each explanation takes a pass over all agents.
const EXPLAINED_APPS_MAX: usize = 20;
/// Maximum number of agents that are listed with their problem.
const AGENT_PROBLEMS_MAX: usize = 20;
/// Maximum number of closed service ports that are listed.
const CLOSED_PORTS_MAX: usize = 20;

pub(crate) async fn show(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<ClusterStatus>, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(Json(blocking(move || status(&context, &view, EXPLAINED_APPS_MAX).0).await))
}

/// Lets the leader's metrics count the problems by code.
pub(crate) fn export_problems(context: &Context) {
    // The context owns the registry.
    let weak = Arc::downgrade(context);
    context.metrics.add_source(Box::new(move |samples| {
        let Some(context) = weak.upgrade().filter(|context| context.is_leader()) else { return };
        let (status, left_out) = status(&context, &context.store().snapshot(), 0);
        let mut counts: BTreeMap<ProblemCode, u64> = ProblemCode::ALL.iter().map(|code| (*code, 0)).collect();
        for code in status.problems.iter().map(|problem| problem.code).chain(left_out) {
            *counts.entry(code).or_default() += 1;
        }
        for (code, count) in counts {
            samples.set_count(&metrics::PROBLEMS, &[code.as_str()], count);
        }
    }));
}

/// Also returns the codes of the agents and apps that are not listed.
fn status(
    context: &Context,
    state: &ClusterState,
    explained_max: usize,
) -> (ClusterStatus, Vec<ProblemCode>) {
    let (ineligible_agents, now) = (context.ineligible_agents(state), context.now().max(state.now));
    let mut status = ClusterStatus {
        index: state.index,
        apps: state.apps.len(),
        deployments: state.deployments.len(),
        brake: BrakeStatus::of(state),
        ..ClusterStatus::default()
    };
    status.problems.extend(status.brake.iter().flat_map(BrakeStatus::problems));
    status.problems.extend(context.members.unreachable().into_iter().map(Problem::unreachable_master));
    let mut left_out = add_agents(&mut status, state, &ineligible_agents);
    let mut apps = app_health(state, None, now);
    for app in &apps {
        status.instances.desired += app.desired;
        status.instances.ready += app.ready;
        status.apps_not_ready += usize::from(app.ready < app.desired);
        let not_listening = app.not_listening.len().min(app.ready);
        status.instances.not_listening += not_listening;
        status.apps_not_listening += usize::from(app.ready == app.desired && not_listening > 0);
    }
    apps.retain(|app| app.problem.is_some());
    apps.sort_by_key(|app| app.problem);
    status.problems_left_out = left_out.len();
    for code in apps.iter().skip(explained_max).filter_map(|app| app.problem) {
        status.problems_left_out += usize::from(code <= ProblemCode::AppPending);
        left_out.push(code);
    }
    status.problems.extend(apps.iter().take(explained_max).filter_map(|app| {
        app_problem(state, app, &explain(state, app.app, &ineligible_agents, now, context.strategy)?, now)
    }));
    status.problems.extend(notices::rolled_back_upgrades(state, now));
    status.problems.extend(notices::failing_jobs(state, now));
    status.problems.extend(notices::agents_failing_starts(state, now));
    status.problems.extend(other_problems(context, state));
    status.problems.extend(notices::apps_on_one_host(state, &ineligible_agents, context.strategy, now));
    (status, left_out)
}

/// Returns the codes of the agents that are not listed.
fn add_agents(
    status: &mut ClusterStatus,
    state: &ClusterState,
    ineligible_agents: &IneligibleAgents,
) -> Vec<ProblemCode> {
    let (mut left_out, listed_max) = (Vec::new(), status.problems.len() + AGENT_PROBLEMS_MAX);
    let (mut totals, mut used) = ([Scalar::default(); 2], [Scalar::default(); 2]);
    for row in state.agents.values() {
        let (connection, drain) = (agent_status(row, ineligible_agents), drain_status(state, &row.info.id));
        let is_ready = connection == "ready";
        *status.agents.entry(drain.filter(|_| is_ready).unwrap_or(connection).to_owned()).or_default() += 1;
        if connection != "unreachable" {
            *status.agent_versions.entry(row.info.version.clone()).or_default() += 1;
            for (sum, amounts) in [(&mut totals, &row.info.totals), (&mut used, &row.used)] {
                *sum = [sum[0].plus(amounts.cpus), sum[1].plus(amounts.mem)];
            }
        }
        // A drained agent may be switched off.
        let is_missing = !is_ready && drain != Some("drained");
        let absence = is_missing.then(|| format!("is {connection}"));
        let mut messages: Vec<String> =
            absence.into_iter().chain(row.conditions.messages().cloned()).collect();
        messages.extend(volumes::problems(state, &row.info.id, row.conditions.disk_pressure.is_some()));
        if messages.is_empty() {
            continue;
        }
        let code = if is_missing { ProblemCode::AgentUnavailable } else { ProblemCode::AgentCondition };
        if status.problems.len() >= listed_max {
            left_out.push(code);
            continue;
        }
        status.problems.push(Problem {
            since: unreachable_since(row).filter(|_| is_missing),
            agent_id: Some(row.info.id.to_string()),
            ..Problem::new(code, Subject::Agent(row.info.hostname.clone()), messages.join("; "))
        });
    }
    [status.totals, status.used] =
        [totals, used].map(|[cpus, mem]| CpusAndMemory { cpus: cpus.to_f64(), mem: mem.to_f64() });
    left_out
}

/// Describes an app's problem in one line: missing instances, failing tasks or a paused upgrade.
fn app_problem(
    state: &ClusterState,
    health: &AppHealth<'_>,
    explanation: &Explanation,
    now: Timestamp,
) -> Option<Problem> {
    let (app, counts) = (health.app, &explanation.instances);
    let pending = counts.pending + counts.replacements;
    let states = [
        (pending, "pending"),
        (counts.starting, "starting"),
        (counts.unhealthy, "not healthy"),
        (counts.unreachable, "unreachable"),
    ];
    let states =
        states.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!(", {count} {state}"));
    let mut message = format!("{} desired{}", counts.desired, states.collect::<String>());
    let causes = [
        state.is_paused(app).then(|| format!("its upgrade is paused; 'platformd resume {app}' continues it")),
        explanation.why_no_agent_fits().filter(|_| pending > 0),
        health.failure.map(|it| {
            format!("last failure {} s ago on {}: {}", now.since(it.at).as_secs(), it.hostname, it.message)
        }),
    ];
    let cause = causes.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"));
    message.extend(cause.as_ref().map(|cause| format!("; {cause}")));
    let since = health.since.map(|at| at.to_string());
    Some(Problem { cause, since, ..Problem::new(health.problem?, Subject::App(app.to_string()), message) })
}

/// Each source limits the number of its problems. For a token with a scope, `state` has only that scope.
fn other_problems(context: &Context, state: &ClusterState) -> Vec<Problem> {
    let closed_ports = closed_port_notes(state, context.closed_ports().unwrap_or_default()).into_iter();
    let closed_ports = closed_ports
        .map(|(app, note)| Problem::new(ProblemCode::ServicePortClosed, Subject::App(app.to_string()), note));
    let of_master =
        |code, message| Problem::new(code, Subject::Master(context.local_master.http.clone()), message);
    let mut problems: Vec<Problem> = closed_ports.take(CLOSED_PORTS_MAX).collect();
    let hosts =
        context.ingresses(state).map(|it| super::hosts::host_problems(state, &it)).unwrap_or_default();
    let of_host = |(app, note): (platformd_core::domain::AppId, String)| {
        Problem::new(ProblemCode::HostNotServed, Subject::App(app.to_string()), note)
    };
    problems.extend(hosts.into_iter().map(of_host));
    problems.extend(super::error_rates::problems(context, state));
    problems.extend(certificates::problems(context, state));
    problems.extend(notices::wrong_clocks(context.members.clocks()));
    problems.extend(crate::datacenters::routes::problems(context));
    problems.extend(notices::unreachable_runs(state));
    problems.extend(notices::unused_keys(state));
    problems.extend(context.backups.problem().map(|message| of_master(ProblemCode::BackupFailing, message)));
    problems
        .extend(secrets::problem(context).map(|message| of_master(ProblemCode::SecretsUnreadable, message)));
    problems
}
