//! Gives agents [jobs on volumes](platformd_core::protocol::volume_jobs), and waits for their results.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::Request;
use hyper::body::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, sleep, timeout};

use super::{AgentClient, AgentError};
use platformd_base::env::random_uuid;
use platformd_core::domain::{
    AgentId, AgentInfo, InstanceId, VOLUME_RESERVE_BYTES, VolumeFailure, format_size,
};
use platformd_core::protocol::volume_jobs::{VolumeJob, VolumeJobOutput, VolumeJobState};
use platformd_core::state::{VolumeMove, codec};

/// An agent responds within a few seconds, once it has the job.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Longest wait for a job. Each step on the agent has a shorter limit, unless its disk hangs.
const JOB_TIMEOUT: Duration = Duration::from_secs(72 * 3600);

const SPACE_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const COPY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// For an output that does not belong to the kind of the job.
pub fn unexpected_output() -> VolumeFailure {
    "the agent has sent an unexpected result; upgrade it".to_owned().into()
}

fn encode(id: &str) -> String {
    utf8_percent_encode(id, NON_ALPHANUMERIC).to_string()
}

impl AgentClient {
    fn agent_info(&self, agent: &AgentId) -> Result<Arc<AgentInfo>, AgentError> {
        let info = self.store.snapshot().agents.get(agent).map(|row| Arc::clone(&row.info));
        info.ok_or_else(|| AgentError::Unknown(agent.clone()))
    }

    /// Starts a job unless the agent knows the id.
    ///
    /// # Errors
    /// If the agent does not answer.
    pub async fn start_job(
        &self,
        agent: &AgentId,
        id: &str,
        job: &VolumeJob,
    ) -> Result<VolumeJobState, AgentError> {
        self.ask(agent, id, Some(codec::encode(job).into())).await
    }

    /// # Errors
    /// If the agent does not answer, or does not know the job.
    pub async fn job_state(&self, agent: &AgentId, id: &str) -> Result<VolumeJobState, AgentError> {
        self.ask(agent, id, None).await
    }

    async fn ask(&self, agent: &AgentId, id: &str, job: Option<Bytes>) -> Result<VolumeJobState, AgentError> {
        let info = self.agent_info(agent)?;
        let unreadable = || AgentError::Unreadable { hostname: info.hostname.clone() };
        let path = format!("/v1/volume-jobs/{}", encode(id));
        let upload_time =
            Duration::from_secs(job.as_ref().map_or(0, Bytes::len) as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let request = match job {
            Some(job) => Request::put(path).body(Full::new(job)),
            None => Request::get(path).body(Full::default()),
        };
        let request = request.map_err(|_| unreadable())?;
        let response = self.send(&info, request, RESPONSE_TIMEOUT + upload_time).await?;
        let body =
            timeout(RESPONSE_TIMEOUT, Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect()).await;
        let body = body.ok().and_then(Result::ok).ok_or_else(unreadable)?;
        serde_json::from_slice(&body.to_bytes()).map_err(|_| unreadable())
    }

    /// Fails once the agent has not responded for `silence_max`.
    pub(crate) async fn run_job(
        &self,
        agent: &AgentId,
        id: &str,
        job: VolumeJob,
        silence_max: Duration,
    ) -> Result<VolumeJobOutput, VolumeFailure> {
        let (mut unsent, started_at) = (Some(Bytes::from(codec::encode(&job))), Instant::now());
        drop(job);
        let mut heard_at = started_at;
        while started_at.elapsed() < JOB_TIMEOUT {
            match self.ask(agent, id, unsent.clone()).await {
                Ok(VolumeJobState::Running) => (unsent, heard_at) = (None, Instant::now()),
                Ok(VolumeJobState::Done(output)) => return Ok(output),
                Ok(VolumeJobState::Failed(failure)) => {
                    return Err(VolumeFailure {
                        exceeded_pause: failure.exceeded_pause,
                        ..failure.message.into()
                    });
                }
                Err(error) if error.is_transient() && heard_at.elapsed() < silence_max => {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.to_string().into()),
            }
        }
        Err(format!("the agent has not finished within {} h", JOB_TIMEOUT.as_secs() / 3600).into())
    }

    /// For a job that takes seconds.
    ///
    /// # Errors
    /// A message for the user, which names the agent.
    pub async fn run_briefly(
        &self,
        agent: &AgentId,
        job: VolumeJob,
        limit: Duration,
    ) -> Result<VolumeJobOutput, String> {
        let id = random_uuid().simple().to_string();
        let late = |_| Err(format!("no result within {} s", limit.as_secs()).into());
        let result = timeout(limit, self.run_job(agent, &id, job, Duration::ZERO)).await.unwrap_or_else(late);
        result.map_err(|failure| {
            let host = self.store.snapshot().agents.get(agent).map(|row| row.info.hostname.clone());
            format!("on {}: {}", host.unwrap_or_default(), failure.message)
        })
    }

    /// Returns the size of the volume that is to move.
    ///
    /// # Errors
    /// If the target has no room for it, or one of the agents does not respond.
    pub async fn check_space(&self, row: &VolumeMove) -> Result<u64, String> {
        let measure = VolumeJob::Measure { volume: row.volume.clone() };
        let probe = VolumeJob::Probe { directory: None, new_marker: None };
        let outputs = tokio::try_join!(
            self.run_briefly(&row.from, measure, SPACE_CHECK_TIMEOUT),
            self.run_briefly(&row.to, probe, SPACE_CHECK_TIMEOUT)
        )?;
        let (VolumeJobOutput::Measured(bytes), VolumeJobOutput::Probed(target)) = outputs else {
            return Err(unexpected_output().message);
        };
        if bytes.saturating_add(VOLUME_RESERVE_BYTES) > target.free_bytes {
            let (needed, free) = (format_size(bytes), format_size(target.free_bytes));
            let reserve = format_size(VOLUME_RESERVE_BYTES);
            return Err(format!(
                "the volume has {needed}, and the target's disk only {free} free, of which {reserve} must remain"
            ));
        }
        Ok(bytes)
    }

    /// Streams a volume from its agent to the target. Each of them records the digest as the job with the id of `copy`.
    pub(crate) async fn copy_volume(&self, row: &VolumeMove, copy: &InstanceId) -> Result<(), AgentError> {
        let (from, to) = (self.agent_info(&row.from)?, self.agent_info(&row.to)?);
        let path = |volume: &InstanceId| {
            format!("/v1/volumes/{}?job={}", encode(volume.as_str()), encode(copy.as_str()))
        };
        let archive = self.get(&from, &path(&row.volume)).await?;
        let upload = Request::put(path(copy)).body(archive.into_body());
        let upload = upload.map_err(|error| AgentError::unreachable(&to, &error))?;
        self.send(&to, upload, COPY_TIMEOUT).await.map(drop)
    }
}
