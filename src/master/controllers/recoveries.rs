//! Carries out recoveries of volumes. The state has each step and the agent each job, so the next leader goes on with them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::background::BackgroundTasks;
use super::{Controller, ControllerError, LeaderStore};
use crate::agent_client::AgentClient;
use crate::service::ClusterService;
use platformd_core::domain::InstanceId;
use platformd_core::planner::recoveries::{RecoveryStep, ended_losses, next_step};
use platformd_core::protocol::volume_jobs::{VolumeJob, VolumeJobState};
use platformd_core::state::{ClusterState, Command, Recovery, RecoveryChange};

/// Work that ends without a change of the state is started again after this time.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// For how long an agent may be silent about a download.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Download,
    CheckAgent,
    TakeOver,
}

pub(super) struct Recoveries {
    runner: Arc<RecoveryRunner>,
    running: BackgroundTasks<(InstanceId, Work)>,
}

struct RecoveryRunner {
    store: LeaderStore,
    service: Arc<ClusterService>,
    agents: AgentClient,
}

impl Recoveries {
    pub(super) fn new(store: LeaderStore, service: Arc<ClusterService>, agents: AgentClient) -> Self {
        Self { runner: Arc::new(RecoveryRunner { store, service, agents }), running: BackgroundTasks::new() }
    }

    async fn pass(&mut self) -> Result<Option<Instant>, ControllerError> {
        self.running.remove_finished();
        let (state, now) = self.runner.store.snapshot();
        let mut changes = Vec::from_iter(ended_losses(&state));
        for row in state.recoveries.running.values() {
            let (runner, row, volume) = (Arc::clone(&self.runner), Arc::clone(row), row.volume.clone());
            match next_step(&state, &row, now) {
                RecoveryStep::Wait => {}
                RecoveryStep::Record(change) => changes.push(change),
                RecoveryStep::Download => self.running.start((volume, Work::Download), runner.download(row)),
                RecoveryStep::CheckAgent => {
                    self.running.start((volume, Work::CheckAgent), runner.check_agent(row));
                }
                RecoveryStep::TakeOver(from) => {
                    self.running.start((volume, Work::TakeOver), runner.take_over(row, from));
                }
            }
        }
        self.runner.record(changes).await?;
        Ok((!state.recoveries.running.is_empty()).then(|| Instant::now() + RETRY_DELAY))
    }
}

impl RecoveryRunner {
    async fn record(&self, changes: Vec<RecoveryChange>) -> Result<(), ControllerError> {
        for change in &changes {
            if let RecoveryChange::Fail { volume, reason, .. } = change {
                tracing::warn!(%volume, reason, "recovery of volume failed");
            }
        }
        self.store.propose_without_events(changes.into_iter().map(Command::from).collect()).await.map(drop)
    }

    /// If the change is lost, a later pass finds the same step.
    async fn finish(&self, change: Option<RecoveryChange>) {
        let _ = self.record(Vec::from_iter(change)).await;
        sleep(RETRY_DELAY).await;
    }

    async fn download(self: Arc<Self>, row: Arc<Recovery>) {
        let failure = self.run_download(&row).await.err();
        self.finish(failure.map(|reason| row.fail(reason))).await;
    }

    async fn run_download(&self, row: &Recovery) -> Result<(), String> {
        let backup = row.backup.as_ref().ok_or("the agent has not measured the volume")?;
        let job = VolumeJob::Restore {
            store: self.service.backup_store(&self.store.snapshot().0).map_err(|error| error.to_string())?,
            app: backup.volume.parse_app().ok_or("the backup is not one of a volume")?,
            backup: backup.id.clone(),
            volume: row.volume.clone(),
            only: row.only.clone(),
        };
        let result = self.agents.run_job(&row.agent, row.volume.as_str(), job, SILENCE_MAX).await;
        result.map(drop).map_err(|failure| failure.message)
    }

    async fn check_agent(self: Arc<Self>, row: Arc<Recovery>) {
        let probe = VolumeJob::Probe { directory: None, new_marker: None };
        let change = match self.agents.run_briefly(&row.agent, probe, CHECK_TIMEOUT).await {
            Ok(_) => RecoveryChange::TakeOver(row.volume.clone()),
            Err(reason) => row.fail(format!("cannot keep the other directories {reason}")),
        };
        self.finish(Some(change)).await;
    }

    async fn take_over(self: Arc<Self>, row: Arc<Recovery>, from: InstanceId) {
        let (id, job) = (
            format!("{}-take-over", row.volume),
            VolumeJob::TakeOver { from: from.clone(), to: row.volume.clone() },
        );
        let mut result = self.agents.start_job(&row.agent, &id, &job).await;
        if result == Ok(VolumeJobState::Running) {
            result = self.agents.job_state(&row.agent, &id).await;
        }
        // Only the agent knows where the directories are, so its silence is no failure.
        let change = match result {
            Ok(VolumeJobState::Done(_)) => {
                // A deployment may follow an import at once, and must see all directories. No app waits meanwhile.
                if row.backup.is_none() {
                    self.service
                        .wait_for(REPORT_TIMEOUT, |state| {
                            is_take_over_reported(state, &row, &from).then_some(())
                        })
                        .await;
                }
                Some(RecoveryChange::Switch(row.volume.clone()))
            }
            Ok(VolumeJobState::Failed(failure)) => Some(row.fail(failure.message)),
            Ok(VolumeJobState::Running) | Err(_) => None,
        };
        self.finish(change).await;
    }
}

fn is_take_over_reported(state: &ClusterState, row: &Recovery, from: &InstanceId) -> bool {
    let Some(replaced) = state.volume_row(&row.agent, from) else { return true };
    replaced.content.as_ref().is_some_and(|it| it.paths.iter().all(|name| row.directories.contains(name)))
}

impl Controller for Recoveries {
    fn name(&self) -> &'static str {
        "recoveries"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.pass())
    }
}
