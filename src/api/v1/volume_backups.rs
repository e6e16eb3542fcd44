//! `/v1/backup-status`, `/v1/backup-target`, `/v1/volume-backups` and `/v1/volume-restores`.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};

use super::recoveries::check_paused;
use super::volumes::{bad_request, decode, parse_app, restore_mode};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_base::env::random_uuid;
use platformd_core::api_types::recoveries::LATEST_BACKUP;
use platformd_core::api_types::volume_backups::{
    AcceptedFindings, BackedUpApps, BackupInfo, BackupList, BackupOverview, BackupRequest, BackupRestore,
    BackupRestoreRequest, BackupTarget, BackupTargetRequest,
};
use platformd_core::api_types::volumes::VolumeList;
use platformd_core::domain::{AgentId, AppId, Backup, BackupStore, InstanceId};
use platformd_core::protocol::volume_jobs::{StoreSurvey, VolumeJob, VolumeJobOutput, VolumeJobState};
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

/// restic keeps the key of the data when its password changes, so that would not lock out who knew the old one.
const NEW_PASSWORD_ADVICE: &str = "; existing backups keep their password, so to replace it, also pass a new URL, such as another path in the bucket";

const SHARED_STORE_WARNING: &str = "the store has backups of another cluster, or of this one before a restore, and they stay. \
    If that cluster still runs, pass --read-only or another path; if this one replaces it, --adopt lets them expire";

fn no_agent() -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "No agent is connected, and agents run restic; add one")
}

/// Prefers an agent that answers to one that does not count as unreachable yet.
fn reading_agent(context: &Context, state: &ClusterState) -> Result<AgentId, ApiError> {
    let ineligible = context.ineligible_agents(state);
    let agents = state.store_agents().into_iter();
    let best = agents.min_by_key(|row| {
        let lacks_restic = row.machine.as_ref().is_some_and(|it| it.lacks_restic);
        (lacks_restic, ineligible.contains_key(&row.info.id))
    });
    best.map(|row| row.info.id.clone()).ok_or_else(no_agent)
}

async fn survey(
    context: &Context,
    state: &ClusterState,
    store: BackupStore,
) -> Result<StoreSurvey, ApiError> {
    let agent = reading_agent(context, state)?;
    match context.agents().run_briefly(&agent, VolumeJob::Survey { store }, OPEN_TIMEOUT).await {
        Ok(VolumeJobOutput::Surveyed(survey)) => Ok(survey),
        Ok(_) => Err(ApiError::new(StatusCode::CONFLICT, unexpected_output().message)),
        Err(why) => Err(ApiError::new(StatusCode::CONFLICT, format!("Cannot read the store {why}"))),
    }
}

pub(super) async fn list_apps(State(context): State<Context>) -> Result<Json<BackedUpApps>, ApiError> {
    let state = context.store().consistent_snapshot().await?;
    let survey = survey(&context, &state, context.service.backup_store(&state)?).await?;
    Ok(Json(BackedUpApps { apps: survey.apps.into_iter().collect() }))
}

pub(super) async fn show_overview(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<BackupOverview>, ApiError> {
    Ok(Json(BackupOverview::of(&*context.read(query.is_stale()).await?, context.now())))
}

pub(super) async fn accept(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<AcceptedFindings>, ApiError> {
    let request: BackupRequest = if bytes.is_empty() { BackupRequest::default() } else { decode(&bytes)? };
    if let Some(name) = &request.name {
        caller.note_object(name.as_str());
    }
    Ok(Json(AcceptedFindings {
        findings: context.service.accept_findings(&caller, request.name.as_deref()).await?,
    }))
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
    let request: BackupTargetRequest = super::settings::decode(
        &bytes,
        "an object with url, password, env, schedule, timezone, keep, verify, readOnly and adopt",
    )?;
    let state = context.store().consistent_snapshot().await?;
    let (policy, mut store) = context.service.plan_backup_target(&state, request, context.now())?;
    caller.note_object(policy.url.as_str());
    let agents = state.store_agents();
    let first = &agents.first().ok_or_else(no_agent)?.info.id;
    let refused =
        |why: String| ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("Nothing was changed: {why}"));
    let is_read_only = policy.options.is_read_only;
    let has_new_password = context
        .service
        .backup_store(&state)
        .is_ok_and(|it| it.url == store.url && it.password != store.password);
    let advice = if has_new_password { NEW_PASSWORD_ADVICE } else { "" };
    let checked = check_agents(&context, &state, &agents, &mut store, is_read_only).await;
    let mut warnings = checked.map_err(|why| refused(format!("{why}{advice}")))?;
    // Comes last, since it may create a repository that only this password opens.
    let write = async {
        if is_read_only {
            return Ok(());
        }
        let job = VolumeJob::Open { store: store.clone(), write: true };
        context.agents().run_briefly(first, job, WRITE_TIMEOUT).await.map(drop)
    };
    let (written, surveyed) = tokio::join!(write, survey(&context, &state, store.clone()));
    // restic is silent for a long time while an S3 server responds with 500.
    written.map_err(|why| {
        let message = format!("Cannot write to the store {why}; check that it has room, and allows writes");
        ApiError::new(StatusCode::CONFLICT, message)
    })?;
    if let Ok(StoreSurvey { clusters, .. }) = surveyed {
        let own = state.backup_identity();
        let has_adopted = policy.options.adoption.is_some_and(|(epoch, _)| epoch == state.epoch);
        if is_read_only && clusters.is_empty() {
            warnings.push("no cluster has backed up to this store; check the URL".to_owned());
        } else if !is_read_only && !has_adopted && clusters.iter().any(|it| Some(it) != own.as_ref()) {
            warnings.push(SHARED_STORE_WARNING.to_owned());
        }
    }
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
    is_read_only: bool,
) -> Result<Vec<String>, String> {
    let agents: Vec<AgentId> =
        agents.iter().take(CHECKED_AGENTS_MAX).map(|row| row.info.id.clone()).collect();
    let directory = store.directory().map(str::to_owned);
    let probe = |new_marker| VolumeJob::Probe { directory: directory.clone(), new_marker };
    let (first, others) = agents.split_at(agents.len().min(1));
    let new_marker = (!is_read_only).then(|| random_uuid().hyphenated().to_string());
    let mut probes = run_on_all(context, first.to_vec(), probe(new_marker), PROBE_TIMEOUT).await?;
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
        if is_read_only && probe.marker.is_none() {
            return Err(format!("agent {host} finds no store in {dir}; mount it on all agents"));
        }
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
    let state = context.store().consistent_snapshot().await?;
    context.service.backup_store(&state)?;
    let app = parse_app(query.get("app").ok_or_else(|| bad_request("The parameter 'app' is missing"))?)?;
    let agent = reading_agent(&context, &state)?;
    let backups = list_on(&context, &state, &agent, volume_owner(&state, app)).await?;
    Ok(Json(BackupList { backups: backups.iter().map(|it| BackupInfo::listed(&state, it)).collect() }))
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
    let backup = request.backup;
    let is_id = BACKUP_ID_CHARS.contains(&backup.len()) && backup.bytes().all(|it| it.is_ascii_hexdigit());
    if !is_id && backup != LATEST_BACKUP {
        return Err(bad_request("Invalid backup; expected an id from 'platformd volumes backups'"));
    }
    let state = context.store().consistent_snapshot().await?;
    let store = context.service.backup_store(&state)?;
    let app = volume_owner(&state, parse_app(&request.app)?);
    caller.note_object(app.as_str());
    let from = request.from.as_deref().map(parse_app).transpose()?;
    let from = from.map_or_else(|| app.clone(), |from| volume_owner(&state, from));
    let mode = restore_mode(request.replace.as_deref(), request.add)?;
    let agent = restore_agent(&state, request.agent.as_deref(), &app, &mode)?;
    check_restore(&state, &agent, &app, &mode)?;
    let volume = InstanceId::new_id(&app, random_uuid());
    let listed = list_on(&context, &state, &agent, from.clone()).await?;
    let series = match is_id {
        true => BackupSeries { owner: from.clone(), volume: None },
        false => BackupSeries::find(&state, from.as_str())?,
    };
    let chosen = series.choose(&state, &listed, Some(&backup))?;
    check_paused(&chosen, request.allow_unpaused)?;
    let job = VolumeJob::Restore {
        store,
        app: from,
        backup: chosen.id.clone(),
        volume: volume.clone(),
        only: Vec::new(),
    };
    let job = context.agents().start_job(&agent, volume.as_str(), &job).await?;
    let backup = Some(BackupInfo::listed(&state, &chosen));
    Ok(Json(BackupRestore { backup, ..describe_restore(&context, agent, volume, job) }))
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
        backup: None,
        is_done: matches!(job, VolumeJobState::Done(_)) && state.persistent_volume(&agent, &volume).is_some(),
        failure: if let VolumeJobState::Failed(failure) = job { Some(failure.message) } else { None },
        volume,
        agent,
    }
}
