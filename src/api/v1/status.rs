//! `GET /v1/status`, the metric of problems, and the status for notifications. All gather the facts from which `service::status` decides.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use tokio::time::Instant;

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_base::telemetry::{Source, metrics};
use platformd_core::api_types::status::ClusterStatus;
use platformd_core::state::ClusterState;
use platformd_master::service::InstanceTallies;
use platformd_master::service::status::{
    AppErrors, LeaderFacts, RequestErrors, StatusSource, cluster_status, periods_around_upgrade,
    problem_counts, status_of_apps,
};

pub(crate) async fn show(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<ClusterStatus>, ApiError> {
    let (view, app) = super::read_for_app_or_group(&context, &query).await?;
    let status = move || {
        let (facts, now) = (facts(&context, &view), context.now());
        match &app {
            Some(app) => status_of_apps(&view, app, &facts, now),
            None => cluster_status(&view, &mut InstanceTallies::default(), &facts, now),
        }
    };
    Ok(Json(blocking(status).await))
}

pub fn status_source(context: &Context) -> StatusSource {
    let context = Arc::clone(context);
    Arc::new(move |state, tallies| cluster_status(state, tallies, &facts(&context, state), context.now()))
}

/// Counts the problems by code, while this master leads and `context` is in use.
pub fn problem_metrics(context: &Context) -> Source {
    // The context owns the registry.
    let weak = Arc::downgrade(context);
    Box::new(move |samples| {
        let Some(context) = weak.upgrade().filter(|context| context.is_leader()) else { return };
        let state = context.store().snapshot();
        let mut tallies = InstanceTallies::default();
        for (code, count) in problem_counts(&state, &mut tallies, &facts(&context, &state), context.now()) {
            samples.set_count(&metrics::PROBLEMS, &[code.as_str()], count);
        }
    })
}

/// For a token with a scope, `state` has only that scope.
fn facts(context: &Context, state: &ClusterState) -> LeaderFacts {
    let whole_state = context.store().snapshot();
    LeaderFacts {
        local_master: context.local_master.http.clone(),
        strategy: context.strategy,
        ineligible_agents: context.ineligible_agents(state),
        closed_ports: context.closed_ports().unwrap_or_default(),
        ingresses: context.ingresses(state),
        request_errors: request_errors(context, state),
        masters: context.members.known(),
        agent_usage: super::machines::of_agents(context),
        lacking_blobs: context.images.lacking(),
        clocks: context.members.clocks(),
        linked_datacenters: context.links.describe(&context.service, context.now()),
        backup_problem: context.backups.problem(),
        is_keyring_locked: context.service.keyring().is_locked(&whole_state),
        unreached_agents: context.unreached_agents.borrow().clone(),
        revoked_keys_in_use: context.availability.revoked_keys_in_use(),
        failing_receivers: whole_state
            .receivers()
            .filter_map(|it| Some((it.subject(), context.deliveries.latest(&it)?.failure?)))
            .collect(),
        whole_state,
    }
}

fn request_errors(context: &Context, state: &ClusterState) -> RequestErrors {
    let (measurements, now) = (&context.measurements, Instant::now());
    let (apps, period) = measurements.recent_errors(now);
    let apps = apps.into_iter().map(|(app, recent)| {
        let periods = periods_around_upgrade(state, &app, period, context.now());
        let around_upgrade = periods.map(|both| both.map(|ages| measurements.error_rate(&app, ages, now)));
        AppErrors { app, recent, around_upgrade }
    });
    RequestErrors { apps: apps.collect(), period, by_version: measurements.all_version_errors(state, now) }
}
