//! `GET /v1/usage/history`: usage and requests of the last hour, and the deployments in that time.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::read_for_optional_app;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::wire::rollout::status_and_reason;
use platformd_base::env::blocking;
use platformd_core::api_types::deployments::DeploymentStatus;
use platformd_core::domain::Sorting as _;
use platformd_core::domain::{AppId, Scalar, Timestamp};
use platformd_core::state::{AppChangeRecord, ClusterState, DeploymentRow};
use platformd_master::measurements::{HISTORY, Measurements, Point, Rates, STEP};

/// The latest ones are listed.
const DEPLOYMENTS_MAX: usize = 200;

pub(super) async fn show(State(context): State<Context>, query: Query) -> Result<Json<Value>, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let work = move || {
        let (now, to) = (Instant::now(), context.now());
        let points = if app.is_none() && context.access.scope().is_some() {
            sum_of_apps(&context.measurements, &view, now)
        } else {
            context.measurements.history(app.as_ref(), now)
        };
        let points: Vec<Value> = points.iter().map(|it| point_json(it, to.minus(now - it.at))).collect();
        let from = to.minus(HISTORY);
        json!({
            "from": from.to_string(),
            "to": to.to_string(),
            "stepSeconds": STEP.as_secs(),
            "points": points,
            "deployments": deployments_json(&view, app.as_ref(), from),
        })
    };
    Ok(Json(blocking(work).await))
}

/// Quantiles cannot be added up, so the sum has none.
fn sum_of_apps(measurements: &Measurements, state: &ClusterState, now: Instant) -> Vec<Point> {
    let mut sums: BTreeMap<Instant, Rates> = BTreeMap::new();
    for point in state.apps.values().flat_map(|row| measurements.history(Some(&row.id), now)) {
        sums.entry(point.at).or_default().add(&point.rates);
    }
    sums.into_iter().map(|(at, rates)| Point { at, rates, quantiles: None }).collect()
}

fn point_json(point: &Point, time: Timestamp) -> Value {
    let Rates { tasks, cpus, throttled, memory_bytes, requests, errors, abandoned } = point.rates;
    let number = |thousandths| Scalar::from_thousandths(thousandths).to_f64();
    let of_tasks = |thousandths| (tasks > 0).then(|| number(thousandths));
    json!({
        "time": time.to_string(),
        "requestsPerSecond": number(requests),
        "errorsPerSecond": number(errors),
        "abandonedPerSecond": number(abandoned),
        "p50Millis": point.quantiles.map(|[micros, _]| number(micros.into())),
        "p99Millis": point.quantiles.map(|[_, micros]| number(micros.into())),
        "cpus": of_tasks(cpus),
        "throttled": of_tasks(throttled),
        "mem": of_tasks(memory_bytes.saturating_mul(1_000) >> 20),
        "tasks": tasks,
    })
}

fn deployments_json(state: &ClusterState, app: Option<&AppId>, from: Timestamp) -> Vec<Value> {
    let ended = state.ended_deployments.values().map(|it| (&it.deployment, status_and_reason(&it.outcome).0));
    let running = state.deployments.values().map(|row| (&**row, DeploymentStatus::Running));
    let mut changes: Vec<_> = ended
        .chain(running)
        .filter(|(row, _)| row.started_at >= from)
        .flat_map(|(row, status)| row.changes.iter().map(move |change| (row, change, status)))
        .filter(|(_, change, _)| app.is_none_or(|app| *app == change.app))
        .collect();
    changes.order_by_key(|(row, ..)| row.version);
    let latest = changes.iter().skip(changes.len().saturating_sub(DEPLOYMENTS_MAX));
    latest
        .map(|(row, change, status)| {
            json!({
                "time": row.started_at.to_string(),
                "id": row.id.as_str(),
                "app": change.app.as_str(),
                "kind": kind(row, change),
                "status": status.as_str(),
            })
        })
        .collect()
}

fn kind(row: &DeploymentRow, change: &AppChangeRecord) -> &'static str {
    match (change.before, change.after) {
        (None, _) => "create",
        (_, None) => "delete",
        _ if row.is_rollback => "rollback",
        _ if row.plan.upgraded_apps().any(|app| *app == change.app) => "upgrade",
        _ => "scale",
    }
}
