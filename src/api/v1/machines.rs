//! `GET /v1/usage/machines`: the memory and disks of machines, as they have last reported them.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;

use crate::context::Context;
use crate::error::ApiError;
use platformd_base::env::blocking;
use platformd_core::api_types::usage::{MachineInfo, MachineList};
use platformd_core::domain::AgentId;
use platformd_core::domain::machine_usage::MachineUsage;
use platformd_core::state::ClusterState;
use platformd_master::service::status::machine_infos;

/// A standby's reports are from the time when it was the leader.
pub(super) fn of_agents(context: &Context) -> BTreeMap<AgentId, Arc<MachineUsage>> {
    if context.is_leader() { context.measurements.machines() } else { BTreeMap::new() }
}

pub(super) fn describe(context: &Context, state: &ClusterState) -> Vec<MachineInfo> {
    machine_infos(state, &of_agents(context), &context.members.known())
}

pub(super) async fn list(State(context): State<Context>) -> Result<Json<MachineList>, ApiError> {
    let view = context.read(/* stale */ false).await?;
    Ok(Json(MachineList { machines: blocking(move || describe(&context, &view)).await }))
}
