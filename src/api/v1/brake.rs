//! `GET /v1/brake` and `POST /v1/brake/release`.

use axum::Json;
use axum::extract::State;

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::api_types::brake::{BrakeRelease, BrakeStatus, CurrentBrake};

pub(crate) async fn show(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<CurrentBrake>, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(Json(CurrentBrake { brake: blocking(move || BrakeStatus::of(&view)).await }))
}

pub(crate) async fn release(
    State(context): State<Context>,
    Admitted(caller): Admitted,
) -> Result<Json<BrakeRelease>, ApiError> {
    let before = context.service.release_brake(&caller).await?;
    Ok(Json(BrakeRelease { released: blocking(move || BrakeStatus::of(&before)).await }))
}
