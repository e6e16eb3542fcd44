//! `/v1/backup-target`, `/v1/volume-backups` and `/v1/volume-restores`.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};

use super::volumes::{bad_request, decode, parse_app, restore_mode};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_base::env::random_uuid;
use platformd_core::api_types::recoveries::LATEST_BACKUP;
use platformd_core::api_types::volume_backups::{
    BackupInfo, BackupList, BackupRequest, BackupRestore, BackupRestoreRequest, BackupTarget,
    BackupTargetRequest,
};
use platformd_core::api_types::volumes::VolumeList;
use platformd_core::domain::{AgentId, AppId, Backup, BackupStore, InstanceId};
use platformd_core::protocol::volume_jobs::{VolumeJob, VolumeJobOutput, VolumeJobState};
use platformd_core::state::{AgentRow, ClusterState};
use platformd_master::agent_client::unexpected_output;
use platformd_master::service::{BackupSeries, check_restore, find_agent, restore_agent, volume_owner};

/// The limits of the steps of a check, which together stay below that of a request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const LIST_TIMEOUT: Duration = Duration::from_secs(35);

/// Maximum number of agents that try a new target, all at once. The others fail at their first backup.
const CHECKED_AGENTS_MAX: usize = 100;

const BACKUP_ID_CHARS: std::ops::RangeInclusive<usize> = 8..=64;

fn no_agent() -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        "No agent of this release is connected, and agents run restic; add one",
    )
}

pub(super) async fn show_target(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<BackupTarget>, ApiError> {
    Ok(Json(BackupTarget::of(&*context.read(query.is_stale()).await?, context.now())))
}

/// Status 422 means that nothing was stored, neither in the state nor in a repository.
pub(super) async fn set_target(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<BackupTarget>, ApiError> {
    let request: BackupTargetRequest =
        super::settings::decode(&bytes, "an object with url, password, env, schedule, timezone and keep")?;
    let state = context.service.state_for_volume_jobs().await?;
    let (policy, mut store) = context.service.plan_backup_target(&state, request)?;
    caller.note_object(policy.url.as_str());
    let agents = state.store_agents();
    let first = &agents.first().ok_or_else(no_agent)?.info.id;
    let refused =
        |why: String| ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("Nothing was changed: {why}"));
    let mut warnings = check_agents(&context, &state, &agents, &mut store).await.map_err(refused)?;
    // Comes last, since it may create a repository that only this password opens.
    let write = VolumeJob::Open { store: store.clone(), write: true };
    let written = context.agents().run_briefly(first, write, WRITE_TIMEOUT).await;
    // restic is silent for a long time while an S3 server responds with 500.
    written.map_err(|why| {
        let message = format!("Cannot write to the store {why}; check that it has room, and allows writes");
        ApiError::new(StatusCode::CONFLICT, message)
    })?;
    context.service.set_backup_target(&caller, Some((policy, &store))).await?;
    let unchecked = state.agents.len() - agents.len().min(CHECKED_AGENTS_MAX);
    warnings.extend((unchecked > 0).then(|| {
        format!(
            "{unchecked} of the agents were not checked, for example because they are unreachable or older"
        )
    }));
    Ok(Json(BackupTarget { warnings, ..BackupTarget::of(&context.store().snapshot(), context.now()) }))
}

/// Sets the marker of a directory. Returns warnings.
async fn check_agents(
    context: &Context,
    state: &ClusterState,
    agents: &[&AgentRow],
    store: &mut BackupStore,
) -> Result<Vec<String>, String> {
    let agents: Vec<AgentId> =
        agents.iter().take(CHECKED_AGENTS_MAX).map(|row| row.info.id.clone()).collect();
    let directory = store.directory().map(str::to_owned);
    let probe = |new_marker| VolumeJob::Probe { directory: directory.clone(), new_marker };
    let (first, others) = agents.split_at(agents.len().min(1));
    let new_marker = random_uuid().hyphenated().to_string();
    let mut probes = run_on_all(context, first.to_vec(), probe(Some(new_marker)), PROBE_TIMEOUT).await?;
    probes.extend(run_on_all(context, others.to_vec(), probe(None), PROBE_TIMEOUT).await?);
    let mut warnings = Vec::new();
    for (agent, output) in agents.iter().zip(probes) {
        let VolumeJobOutput::Probed(probe) = output else { return Err(unexpected_output().message) };
        let host = state.agents.get(agent).map_or("", |row| &row.info.hostname);
        if !probe.has_restic {
            return Err(format!(
                "agent {host} has no restic; install it, for example with 'apt install restic'"
            ));
        }
        let Some(dir) = &directory else { continue };
        if probe.marker.is_none_or(|marker| *store.marker.get_or_insert_with(|| marker.clone()) != marker) {
            return Err(format!(
                "agent {host} does not see the same {dir} as the others; mount it on all agents"
            ));
        }
        if probe.shares_disk && warnings.is_empty() {
            warnings
                .push(format!("{dir} is on the disk of the volumes of {host}, and would be lost with them"));
        }
    }
    // The others get no credentials.
    let has_volumes = |agent: &AgentId| first.contains(agent) || state.volumes_on(agent).next().is_some();
    let users = agents.iter().filter(|agent| has_volumes(agent)).cloned().collect();
    run_on_all(context, users, VolumeJob::Open { store: store.clone(), write: false }, OPEN_TIMEOUT).await?;
    Ok(warnings)
}

/// The results are in the order of `agents`.
async fn run_on_all(
    context: &Context,
    agents: Vec<AgentId>,
    job: VolumeJob,
    limit: Duration,
) -> Result<Vec<VolumeJobOutput>, String> {
    let run = |agent: AgentId| {
        let (context, job) = (context.clone(), job.clone());
        async move { context.agents().run_briefly(&agent, job, limit).await }
    };
    stream::iter(agents).map(run).buffered(CHECKED_AGENTS_MAX).collect::<Vec<_>>().await.into_iter().collect()
}

pub(super) async fn unset_target(
    State(context): State<Context>,
    Admitted(caller): Admitted,
) -> Result<Json<BackupTarget>, ApiError> {
    context.service.set_backup_target(&caller, None).await?;
    Ok(Json(BackupTarget::default()))
}

pub(super) async fn start(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<VolumeList>, ApiError> {
    let request: BackupRequest = if bytes.is_empty() { BackupRequest::default() } else { decode(&bytes)? };
    let volumes = context.service.request_backups(&caller, request.name.as_deref()).await?;
    Ok(Json(VolumeList::of(&context.store().snapshot(), &volumes)))
}

/// Asks the repository, so the app need not exist.
pub(super) async fn list(State(context): State<Context>, query: Query) -> Result<Json<BackupList>, ApiError> {
    let state = context.service.state_for_volume_jobs().await?;
    context.service.backup_store(&state)?;
    let app = parse_app(query.get("app").ok_or_else(|| bad_request("The parameter 'app' is missing"))?)?;
    let agent = state.store_agents().first().ok_or_else(no_agent)?.info.id.clone();
    let backups = list_on(&context, &state, &agent, volume_owner(&state, app)).await?;
    let describe = |backup: &Backup| BackupInfo {
        is_of_lost_volume: state.is_of_lost_volume(backup),
        ..BackupInfo::of(backup)
    };
    Ok(Json(BackupList { backups: backups.iter().map(describe).collect() }))
}

/// Oldest first.
pub(super) async fn list_on(
    context: &Context,
    state: &ClusterState,
    agent: &AgentId,
    app: AppId,
) -> Result<Vec<Backup>, ApiError> {
    let job = VolumeJob::List { store: context.service.backup_store(state)?, app };
    match context.agents().run_briefly(agent, job, LIST_TIMEOUT).await {
        Ok(VolumeJobOutput::Listed(backups)) => Ok(backups),
        Ok(_) => Err(ApiError::new(StatusCode::CONFLICT, unexpected_output().message)),
        Err(why) => Err(ApiError::new(StatusCode::CONFLICT, format!("Cannot list the backups {why}"))),
    }
}

/// Starts to create an unclaimed volume, if the app could then get it.
pub(super) async fn start_restore(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<BackupRestore>, ApiError> {
    let request: BackupRestoreRequest = decode(&bytes)?;
    let mut backup = request.backup;
    let is_id = BACKUP_ID_CHARS.contains(&backup.len()) && backup.bytes().all(|it| it.is_ascii_hexdigit());
    if !is_id && backup != LATEST_BACKUP {
        return Err(bad_request("Invalid backup; expected an id from 'platformd volumes backups'"));
    }
    let state = context.service.state_for_volume_jobs().await?;
    let store = context.service.backup_store(&state)?;
    let app = volume_owner(&state, parse_app(&request.app)?);
    caller.note_object(app.as_str());
    let from = request.from.as_deref().map(parse_app).transpose()?;
    let from = from.map_or_else(|| app.clone(), |from| volume_owner(&state, from));
    let mode = restore_mode(request.replace.as_deref(), request.add)?;
    let agent = restore_agent(&state, request.agent.as_deref(), &app, &mode)?;
    check_restore(&state, &agent, &app, &mode)?;
    let volume = InstanceId::new_id(&app, random_uuid());
    if !is_id {
        let listed = list_on(&context, &state, &agent, from.clone()).await?;
        backup = BackupSeries::find(&state, from.as_str())?.choose(&state, &listed, Some(LATEST_BACKUP))?.id;
    }
    let job = VolumeJob::Restore { store, app: from, backup, volume: volume.clone(), only: Vec::new() };
    let job = context.agents().start_job(&agent, volume.as_str(), &job).await?;
    Ok(Json(describe_restore(&context, agent, volume, job)))
}

pub(super) async fn show_restore(
    State(context): State<Context>,
    Path(volume): Path<String>,
    query: Query,
) -> Result<Json<BackupRestore>, ApiError> {
    let name = query.get("agent").ok_or_else(|| bad_request("The parameter 'agent' is missing"))?;
    let (agent, volume) =
        (find_agent(&*context.read(/* stale */ true).await?, name)?, InstanceId::new(volume));
    volume.parse_app().ok_or_else(|| ApiError::missing("There is no such restore"))?;
    let job = context.agents().job_state(&agent, volume.as_str()).await?;
    Ok(Json(describe_restore(&context, agent, volume, job)))
}

/// It is done once the agent has reported the volume.
fn describe_restore(
    context: &Context,
    agent: AgentId,
    volume: InstanceId,
    job: VolumeJobState,
) -> BackupRestore {
    let state = context.store().snapshot();
    BackupRestore {
        hostname: state.agents.get(&agent).map(|row| row.info.hostname.clone()).unwrap_or_default(),
        is_done: matches!(job, VolumeJobState::Done(_)) && state.persistent_volume(&agent, &volume).is_some(),
        failure: if let VolumeJobState::Failed(failure) = job { Some(failure.message) } else { None },
        volume,
        agent,
    }
}
