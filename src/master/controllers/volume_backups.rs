//! Starts the backups of volumes that are due, and records their results.
//!
//! An agent runs each backup as a job that outlives the leader, so the next leader finds its result.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::background::BackgroundTasks;
use super::interval::Interval;
use super::{Controller, ControllerError, LeaderStore};
use crate::agent_client::{AgentClient, unexpected_output};
use crate::service::ClusterService;
use platformd_base::env::{self, random_uuid};
use platformd_base::store::View;
use platformd_core::domain::{AgentId, CompletedBackup, FileContent, InstanceId, VolumeFailure};
use platformd_core::planner::volume_backups::{backup_context, is_maintenance_due, plan_backups};
use platformd_core::protocol::volume_jobs::{BackupJob, BackupSource, VolumeJob, VolumeJobOutput};
use platformd_core::state::{BackupChange, BackupSubject, ClusterState, Command};

/// Least time between two passes, each of which visits all instances.
const PASS_INTERVAL: Duration = Duration::from_millis(500);

/// How often the clock is compared with the schedule while the state does not change.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);

/// For how long an agent may be silent about a backup.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub trait StateEncoder: Send + Sync {
    /// The content of a backup file.
    fn encode_state(&self, state: View) -> BoxFuture<'_, io::Result<Vec<u8>>>;
}

pub(super) struct VolumeBackups {
    runner: Arc<BackupRunner>,
    passes: Interval,
    /// By the id of the job.
    running: BackgroundTasks<String>,
}

struct BackupRunner {
    store: LeaderStore,
    service: Arc<ClusterService>,
    agents: AgentClient,
    encoder: Arc<dyn StateEncoder>,
}

impl VolumeBackups {
    pub(super) fn new(
        store: LeaderStore,
        service: Arc<ClusterService>,
        agents: AgentClient,
        encoder: Arc<dyn StateEncoder>,
    ) -> Self {
        Self {
            runner: Arc::new(BackupRunner { store, service, agents, encoder }),
            passes: Interval::due_now(PASS_INTERVAL),
            running: BackgroundTasks::new(),
        }
    }

    async fn pass(&mut self) -> Result<Option<Instant>, ControllerError> {
        self.running.remove_finished();
        let (state, now) = self.runner.store.snapshot();
        if state.volume_backups.is_off() {
            return Ok(None);
        }
        if !self.passes.is_due() {
            return Ok(Some(self.passes.due_at()));
        }
        for (subject, record) in state.volume_backups.records.iter() {
            if let Some((agent, job)) = record.running.clone() {
                self.running.start(job.clone(), Arc::clone(&self.runner).follow(subject.clone(), agent, job));
            }
        }
        let plan = move || plan_backups(&state, now, &mut || random_uuid().simple().to_string());
        let changes = env::blocking(plan).await;
        self.passes.restart();
        let commands = changes.into_iter().map(|change| Command::ChangeBackups(Box::new(change)));
        self.runner.store.propose_without_events(commands.collect()).await?;
        Ok(Some(Instant::now() + CLOCK_INTERVAL))
    }
}

impl BackupRunner {
    async fn follow(self: Arc<Self>, subject: BackupSubject, agent: AgentId, job: String) {
        let result = self.back_up(&subject, &agent, &job).await;
        match &result {
            Ok(CompletedBackup { backup, pause, .. }) => {
                tracing::info!(volume = %backup.volume, id = backup.short_id(), ?pause, "backup completed");
            }
            Err(failure) => tracing::warn!(?subject, reason = failure.message, "backup failed"),
        }
        let end = Command::ChangeBackups(Box::new(BackupChange::End { subject, job, result }));
        // After a failure the state still has the job, so a later pass asks the agent again.
        let _ = self.store.propose_without_events(vec![end]).await;
    }

    async fn back_up(
        &self,
        subject: &BackupSubject,
        agent: &AgentId,
        id: &str,
    ) -> Result<CompletedBackup, VolumeFailure> {
        let job = VolumeJob::BackUp(Box::new(self.backup_job(subject, agent).await?));
        match self.agents.run_job(agent, id, job, SILENCE_MAX).await? {
            VolumeJobOutput::BackedUp(completed) => Ok(completed),
            _ => Err(unexpected_output()),
        }
    }

    async fn backup_job(&self, subject: &BackupSubject, agent: &AgentId) -> Result<BackupJob, String> {
        let (state, now) = (self.store.snapshot().0, self.store.clock());
        let store = self.service.backup_store(&state).map_err(|error| error.to_string())?;
        let keep =
            state.volume_backups.writing_policy().map(|policy| policy.keep).ok_or("backups are off")?;
        let maintain =
            state.volume_backups.records.get(subject).is_some_and(|record| is_maintenance_due(record, now));
        let (volume, source, existing) = match subject {
            BackupSubject::Volume(id) => {
                let volume = state.persistent_volume(agent, id).ok_or("the volume does not exist")?;
                let plan = state.backup_plan(&volume).ok_or("no app has the volume")?;
                let existing = state.protected_series(&volume.app);
                (id.clone(), BackupSource::Volume { app: volume.app, plan }, existing)
            }
            BackupSubject::Cluster => {
                let series = InstanceId::new(state.backup_identity().ok_or("the cluster has no state yet")?);
                // Otherwise each restored cluster would report this backup as interrupted.
                let mut saved = ClusterState::clone(&state);
                if let Some(record) = saved.volume_backups.records.get_mut(subject) {
                    record.running = None;
                }
                let bytes = self.encoder.encode_state(Arc::new(saved)).await;
                let bytes = bytes.map_err(|error| error.to_string())?;
                (series, BackupSource::Cluster(FileContent::new(&bytes)), Vec::new())
            }
        };
        let context = backup_context(&state, subject, now);
        Ok(BackupJob { store, volume, source, keep, existing, now, maintain, context })
    }
}

impl Controller for VolumeBackups {
    fn name(&self) -> &'static str {
        "volume_backups"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.pass())
    }
}
