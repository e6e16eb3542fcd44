//! Carries out a move: waits for the tasks to stop, streams the volume from agent to agent, and switches.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode};
use tokio::time::{Instant, sleep, timeout};

use super::{Leader, client};
use crate::context::Context;
use crate::error::ApiError;
use crate::v1::agent_client;
use platformd_base::env::random_uuid;
use platformd_core::domain::{AgentId, InstanceId, VolumeFailure, format_size};
use platformd_core::protocol::volume_jobs::{VolumeJob, VolumeJobOutput, VolumeJobState};
use platformd_core::state::{ClusterState, MoveChange, VolumeMove};

const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// What a move leaves free on the target's disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Longest wait for the tasks to end, and for the target to report the copy.
const STEP_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const COPY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Each change of the leader starts the copy again.
const ATTEMPTS_MAX: u32 = 3;

/// An agent gives up the import of an earlier leader after a minute of silence.
const BUSY_TIMEOUT: Duration = Duration::from_secs(90);
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the size of the volume.
///
/// # Errors
/// If the target has no room for it, or one of the agents does not respond.
pub(in crate::v1) async fn check_space(context: &Context, row: &VolumeMove) -> Result<u64, String> {
    let measure = VolumeJob::Measure { volume: row.volume.clone() };
    let probe = VolumeJob::Probe { directory: None, new_marker: None };
    let outputs = tokio::try_join!(
        client::run_briefly(context, &row.from, measure, CHECK_TIMEOUT),
        client::run_briefly(context, &row.to, probe, CHECK_TIMEOUT)
    )?;
    let (VolumeJobOutput::Measured(bytes), VolumeJobOutput::Probed(target)) = outputs else {
        return Err(client::unexpected().message);
    };
    if bytes.saturating_add(FREE_BYTES_MIN) > target.free_bytes {
        let (needed, free) = (format_size(bytes), format_size(target.free_bytes));
        return Err(format!("the volume has {needed}, and the target's disk only {free} free"));
    }
    Ok(bytes)
}

pub(super) async fn carry_out(leader: Leader, row: VolumeMove) {
    let ended = wait_for(&leader, |state| match state.volume_moves.running_move(&row.volume) {
        Some(current) if current.index == row.index => state.move_obstacle(current).map(Err),
        _ => Some(Ok(())),
    });
    let result = tokio::select! {
        biased;
        result = ended => result,
        result = copy_and_switch(&leader, &row) => result,
    };
    if let Err(reason) = result {
        tracing::warn!(volume = %row.volume, reason, "move of volume failed");
        // If the outcome of the switch was unknown and it has happened, this has no effect.
        let reason = VolumeFailure::from(reason).message;
        leader.change_move(MoveChange::Fail { volume: row.volume, index: row.index, reason }).await;
    }
}

async fn wait_for<T>(leader: &Leader, find: impl Fn(&ClusterState) -> Option<T>) -> T {
    loop {
        if let Some(found) = find(&leader.state()) {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn copy_and_switch(leader: &Leader, row: &VolumeMove) -> Result<(), String> {
    if row.attempts >= ATTEMPTS_MAX {
        return Err(format!("the copy was interrupted {ATTEMPTS_MAX} times"));
    }
    let (volume, index) = (row.volume.clone(), row.index);
    let copy = InstanceId::new_id(&volume.parse_app().ok_or("invalid volume")?, random_uuid());
    let begin = async {
        // A late report of the agent may show a task once more.
        loop {
            wait_for(leader, |state| state.is_source_unused(row).then_some(())).await;
            if leader
                .change_move(MoveChange::Copy { volume: volume.clone(), index, copy: copy.clone() })
                .await
            {
                break;
            }
            sleep(BUSY_RETRY_DELAY).await;
        }
    };
    timeout(STEP_TIMEOUT, begin).await.map_err(|_| "the tasks of the volume have not stopped")?;

    let busy_until = Instant::now() + BUSY_TIMEOUT;
    while let Err(error) = stream(&leader.context, row, &copy).await {
        if error.status() != StatusCode::CONFLICT || Instant::now() >= busy_until {
            return Err(format!("the copy has failed: {}", error.message()));
        }
        sleep(BUSY_RETRY_DELAY).await;
    }
    let sent = digest(&leader.context, &row.from, &copy).await?;
    if sent != digest(&leader.context, &row.to, &copy).await? {
        return Err("the target has received other data than the source has sent".to_owned());
    }

    let reported = wait_for(leader, |state| state.persistent_volume(&row.to, &copy));
    timeout(STEP_TIMEOUT, reported).await.map_err(|_| "the target has not reported the copy")?;
    if !leader.change_move(MoveChange::Switch { volume: volume.clone(), copy: copy.clone() }).await {
        return Err("the volume or its copy has changed before the switch".to_owned());
    }
    tracing::info!(%volume, %copy, sha256 = sent, "moved volume");
    Ok(())
}

async fn stream(context: &Context, row: &VolumeMove, copy: &InstanceId) -> Result<(), ApiError> {
    let (from, to) = (client::agent_info(context, &row.from)?, client::agent_info(context, &row.to)?);
    let path = |volume: &InstanceId| {
        format!("/v1/volumes/{}?job={}", client::encode(volume.as_str()), client::encode(copy.as_str()))
    };
    let archive =
        agent_client::request(context, &from, Method::GET, &path(&row.volume), &HeaderMap::new(), None)
            .await?;
    let upload = Request::put(path(copy)).body(Body::new(archive.into_body()));
    let upload = upload.map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    agent_client::send(context, &to, upload, COPY_TIMEOUT).await.map(drop)
}

async fn digest(context: &Context, agent: &AgentId, copy: &InstanceId) -> Result<String, String> {
    match client::ask(context, agent, copy.as_str(), None).await {
        Ok(VolumeJobState::Done(VolumeJobOutput::Copied(digest))) => Ok(digest),
        Ok(_) => Err(client::unexpected().message),
        Err(error) => Err(format!("cannot verify the copy: {}", error.message())),
    }
}
