//! `/v1/volumes/{volume}/move`: starts, shows and cancels the move of a volume.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::volumes::decode;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_core::api_types::volume_backups::{MoveInfo, MoveRequest};
use platformd_core::state::{ClusterState, MoveChange, VolumeMove};
use platformd_master::service::{find_volumes, is_volume_name, plan_requested_move};

fn describe(state: &ClusterState, row: &VolumeMove) -> Result<Json<MoveInfo>, ApiError> {
    MoveInfo::of(state, row).map(Json).ok_or_else(|| ApiError::missing("The move has an invalid volume"))
}

/// The latest move of the volume, app or project with this name.
fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a VolumeMove, ApiError> {
    let named = find_volumes(state, name).unwrap_or_default();
    let is_named = |row: &&VolumeMove| {
        is_volume_name(name, &row.volume, &row.from, "")
            || named.iter().any(|volume| volume.instance == row.volume)
    };
    let found =
        state.volume_moves.rows.values().map(|row| &**row).filter(is_named).max_by_key(|row| row.index);
    found.ok_or_else(|| ApiError::missing(format!("There is no move of volume '{name}'")))
}

/// With `dryRun`, only checks the target and measures the volume.
pub(super) async fn start(
    State(context): State<Context>,
    Path(name): Path<String>,
    Admitted(caller): Admitted,
    query: Query,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<MoveInfo>, ApiError> {
    let request: MoveRequest = decode(&bytes)?;
    let refused = |why: String| ApiError::new(StatusCode::CONFLICT, format!("Cannot move '{name}': {why}"));
    let state = context.store().consistent_snapshot().await?;
    let row = plan_requested_move(&state, &name, &request)?;
    let row = VolumeMove { bytes: context.agents().check_space(&row).await.map_err(refused)?, ..row };
    if query.flag("dryRun", false) {
        return describe(&state, &row);
    }
    let volume = row.volume.clone();
    context.service.change_move(&caller, MoveChange::Start(row)).await?;
    let state = context.store().snapshot();
    describe(&state, find(&state, volume.as_str())?)
}

pub(super) async fn show(
    State(context): State<Context>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Json<MoveInfo>, ApiError> {
    let state = context.read(query.is_stale()).await?;
    describe(&state, find(&state, &name)?)
}

/// Has no effect after the switch.
pub(super) async fn cancel(
    State(context): State<Context>,
    Path(name): Path<String>,
    Admitted(caller): Admitted,
) -> Result<Json<MoveInfo>, ApiError> {
    let state = context.store().consistent_snapshot().await?;
    let row = find(&state, &name)?;
    let change = MoveChange::Fail {
        volume: row.volume.clone(),
        index: row.index,
        reason: "it was cancelled".to_owned(),
    };
    context.service.change_move(&caller, change).await?;
    let state = context.store().snapshot();
    describe(&state, find(&state, row.volume.as_str())?)
}
