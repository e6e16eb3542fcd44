//! Gives agents [jobs on volumes](platformd_core::protocol::volume_jobs), and waits for their results.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use crate::error::ApiError;
use crate::v1::agent_client;
use platformd_base::env::random_uuid;
use platformd_core::domain::{AgentId, AgentInfo, Level, VolumeFailure};
use platformd_core::protocol::volume_jobs::{VolumeJob, VolumeJobOutput, VolumeJobState};
use platformd_core::state::codec;

/// For how long an agent may be silent about a job for which no client waits.
pub(super) const BACKGROUND_PATIENCE: Duration = Duration::from_secs(60);

/// An agent responds within a few seconds, once it has the job.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Longest wait for a job. Each step on the agent has a shorter limit, unless its disk hangs.
const JOB_TIMEOUT: Duration = Duration::from_secs(72 * 3600);

pub(in crate::v1) fn unexpected() -> VolumeFailure {
    "the agent has sent an unexpected result; upgrade it".to_owned().into()
}

pub(in crate::v1) fn encode(id: &str) -> String {
    utf8_percent_encode(id, NON_ALPHANUMERIC).to_string()
}

pub(super) fn agent_info(context: &Context, agent: &AgentId) -> Result<Arc<AgentInfo>, ApiError> {
    let info = context.store().snapshot().agents.get(agent).map(|row| Arc::clone(&row.info));
    let info = info.ok_or_else(|| ApiError::missing(format!("Agent {agent} does not exist")))?;
    if info.level < Level::V0_3 {
        let message = format!("Agent {} is of an earlier release; upgrade it", info.hostname);
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    Ok(info)
}

pub(in crate::v1) fn job_body(job: &VolumeJob) -> Bytes {
    codec::encode(job).into()
}

/// Asks about a job. With its body, starts it unless the agent knows the id.
pub(in crate::v1) async fn ask(
    context: &Context,
    agent: &AgentId,
    id: &str,
    job: Option<Bytes>,
) -> Result<VolumeJobState, ApiError> {
    let info = agent_info(context, agent)?;
    let unreadable =
        || ApiError::new(StatusCode::BAD_GATEWAY, format!("Agent {} has not responded", info.hostname));
    let path = format!("/v1/volume-jobs/{}", encode(id));
    let upload_time =
        Duration::from_secs(job.as_ref().map_or(0, Bytes::len) as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
    let request = match job {
        Some(job) => Request::put(path).body(Body::from(job)),
        None => Request::get(path).body(Body::empty()),
    };
    let request = request.map_err(|_| unreadable())?;
    let response = agent_client::send(context, &info, request, RESPONSE_TIMEOUT + upload_time).await?;
    let body =
        timeout(RESPONSE_TIMEOUT, Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect()).await;
    let body = body.ok().and_then(Result::ok).ok_or_else(unreadable)?;
    serde_json::from_slice(&body.to_bytes()).map_err(|_| unreadable())
}

/// Fails once the agent has not responded for `patience`.
pub(super) async fn run(
    context: &Context,
    agent: &AgentId,
    id: &str,
    job: VolumeJob,
    patience: Duration,
) -> Result<VolumeJobOutput, VolumeFailure> {
    let (mut unsent, started_at) = (Some(job_body(&job)), Instant::now());
    drop(job);
    let mut heard_at = started_at;
    while started_at.elapsed() < JOB_TIMEOUT {
        match ask(context, agent, id, unsent.clone()).await {
            Ok(VolumeJobState::Running) => (unsent, heard_at) = (None, Instant::now()),
            Ok(VolumeJobState::Done(output)) => return Ok(output),
            Ok(VolumeJobState::Failed(failure)) => {
                return Err(VolumeFailure {
                    exceeded_pause: failure.exceeded_pause,
                    ..failure.message.into()
                });
            }
            Err(error) if error.status().is_server_error() && heard_at.elapsed() < patience => {
                sleep(RETRY_DELAY).await;
            }
            Err(error) => return Err(error.message().to_owned().into()),
        }
    }
    Err(format!("the agent has not finished within {} h", JOB_TIMEOUT.as_secs() / 3600).into())
}

/// For a job that takes seconds. The error names the agent.
pub(in crate::v1) async fn run_briefly(
    context: &Context,
    agent: &AgentId,
    job: VolumeJob,
    limit: Duration,
) -> Result<VolumeJobOutput, String> {
    let id = random_uuid().simple().to_string();
    let late = |_| Err(format!("no result within {} s", limit.as_secs()).into());
    let result = timeout(limit, run(context, agent, &id, job, Duration::ZERO)).await.unwrap_or_else(late);
    result.map_err(|failure| {
        let host = context.store().snapshot().agents.get(agent).map(|row| row.info.hostname.clone());
        format!("on {}: {}", host.unwrap_or_default(), failure.message)
    })
}
