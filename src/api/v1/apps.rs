//! `GET /v1/apps`: how each app and pod is doing.

use axum::Json;
use axum::extract::State;

use super::read_for_optional_app;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::api_types::apps::{AppSummaries, AppSummary};
use platformd_master::service::app_health;

pub(super) async fn list(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<AppSummaries>, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let now = context.now().max(view.now);
    let work = move || {
        let apps = app_health(&view, app.as_ref(), now).into_iter().map(|health| AppSummary {
            id: health.app.to_string(),
            status: health.status,
            problem: health.problem,
            unknown_tasks: health.unknown_tasks,
            not_listening: health.not_listening.len(),
            not_listening_tasks: health
                .not_listening
                .iter()
                .filter(|_| app.is_some())
                .map(ToString::to_string)
                .collect(),
            private_ports: view
                .current(health.app)
                .map(|it| view.private_service_ports(&it.spec))
                .unwrap_or_default(),
        });
        AppSummaries { index: view.index, apps: apps.collect() }
    };
    Ok(Json(blocking(work).await))
}
