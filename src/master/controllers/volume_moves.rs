//! Carries out the moves of volumes: waits for the tasks to stop, streams the volume from agent to agent, and switches.
//!
//! The state records each step. The next leader starts an interrupted copy again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::background::BackgroundTasks;
use super::interval::Interval;
use super::{Controller, ControllerError, LeaderStore};
use crate::agent_client::{AgentClient, unexpected_output};
use platformd_base::env::{self, injected_bugs, random_uuid};
use platformd_core::domain::{AgentId, InstanceId, VolumeFailure};
use platformd_core::planner::volume_moves::next_drain_move;
use platformd_core::protocol::volume_jobs::{VolumeJobOutput, VolumeJobState};
use platformd_core::state::{ClusterState, Command, MoveChange, VolumeMove};

/// Least time between two passes. During a drain, each tries all agents as targets.
const PASS_INTERVAL: Duration = Duration::from_millis(500);

/// Work that ends without a change of the state is started again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Longest wait for the tasks to end, and for the target to report the copy.
const STEP_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Each change of the leader starts the copy again.
const ATTEMPTS_MAX: u32 = 3;

/// An agent gives up the import of an earlier leader after a minute of silence.
const BUSY_TIMEOUT: Duration = Duration::from_secs(90);
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    /// With the log index of its start.
    Move(InstanceId, u64),
    DrainCheck,
}

pub(super) struct VolumeMoves {
    runner: Arc<MoveRunner>,
    passes: Interval,
    running: BackgroundTasks<Work>,
}

struct MoveRunner {
    store: LeaderStore,
    agents: AgentClient,
}

impl VolumeMoves {
    pub(super) fn new(store: LeaderStore, agents: AgentClient) -> Self {
        Self {
            runner: Arc::new(MoveRunner { store, agents }),
            passes: Interval::due_now(PASS_INTERVAL),
            running: BackgroundTasks::new(),
        }
    }

    async fn pass(&mut self) -> Result<Option<Instant>, ControllerError> {
        self.running.remove_finished();
        let (state, _) = self.runner.store.snapshot();
        if state.volume_moves.is_empty() {
            return Ok(None);
        }
        if !self.passes.is_due() {
            return Ok(Some(self.passes.due_at()));
        }
        for row in state.volume_moves.running() {
            let work = Work::Move(row.volume.clone(), row.index);
            self.running.start(work, Arc::clone(&self.runner).carry_out(row.clone()));
        }
        let (purges, drain_move) =
            env::blocking(move || (plan_purges(&state), next_drain_move(&state))).await;
        self.passes.restart();
        if let Some(row) = drain_move {
            self.running.start(Work::DrainCheck, Arc::clone(&self.runner).start_drain_move(row));
        }
        self.runner.store.propose_without_events(purges).await?;
        Ok(Some(Instant::now() + RECHECK_INTERVAL))
    }
}

fn plan_purges(state: &ClusterState) -> Vec<Command> {
    let copies = state.volume_moves.abandoned.iter().map(|(key, _)| key.clone());
    let copies = copies.filter(|(agent, copy)| state.can_purge_copy(agent, copy));
    copies.map(|(agent, copy)| Command::MoveVolume(Box::new(MoveChange::PurgeCopy { agent, copy }))).collect()
}

impl MoveRunner {
    /// Returns whether the change is known to be accepted. Otherwise a later pass sees what the state has.
    async fn record(&self, change: MoveChange) -> bool {
        let commands = vec![Command::MoveVolume(Box::new(change))];
        self.store.propose_without_events(commands).await == Ok(true)
    }

    async fn start_drain_move(self: Arc<Self>, row: VolumeMove) {
        let checked = self.agents.check_space(&row).await;
        // The drain may have ended meanwhile.
        if next_drain_move(&self.store.snapshot().0).is_some_and(|next| next.volume == row.volume) {
            let row = match checked {
                Ok(bytes) => VolumeMove { bytes, ..row },
                Err(reason) => VolumeMove { result: Some(Err(reason)), ..row },
            };
            self.record(MoveChange::Start(row)).await;
        }
    }

    async fn carry_out(self: Arc<Self>, row: VolumeMove) {
        let ended = self.wait_for(|state| match state.volume_moves.running_move(&row.volume) {
            Some(current) if current.index == row.index => state.move_obstacle(current).map(Err),
            _ => Some(Ok(())),
        });
        let result = tokio::select! {
            biased;
            result = ended => result,
            result = self.copy_and_switch(&row) => result,
        };
        if let Err(reason) = result {
            tracing::warn!(volume = %row.volume, reason, "move of volume failed");
            // If the outcome of the switch was unknown and it has happened, this has no effect.
            let reason = VolumeFailure::from(reason).message;
            self.record(MoveChange::Fail { volume: row.volume, index: row.index, reason }).await;
        }
    }

    async fn wait_for<T>(&self, find: impl Fn(&ClusterState) -> Option<T>) -> T {
        loop {
            if let Some(found) = find(&self.store.snapshot().0) {
                return found;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn copy_and_switch(&self, row: &VolumeMove) -> Result<(), String> {
        if row.attempts >= ATTEMPTS_MAX {
            return Err(format!("the copy was interrupted {ATTEMPTS_MAX} times"));
        }
        let volume = &row.volume;
        let copy = InstanceId::new_id(&volume.parse_app().ok_or("invalid volume")?, random_uuid());
        if injected_bugs::switches_early() {
            self.copy(row, &copy).await?;
        }
        let begun = timeout(STEP_TIMEOUT, self.begin_attempt(row, &copy));
        begun.await.map_err(|_| "the tasks of the volume have not stopped")?;
        if !injected_bugs::switches_early() {
            self.copy(row, &copy).await?;
        }
        let sent = self.digest(&row.from, &copy).await?;
        if sent != self.digest(&row.to, &copy).await? {
            return Err("the target has received other data than the source has sent".to_owned());
        }

        let reported = self.wait_for(|state| state.persistent_volume(&row.to, &copy));
        timeout(STEP_TIMEOUT, reported).await.map_err(|_| "the target has not reported the copy")?;
        if !self.record(MoveChange::Switch { volume: volume.clone(), copy: copy.clone() }).await {
            return Err("the volume or its copy has changed before the switch".to_owned());
        }
        tracing::info!(%volume, %copy, sha256 = sent, "moved volume");
        Ok(())
    }

    /// Returns once no task uses the volume, and the state has the id of the copy.
    async fn begin_attempt(&self, row: &VolumeMove, copy: &InstanceId) {
        // A late report of the agent may show a task once more.
        loop {
            self.wait_for(|state| state.is_source_unused(row).then_some(())).await;
            let begin = MoveChange::Copy { volume: row.volume.clone(), index: row.index, copy: copy.clone() };
            self.record(begin).await;
            // A proposal that timed out may have been applied. Repeating it would abandon this copy.
            let (state, _) = self.store.snapshot();
            if state.volume_moves.running_move(&row.volume).is_some_and(|it| it.copy.as_ref() == Some(copy)) {
                return;
            }
            sleep(BUSY_RETRY_DELAY).await;
        }
    }

    async fn copy(&self, row: &VolumeMove, copy: &InstanceId) -> Result<(), String> {
        let busy_until = Instant::now() + BUSY_TIMEOUT;
        while let Err(error) = self.agents.copy_volume(row, copy).await {
            if !error.is_busy() || Instant::now() >= busy_until {
                return Err(format!("the copy has failed: {error}"));
            }
            sleep(BUSY_RETRY_DELAY).await;
        }
        Ok(())
    }

    async fn digest(&self, agent: &AgentId, copy: &InstanceId) -> Result<String, String> {
        match self.agents.job_state(agent, copy.as_str()).await {
            Ok(VolumeJobState::Done(VolumeJobOutput::Copied(digest))) => Ok(digest),
            Ok(_) => Err(unexpected_output().message),
            Err(error) => Err(format!("cannot verify the copy: {error}")),
        }
    }
}

impl Controller for VolumeMoves {
    fn name(&self) -> &'static str {
        "volume_moves"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.pass())
    }
}

#[cfg(test)]
mod tests;
