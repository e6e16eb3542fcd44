//! `/v1/volume-recoveries` and `/v1/lost-volumes`

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::volume_backups::list_on;
use super::volumes::{bad_request, decode};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_core::api_types::error::HazardInfo;
use platformd_core::api_types::recoveries::{AcceptedLoss, LATEST_BACKUP, RecoveryInfo, RecoveryRequest};
use platformd_core::api_types::volume_backups::BackupInfo;
use platformd_core::domain::{AppId, Backup, InstanceId};
use platformd_core::state::{ClusterState, Recovery, RecoveryChange, RecoveryPhase};
use platformd_master::service::{ServiceError, earlier_recovery, find_owner, plan_recovery, recovery_hazard};

fn conflict(message: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, message)
}

pub(super) fn check_paused(backup: &Backup, allow_unpaused: bool) -> Result<(), ApiError> {
    if !backup.tags.is_unpaused || allow_unpaused {
        return Ok(());
    }
    Err(conflict(format!(
        "Backup {} was made without a pause, so a database may start from its files and have wrong data. Pass \
         --allow-unpaused, and load its dump as /ui/docs/volume-backups#load-a-dump describes",
        backup.short_id()
    )))
}

fn describe(
    context: &Context,
    state: &ClusterState,
    volume: &InstanceId,
) -> Result<Json<RecoveryInfo>, ApiError> {
    let row = state.recoveries.find(volume).ok_or_else(|| ApiError::missing("There is no such recovery"))?;
    Ok(Json(RecoveryInfo::of(state, row, context.now())))
}

fn named_owner(state: &ClusterState, query: &Query) -> Result<(AppId, Option<InstanceId>), ApiError> {
    let name = query.get("name").ok_or_else(|| bad_request("The parameter 'name' is missing"))?;
    Ok(find_owner(state, name)?)
}

/// A repeated request gets the recovery that runs or has succeeded. With `dryRun`, only chooses the backup and the agent.
pub(super) async fn start(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<RecoveryInfo>, ApiError> {
    let request: RecoveryRequest = decode(&bytes)?;
    let state = context.service.state_for_recoveries().await?;
    context.service.backup_store(&state)?;
    let (owner, named) = find_owner(&state, &request.name)?;
    caller.note_object(owner.as_str());
    if let Some(running) = state.recoveries.running.get(&owner).filter(|row| !state.is_stranded(row)) {
        if !is_repeated(&state, running, &request) || (named.is_some() && named != running.lost) {
            return Err(conflict(format!(
                "Another recovery of {owner} is running; wait for it, or end it with 'platformd volumes recover {owner} --cancel'"
            )));
        }
        return describe(&context, &state, &running.volume);
    }
    let (row, series) = plan_recovery(&state, &request)?;
    if context.ineligible_agents(&state).contains_key(&row.agent) {
        return Err(conflict(format!(
            "Agent {} does not answer. If its machine is lost, repeat this when 'platformd status' lists it as unreachable",
            state.agent_name(&row.agent)
        )));
    }
    // This also shows that the agent can read the store.
    let listed = list_on(&context, &state, &row.agent, series.owner.clone()).await?;
    let row = Recovery { backup: Some(series.choose(&state, &listed, request.backup.as_deref())?), ..row };
    if let Some(earlier) = earlier_recovery(&state, &row).filter(|_| request.backup.is_none()) {
        return describe(&context, &state, &earlier.volume);
    }
    if let Some(obstacle) = state.recovery_obstacle(&row) {
        return Err(conflict(format!("Cannot recover {owner}: {obstacle}")));
    }
    row.backup.iter().try_for_each(|backup| check_paused(backup, request.allow_unpaused))?;
    let hazard = recovery_hazard(&state, &row);
    if query.flag("dryRun", false) {
        let hazards = HazardInfo::list(hazard.as_slice());
        let backup = row.backup.as_ref().map(|it| BackupInfo::listed(&state, it));
        return Ok(Json(RecoveryInfo { backup, hazards, ..RecoveryInfo::of(&state, &row, context.now()) }));
    }
    if request.is_replaced_absent.is_some_and(|expected| expected != row.was_absent) {
        return Err(conflict(format!(
            "The volume of {owner} has come back or gone away meanwhile; see 'platformd status'"
        )));
    }
    if let Some(hazard) = hazard.filter(|it| !caller.accepted.contains(&it.kind)) {
        return Err(ServiceError::Hazards(vec![hazard]).into());
    }
    let volume = row.volume.clone();
    context.service.change_recovery(&caller, RecoveryChange::Start(Box::new(row))).await?;
    describe(&context, &context.store().snapshot(), &volume)
}

/// Whether the request asks for no other data than `running` restores.
fn is_repeated(state: &ClusterState, running: &Recovery, request: &RecoveryRequest) -> bool {
    let Some(backup) = &running.backup else { return false };
    let is_source =
        |name: &str| find_owner(state, name).is_ok_and(|(owner, _)| backup.volume.uuid(&owner).is_some());
    request.only == running.only
        && request.from.as_deref().is_none_or(is_source)
        && request.backup.as_deref().is_none_or(|id| id == LATEST_BACKUP || backup.id.starts_with(id))
}

pub(super) async fn show(
    State(context): State<Context>,
    Path(volume): Path<String>,
    query: Query,
) -> Result<Json<RecoveryInfo>, ApiError> {
    describe(&context, &*context.read(query.is_stale()).await?, &InstanceId::new(volume))
}

/// Has no effect once directories are being taken over.
pub(super) async fn cancel(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> Result<Json<RecoveryInfo>, ApiError> {
    let state = context.service.state_for_recoveries().await?;
    let (owner, _) = named_owner(&state, &query)?;
    caller.note_object(owner.as_str());
    let row = state.recoveries.running.get(&owner);
    let row = row.ok_or_else(|| ApiError::missing(format!("No recovery of {owner} is running")))?;
    if row.phase != RecoveryPhase::TakingOver {
        context.service.change_recovery(&caller, row.fail("it was cancelled".to_owned())).await?;
    }
    describe(&context, &context.store().snapshot(), &row.volume)
}

pub(super) async fn accept_loss(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> Result<Json<AcceptedLoss>, ApiError> {
    let state = context.service.state_for_recoveries().await?;
    let (owner, named) = named_owner(&state, &query)?;
    caller.note_object(owner.as_str());
    let lost = state.lost_volumes(&owner).map(|row| row.volume.clone());
    let volumes: Vec<InstanceId> = lost.filter(|it| named.as_ref().is_none_or(|named| named == it)).collect();
    if volumes.is_empty() {
        return Err(ApiError::missing(format!("No volume of {owner} was given up; see 'platformd status'")));
    }
    context.service.change_recovery(&caller, RecoveryChange::ForgetLoss(volumes.clone())).await?;
    Ok(Json(AcceptedLoss { volumes }))
}
