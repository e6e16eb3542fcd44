//! Reads snapshots of release fcb3dba. They have the same format version as later ones, but another layout of instances.

use serde::Deserialize;

use super::{Chunk, CompactDetails, CompactInstance, CompactTask};
use crate::domain::{
    AppId, DeploymentId, HealthResult, InstanceId, Scalar, SpecVersion, TaskState, Timestamp,
};
use crate::state::apply::begin_step;
use crate::state::{ClusterState, InstanceRow, codec};

/// Task states by their stored number.
const STATES: [TaskState; 11] = [
    TaskState::Staging,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Killing,
    TaskState::Finished,
    TaskState::Failed,
    TaskState::Killed,
    TaskState::Error,
    TaskState::Lost,
    TaskState::Gone,
    TaskState::Dropped,
];

/// Encoded by position, like the structs in it. The fields mean the same as in [`Chunk`], but `rows` has no placeholders.
#[derive(Deserialize)]
struct OldChunk {
    definitions: Vec<(AppId, SpecVersion)>,
    amounts: Vec<[Scalar; 4]>,
    rows: Vec<OldInstance>,
    other_rows: Vec<InstanceRow>,
}

#[derive(Deserialize)]
struct OldInstance {
    definition: u32,
    uuid_high: u64,
    uuid_low: u64,
    created_at: i64,
    pending_after: i64,
    task: Option<OldTask>,
}

#[derive(Deserialize)]
struct OldTask {
    attempt: u32,
    agent: u32,
    amounts: u32,
    ports: Vec<u16>,
    staged_at: i64,
    started_after: Option<i64>,
    status_after: i64,
    /// Position in [`STATES`].
    state: u8,
    /// Message, health check results and IP addresses.
    details: Option<(String, Vec<HealthResult>, Vec<String>)>,
}

/// `None` if the bytes are not a chunk of that release.
pub(super) fn decode_chunk(bytes: &[u8]) -> Option<Chunk> {
    let OldChunk { definitions, amounts, rows: old_rows, other_rows } =
        codec::decode("instances", bytes).ok()?;
    // Each list is in key order, and `Chunk::rows` has to be in key order as a whole.
    let mut others = other_rows.iter().peekable();
    let mut rows = Vec::with_capacity(old_rows.len() + other_rows.len());
    for old in old_rows {
        let uuid = uuid::Uuid::from_u64_pair(old.uuid_high, old.uuid_low);
        let id = InstanceId::new_id(&definitions.get(old.definition as usize)?.0, uuid);
        while others.next_if(|other| other.id < id).is_some() {
            rows.push(None);
        }
        let task = match old.task {
            Some(task) => Some(convert_task(task)?),
            None => None,
        };
        rows.push(Some(CompactInstance {
            definition: old.definition,
            uuid: uuid.as_u128(),
            created_at: Timestamp::from_millis(old.created_at),
            pending_after: old.pending_after,
            task,
        }));
    }
    rows.extend(others.map(|_| None));
    Some(Chunk { definitions, amounts, rows, other_rows })
}

fn convert_task(old: OldTask) -> Option<CompactTask> {
    Some(CompactTask {
        attempt: old.attempt,
        agent: old.agent,
        amounts: old.amounts,
        ports: old.ports,
        staged_at: Timestamp::from_millis(old.staged_at),
        started_after: old.started_after,
        state: *STATES.get(usize::from(old.state))?,
        status_after: old.status_after,
        details: old.details.map(|(message, health, ip_addresses)| CompactDetails {
            message,
            health,
            ip_addresses,
        }),
        ready_after: None,
    })
}

/// Decodes a state that is one value with named fields, including its instances.
///
/// # Errors
/// When it cannot be decoded.
pub fn decode_unpacked(bytes: &[u8]) -> Result<ClusterState, codec::DecodeError> {
    let mut state = codec::decode("state", bytes)?;
    complete_deployments(&mut state);
    Ok(state)
}

/// Adds what that release did not store about running deployments: their start, and the rollouts of their current step,
/// without which an upgrade never proceeds.
pub(super) fn complete_deployments(state: &mut ClusterState) {
    // Later releases record a group version with every change of an app.
    if !state.group_versions.is_empty() {
        return;
    }
    let old = state.deployments.values().filter(|row| row.started_at == Timestamp::default());
    for id in old.map(|row| row.id.clone()).collect::<Vec<DeploymentId>>() {
        if let Some(row) = state.deployments.get_mut(&id) {
            row.started_at = row.version.0;
        }
        begin_step(state, &id);
    }
}
