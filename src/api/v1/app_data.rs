//! `/v1/app-data`: which data apps have, and where.

use axum::Json;
use axum::extract::State;

use super::read_for_optional_app;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::api_types::app_data::AppDataList;
use platformd_master::service::find_agent;

pub(super) async fn list(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<AppDataList>, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let agent = query.get("agent").map(|name| find_agent(&view, name)).transpose()?;
    Ok(Json(blocking(move || AppDataList::of(&view, app.as_ref(), agent.as_ref())).await))
}
