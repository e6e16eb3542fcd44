//! Encodes the state in chunks for snapshots, at a fifth of the size of an encoding with field names.
//!
//! [`pack`] yields the chunks, [`Unpacker`] reads them. The first chunk is the state without its instances.
//! Each further one holds instances in key order: a typical row as a short array without field names, any
//! other row with named fields. When rows gain a field, [`compact`] must return `None` if it is set, so that the
//! row is written with named fields.

mod first_release;

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Serialize};

pub use self::first_release::decode_unpacked;
use super::codec::{self, DecodeError};
use super::index::Index;
use super::{ClusterState, InstanceRow, Table, TaskRow};
use crate::domain::{
    AgentId, AppId, Goal, HealthResult, InstanceId, PortRanges, Reserved, Resources, Scalar, SpecVersion,
    TaskId, TaskState, TaskStatus, Timestamp,
};

/// Instances per chunk: about 300 KiB, so that reader and writer need little memory beside the state.
const ROWS_PER_CHUNK: usize = 4_096;

/// Room for a typical task of a framework. A buffer that grows would be copied again and again.
const FRAMEWORK_TASK_BYTES: usize = 1_500;

/// Encoded by position, like the `Compact` structs in it, so their fields must never change. New ones are added at
/// the end, with a default.
#[derive(Default, Serialize, Deserialize)]
struct Chunk {
    definitions: Vec<(AppId, SpecVersion)>,
    /// CPUs, memory, disk and GPUs.
    amounts: Vec<[Scalar; 4]>,
    /// `None` is a placeholder for the next row of `other_rows`.
    rows: Vec<Option<CompactInstance>>,
    #[serde(with = "named_fields")]
    other_rows: Vec<InstanceRow>,
}

/// An instance with goal `Running` that is neither expunged nor relocating, and has no volumes.
#[derive(Serialize, Deserialize)]
struct CompactInstance {
    /// Position in [`Chunk::definitions`].
    definition: u32,
    uuid: u128,
    created_at: Timestamp,
    /// Milliseconds after `created_at`.
    pending_after: i64,
    task: Option<CompactTask>,
}

/// A task on a reachable agent, without a stop request.
#[derive(Serialize, Deserialize)]
struct CompactTask {
    attempt: u32,
    /// Position in the state's table of agents.
    agent: u32,
    /// Position in [`Chunk::amounts`].
    amounts: u32,
    ports: Vec<u16>,
    staged_at: Timestamp,
    /// Milliseconds after `staged_at`.
    started_after: Option<i64>,
    state: TaskState,
    /// Milliseconds after `staged_at`.
    status_after: i64,
    details: Option<CompactDetails>,
    /// Milliseconds after `staged_at`. The task is ready if this is set.
    #[serde(default)]
    ready_after: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct CompactDetails {
    message: String,
    #[serde(with = "named_fields")]
    health: Vec<HealthResult>,
    ip_addresses: Vec<String>,
}

/// Keeps field names within a value that is otherwise encoded by position.
mod named_fields {
    use serde::de::{DeserializeOwned, Error as _};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::codec;

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&codec::encode(value))
    }

    pub(super) fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        codec::decode("named fields", bytes).map_err(|error| D::Error::custom(error.source))
    }
}

pub fn pack(state: &ClusterState) -> impl Iterator<Item = Vec<u8>> + '_ {
    let head = ClusterState {
        instances: Table::default(),
        by_agent: Index::default(),
        ..ClusterState::clone(state)
    };
    let agents: BTreeMap<&AgentId, (u32, &str)> = (0..)
        .zip(state.agents.values())
        .map(|(at, row)| (&row.info.id, (at, row.info.hostname.as_str())))
        .collect();
    let mut rows = state.instances.values().peekable();
    let chunks = std::iter::from_fn(move || {
        rows.peek()?;
        let mut chunk = Chunk::default();
        for row in rows.by_ref().take(ROWS_PER_CHUNK) {
            let compact = compact(&mut chunk, &agents, row);
            if compact.is_none() {
                chunk.other_rows.push(InstanceRow::clone(row));
            }
            chunk.rows.push(compact);
        }
        Some(codec::encode_by_position(&chunk))
    });
    let mut first = Vec::with_capacity(FRAMEWORK_TASK_BYTES * state.frameworks.tasks.len());
    codec::append(&mut first, &head);
    std::iter::once(first).chain(chunks)
}

/// The short form of a row, if it has one. Lists every field, so that this does not compile after a row gains
/// a field.
fn compact(
    chunk: &mut Chunk,
    agents: &BTreeMap<&AgentId, (u32, &str)>,
    row: &InstanceRow,
) -> Option<CompactInstance> {
    let InstanceRow {
        id,
        app,
        version,
        goal,
        created_at,
        pending_since,
        task,
        expunged,
        relocation_reason,
        has_volumes,
        is_finished,
        has_failed,
        retries,
        pull,
    } = row;
    let uuid = id.uuid(app)?;
    if *goal != Goal::Running
        || *expunged
        || relocation_reason.is_some()
        || *has_volumes
        || *is_finished
        || *has_failed
        || retries.is_some()
        || pull.is_some()
    {
        return None;
    }
    let task = match task {
        Some(task) => Some(compact_task(chunk, agents, id, task)?),
        None => None,
    };
    Some(CompactInstance {
        definition: position(
            &mut chunk.definitions,
            |known| known.1 == *version && known.0 == *app,
            || (app.clone(), *version),
        )?,
        uuid: uuid.as_u128(),
        created_at: *created_at,
        pending_after: millis_between(*created_at, *pending_since),
        task,
    })
}

fn compact_task(
    chunk: &mut Chunk,
    agents: &BTreeMap<&AgentId, (u32, &str)>,
    instance: &InstanceId,
    task: &TaskRow,
) -> Option<CompactTask> {
    let TaskRow {
        id,
        attempt,
        agent,
        hostname,
        ports,
        resources,
        reserved_part,
        staged_at,
        started_at,
        ready_at,
        status,
        stop,
        drain,
        unreachable_since,
        inactive,
    } = task;
    let TaskStatus {
        state,
        at,
        message,
        exit,
        health,
        readiness,
        ip_addresses,
        ready,
        executor_update,
        data_verdict,
    } = status;
    let (agent, current_hostname) = *agents.get(agent)?;
    let is_typical = reserved_part.is_empty()
        && stop.is_none()
        && drain.is_none()
        && unreachable_since.is_none()
        && !inactive
        && exit.is_none()
        && readiness.is_none()
        && executor_update.is_none()
        && data_verdict.is_none()
        && *ready == ready_at.is_some()
        && current_hostname == hostname
        && id.is_attempt(instance, *attempt)
        && resources.ports == PortRanges::of(ports.iter().copied());
    if !is_typical {
        return None;
    }
    let amounts = [resources.cpus, resources.mem, resources.disk, resources.gpus];
    let has_details = !message.is_empty() || !health.is_empty() || !ip_addresses.is_empty();
    Some(CompactTask {
        attempt: *attempt,
        agent,
        amounts: position(&mut chunk.amounts, |known| *known == amounts, || amounts)?,
        ports: ports.clone(),
        staged_at: *staged_at,
        started_after: started_at.map(|at| millis_between(*staged_at, at)),
        state: *state,
        status_after: millis_between(*staged_at, *at),
        details: has_details.then(|| CompactDetails {
            message: message.clone(),
            health: health.clone(),
            ip_addresses: ip_addresses.clone(),
        }),
        ready_after: ready_at.map(|at| millis_between(*staged_at, at)),
    })
}

/// Finds or adds a value. Searches from the end, where the value of the previous instance is.
fn position<T>(values: &mut Vec<T>, is_equal: impl Fn(&T) -> bool, value: impl FnOnce() -> T) -> Option<u32> {
    let known = values.iter().rposition(is_equal);
    let at = known.unwrap_or_else(|| {
        values.push(value());
        values.len() - 1
    });
    u32::try_from(at).ok()
}

fn millis_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_millis().wrapping_sub(from.as_millis())
}

fn millis_after(from: Timestamp, millis: i64) -> Timestamp {
    Timestamp::from_millis(from.as_millis().wrapping_add(millis))
}

/// Builds a state from its chunks.
pub struct Unpacker {
    state: ClusterState,
    /// Ids and host names by position.
    agents: Vec<(AgentId, String)>,
    /// Live instances by agent position.
    live: Vec<Vec<InstanceId>>,
    /// Live instances from [`Chunk::other_rows`].
    other_live: Vec<(AgentId, InstanceId)>,
}

impl Unpacker {
    /// Reads the first chunk.
    ///
    /// # Errors
    /// When it cannot be decoded.
    pub fn begin(head: &[u8]) -> Result<Self, DecodeError> {
        let state: ClusterState = codec::decode("state", head)?;
        let agents: Vec<_> =
            state.agents.values().map(|row| (row.info.id.clone(), row.info.hostname.clone())).collect();
        let live = vec![Vec::new(); agents.len()];
        Ok(Self { state, agents, live, other_live: Vec::new() })
    }

    /// Reads one further chunk.
    ///
    /// # Errors
    /// When it cannot be decoded, or refers to a missing definition, amount, agent or row.
    pub fn add(&mut self, chunk: &[u8]) -> Result<(), DecodeError> {
        let decoded = codec::decode("instances", chunk)
            .or_else(|error| first_release::decode_chunk(chunk).ok_or(error));
        let Chunk { mut definitions, amounts, rows, other_rows } = decoded?;
        for (app, _) in &mut definitions {
            if let Some(row) = self.state.apps.get(app) {
                *app = row.id.clone();
            }
        }
        let mut other_rows = other_rows.into_iter();
        for compact in rows {
            let row = match compact {
                Some(compact) => {
                    let agent = compact.task.as_ref().map(|task| task.agent as usize);
                    let row = self.expand(&definitions, &amounts, compact)?;
                    if let Some(ids) =
                        agent.and_then(|agent| self.live.get_mut(agent)).filter(|_| row.is_live())
                    {
                        ids.push(row.id.clone());
                    }
                    row
                }
                None => {
                    let mut row = other_rows.next().ok_or_else(|| missing("row"))?;
                    self.share_ids(&mut row);
                    if let Some(task) = row.task.as_ref().filter(|task| task.is_live()) {
                        self.other_live.push((task.agent.clone(), row.id.clone()));
                    }
                    row
                }
            };
            self.state.instances.insert(row.id.clone(), row);
        }
        Ok(())
    }

    /// Replaces ids by the copies in the tables of apps and agents, to save memory.
    fn share_ids(&self, row: &mut InstanceRow) {
        if let Some(app) = self.state.apps.get(&row.app) {
            row.app = app.id.clone();
        }
        if let Some(task) = &mut row.task
            && let Some(agent) = self.state.agents.get(&task.agent)
        {
            task.agent = agent.info.id.clone();
        }
    }

    fn expand(
        &self,
        definitions: &[(AppId, SpecVersion)],
        amounts: &[[Scalar; 4]],
        compact: CompactInstance,
    ) -> Result<InstanceRow, DecodeError> {
        let (app, version) =
            definitions.get(compact.definition as usize).ok_or_else(|| missing("definition"))?;
        let id = InstanceId::new_id(app, uuid::Uuid::from_u128(compact.uuid));
        let task = match compact.task {
            Some(task) => Some(self.expand_task(amounts, &id, task)?),
            None => None,
        };
        Ok(InstanceRow {
            id,
            app: app.clone(),
            version: *version,
            goal: Goal::Running,
            created_at: compact.created_at,
            pending_since: millis_after(compact.created_at, compact.pending_after),
            task,
            expunged: false,
            relocation_reason: None,
            has_volumes: false,
            is_finished: false,
            has_failed: false,
            retries: None,
            pull: None,
        })
    }

    fn expand_task(
        &self,
        amounts: &[[Scalar; 4]],
        instance: &InstanceId,
        compact: CompactTask,
    ) -> Result<TaskRow, DecodeError> {
        let CompactTask { attempt, ports, staged_at, .. } = compact;
        let (agent, hostname) = self.agents.get(compact.agent as usize).ok_or_else(|| missing("agent"))?;
        let [cpus, mem, disk, gpus] =
            *amounts.get(compact.amounts as usize).ok_or_else(|| missing("amount"))?;
        let mut status = TaskStatus::new(compact.state, millis_after(staged_at, compact.status_after), "");
        if let Some(CompactDetails { message, health, ip_addresses }) = compact.details {
            status = TaskStatus { message, health, ip_addresses, ..status };
        }
        status.ready = compact.ready_after.is_some();
        Ok(TaskRow {
            id: TaskId::of(instance, attempt),
            attempt,
            agent: agent.clone(),
            hostname: hostname.clone(),
            resources: Resources { cpus, mem, disk, gpus, ports: PortRanges::of(ports.iter().copied()) },
            ports,
            reserved_part: Reserved::new(),
            staged_at,
            started_at: compact.started_after.map(|millis| millis_after(staged_at, millis)),
            ready_at: compact.ready_after.map(|millis| millis_after(staged_at, millis)),
            status,
            stop: None,
            drain: None,
            unreachable_since: None,
            inactive: false,
        })
    }

    pub fn end(self) -> ClusterState {
        let Self { mut state, agents, live, other_live } = self;
        let by_agent = agents.into_iter().zip(live).map(|((agent, _), ids)| (agent, ids));
        state.by_agent = Index::from_sorted(by_agent.filter(|(_, ids)| !ids.is_empty()));
        other_live.into_iter().for_each(|(agent, id)| state.by_agent.insert(&agent, id));
        first_release::complete_deployments(&mut state);
        state.roles = state.count_role_usage();
        state
    }
}

fn missing(what: &str) -> DecodeError {
    let source = rmp_serde::decode::Error::custom(format!("a row refers to a missing {what}"));
    DecodeError { what: "instances", source }
}

#[cfg(test)]
mod tests;
