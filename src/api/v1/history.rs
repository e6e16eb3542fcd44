//! `GET /v1/usage/history`: usage and requests of the last hour, day or week, and the changes in that time.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::read_for_optional_app;
use super::volumes::{bad_request, parse_app};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::wire::rollout::status_and_reason;
use platformd_base::env::blocking;
use platformd_core::api_types::deployments::DeploymentStatus;
use platformd_core::api_types::projects::ReleaseInfo;
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::{AppId, Scalar, Timestamp};
use platformd_core::state::{AppChangeRecord, ClusterState, DeploymentRow};
use platformd_master::measurements::{HISTORY, Measurements, PERIOD, Point, Rates, STEP, WEEK};
use platformd_master::service::release_info;

/// The latest ones are listed.
const DEPLOYMENTS_MAX: usize = 200;

/// A week of many apps takes reading 100 MB.
static READS: Semaphore = Semaphore::const_new(2);

pub(super) async fn show(State(context): State<Context>, query: Query) -> Result<Json<Value>, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let group = query.get("group").map(parse_app).transpose()?;
    let (length, step) = match query.get("range").unwrap_or("hour") {
        "hour" => (HISTORY, STEP),
        "day" => (WEEK / 7, PERIOD),
        "week" => (WEEK, PERIOD),
        _ => return Err(bad_request("invalid 'range'; expected hour, day or week")),
    };
    let permit = if step == PERIOD { READS.acquire().await.ok() } else { None };
    let work = move || {
        let _held_until_read = permit;
        let is_shown = |id: &AppId| {
            app.as_ref().is_none_or(|app| app == id)
                && group.as_ref().is_none_or(|group| is_in_group(id.as_str(), group.as_str()))
        };
        let is_sum = app.is_none() && (group.is_some() || context.access.scope().is_some());
        let apps: Vec<Option<&AppId>> = if is_sum {
            view.apps.values().map(|row| &row.id).filter(|id| is_shown(id)).map(Some).collect()
        } else {
            vec![app.as_ref()]
        };
        let (measurements, to) = (&context.measurements, context.now());
        let from = to.minus(length);
        let mut points = if step == PERIOD {
            measurements.week.get().map(|files| files.read(&apps, from, to)).unwrap_or_default()
        } else {
            last_hour(measurements, &apps, to)
        };
        // Those of the slowest app would pass for those of all requests of the scope.
        if is_sum && group.is_none() {
            points.iter_mut().for_each(|point| point.quantiles = None);
        }
        json!({
            "from": from.to_string(),
            "to": to.to_string(),
            "stepSeconds": step.as_secs(),
            "points": points.iter().map(point_json).collect::<Vec<_>>(),
            "deployments": deployments_json(&view, is_shown, from),
            "releases": releases(&view, is_shown, from),
        })
    };
    Ok(Json(blocking(work).await))
}

fn last_hour(measurements: &Measurements, apps: &[Option<&AppId>], to: Timestamp) -> Vec<Point<Timestamp>> {
    let (now, mut sums) = (Instant::now(), BTreeMap::<Instant, Point<Timestamp>>::new());
    for Point { at, rates, quantiles } in apps.iter().flat_map(|app| measurements.history(*app, now)) {
        let point = Point { at: to.minus(now - at), rates, quantiles };
        sums.entry(at).and_modify(|sum| *sum = sum.plus(point)).or_insert(point);
    }
    sums.into_values().collect()
}

fn releases(state: &ClusterState, is_shown: impl Fn(&AppId) -> bool, from: Timestamp) -> Vec<ReleaseInfo> {
    let mut found: Vec<_> =
        state.all_releases().filter(|(_, it)| it.at >= from && it.changed.iter().any(&is_shown)).collect();
    found.sort_by_key(|(_, release)| release.at);
    let latest = found.iter().skip(found.len().saturating_sub(DEPLOYMENTS_MAX));
    latest.map(|(project, release)| release_info(state, project, release)).collect()
}

fn point_json(point: &Point<Timestamp>) -> Value {
    let Rates { tasks, cpus, throttled, memory_bytes, requests, errors, abandoned } = point.rates;
    let number = |thousandths| Scalar::from_thousandths(thousandths).to_f64();
    let of_tasks = |thousandths| (tasks > 0).then(|| number(thousandths));
    json!({
        "time": point.at.to_string(),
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

fn deployments_json(state: &ClusterState, is_shown: impl Fn(&AppId) -> bool, from: Timestamp) -> Vec<Value> {
    let ended = state.ended_deployments.values().map(|it| (&it.deployment, status_and_reason(&it.outcome).0));
    let running = state.deployments.values().map(|row| (&**row, DeploymentStatus::Running));
    let mut changes: Vec<_> = ended
        .chain(running)
        .filter(|(row, _)| row.started_at >= from)
        .flat_map(|(row, status)| row.changes.iter().map(move |change| (row, change, status)))
        .filter(|(_, change, _)| is_shown(&change.app))
        .collect();
    changes.sort_by_key(|(row, ..)| row.version);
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
