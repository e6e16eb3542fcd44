//! Access to the state for controllers. Proposals fail once the leader's term has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

use platformd_base::env::Clock;
use platformd_base::store::{ProposeError, StateStore, View};
use platformd_core::domain::Timestamp;
use platformd_core::state::{Applied, Command};

/// Maximum number of ids in one log entry, which keeps it below about 300 KiB.
const ENTRY_IDS_MAX: usize = 2_048;

/// Maximum duration of a timer for a wall-clock time, because the wall clock can be adjusted during the wait.
const TIMER_MAX: Duration = Duration::from_secs(60);

const EMPTY_ENTRY_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControllerError {
    #[error("this master is no longer the leader")]
    TermEnded,
    /// The proposal may or may not have been recorded. The next snapshot shows which.
    #[error("proposal failed: {0}")]
    ProposalFailed(ProposeError),
}

impl From<ProposeError> for ControllerError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader | ProposeError::TermEnded => Self::TermEnded,
            ProposeError::Busy | ProposeError::DiskFull | ProposeError::OutcomeUnknown(_) => {
                Self::ProposalFailed(error)
            }
        }
    }
}

pub struct LeaderStore {
    store: Arc<dyn StateStore>,
    clock: Arc<dyn Clock>,
    term: u64,
    /// Consecutive proposals without effect.
    consecutive_noops: Arc<AtomicU32>,
    /// Total time that proposals took, in microseconds.
    proposing: Arc<AtomicU64>,
    proposed_entries: Arc<AtomicU64>,
}

impl LeaderStore {
    pub(super) fn new(store: Arc<dyn StateStore>, clock: Arc<dyn Clock>, term: u64) -> Self {
        let (consecutive_noops, proposing, proposed_entries) = Default::default();
        Self { store, clock, term, consecutive_noops, proposing, proposed_entries }
    }

    /// Returns a handle that shares its counters with this one.
    pub(super) fn clone_for_controller(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            clock: Arc::clone(&self.clock),
            term: self.term,
            consecutive_noops: Arc::clone(&self.consecutive_noops),
            proposing: Arc::clone(&self.proposing),
            proposed_entries: Arc::clone(&self.proposed_entries),
        }
    }

    /// The latest state and the current time, which is never before the state's time.
    pub fn snapshot(&self) -> (View, Timestamp) {
        let view = self.store.snapshot();
        let now = self.clock().max(view.now);
        (view, now)
    }

    /// Waits for the proposals of the controller that holds `pass`. That is no work, so it causes no throttling.
    pub(super) async fn snapshot_between_passes(&self, pass: &Mutex<()>) -> (View, Timestamp) {
        let began = Instant::now();
        let _between_passes = pass.lock().await;
        self.record_time_proposing(began);
        self.snapshot()
    }

    /// The time of this master's clock, even if the state's time is later.
    pub(super) fn clock(&self) -> Timestamp {
        Timestamp::from_millis(self.clock.now_millis())
    }

    /// Changes with every applied log entry.
    pub(super) fn applied_index(&self) -> watch::Receiver<u64> {
        self.store.applied_index()
    }

    /// Proposes commands in order, in one or more log entries.
    ///
    /// # Errors
    /// If an entry fails. Earlier entries may have been recorded.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ControllerError> {
        let mut results = Vec::new();
        for entry in entries(commands) {
            let names: Vec<&'static str> = entry.iter().map(Command::name).collect();
            self.proposed_entries.fetch_add(1, Ordering::Relaxed);
            let began = Instant::now();
            let proposed = self.store.propose(entry, Some(self.term)).await;
            if let Err(error @ ProposeError::OutcomeUnknown(_)) = &proposed {
                tracing::warn!(%error, "waiting for the outcome of a proposal");
                self.wait_for_earlier_entries().await?;
            }
            self.record_time_proposing(began);
            let applied = proposed?;
            for (at, refusal) in &applied.refusals {
                // The state changed during the pass. The next pass uses the new state.
                tracing::debug!(command = names.get(*at), %refusal, "command refused");
            }
            results.push(applied);
        }
        if results.iter().any(|applied| !applied.events.is_empty()) {
            self.consecutive_noops.store(0, Ordering::Relaxed);
        } else if !results.is_empty() {
            self.consecutive_noops.fetch_add(1, Ordering::Relaxed);
        }
        Ok(results)
    }

    /// Waits at most until the term ends. A controller that planned sooner would repeat an entry that is still in the log,
    /// and so run a migration twice, or two copies of a database.
    async fn wait_for_earlier_entries(&self) -> Result<(), ControllerError> {
        loop {
            match self.store.propose(Vec::new(), Some(self.term)).await.map_err(ControllerError::from) {
                Err(ControllerError::ProposalFailed(_)) => sleep(EMPTY_ENTRY_RETRY_DELAY).await,
                result => return result.map(drop),
            }
        }
    }

    /// For commands that change the state without an event, and whose caller limits their rate. Returns whether all were
    /// accepted.
    pub(super) async fn propose_without_events(
        &self,
        commands: Vec<Command>,
    ) -> Result<bool, ControllerError> {
        let applied = self.propose(commands).await?;
        self.record_effect();
        Ok(applied.iter().all(|entry| entry.refusal().is_none()))
    }

    /// Prevents the backoff after a proposal that has changed the state without an event.
    pub(super) fn record_effect(&self) {
        self.consecutive_noops.store(0, Ordering::Relaxed);
    }

    fn record_time_proposing(&self, began: Instant) {
        let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.proposing.fetch_add(took, Ordering::Relaxed);
    }

    pub(super) fn time_proposing(&self) -> Duration {
        Duration::from_micros(self.proposing.load(Ordering::Relaxed))
    }

    pub(super) fn proposed_entries(&self) -> u64 {
        self.proposed_entries.load(Ordering::Relaxed)
    }

    pub(super) fn consecutive_noops(&self) -> u32 {
        self.consecutive_noops.load(Ordering::Relaxed)
    }
}

/// Converts a time to an [`Instant`], at most [`TIMER_MAX`] from now.
pub(super) fn instant_of(moment: Timestamp, now: Timestamp) -> Instant {
    Instant::now() + moment.since(now).min(TIMER_MAX)
}

/// Splits commands into log entries of at most [`ENTRY_IDS_MAX`] ids, with at least one command each.
fn entries(commands: Vec<Command>) -> Vec<Vec<Command>> {
    let mut entries: Vec<Vec<Command>> = Vec::new();
    let mut capacity = 0;
    for command in commands {
        let weight = weight(&command);
        match entries.last_mut().filter(|_| weight <= capacity) {
            Some(entry) => entry.push(command),
            None => {
                capacity = ENTRY_IDS_MAX;
                entries.push(vec![command]);
            }
        }
        capacity = capacity.saturating_sub(weight);
    }
    entries
}

fn weight(command: &Command) -> usize {
    match command {
        Command::CreateInstances { ids, .. } => ids.len(),
        Command::StartRun(start) | Command::StartScheduledRun { start, .. } => start.pinned.len().max(1),
        Command::SetGoal { instances, .. }
        | Command::Decommission { instances, .. }
        | Command::ReturnToService { instances }
        | Command::MarkInactive { instances }
        | Command::Expunge { instances }
        | Command::RestoreInstances { instances } => instances.len(),
        Command::ReplaceLost { instances } => instances.len(),
        Command::StopTasks { tasks, .. } => tasks.len(),
        Command::StopDrained { tasks } => tasks.len(),
        Command::LaunchTasks { placements, .. } => placements.len(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::InstanceId;

    #[test]
    fn splits_commands_into_bounded_ordered_entries() {
        let command = |count: usize| Command::Expunge { instances: vec![InstanceId::new("x"); count] };
        let parts = entries([1, 2_047, 1, 9_000, 1, 1].map(command).to_vec());
        let sizes: Vec<Vec<usize>> = parts.iter().map(|part| part.iter().map(weight).collect()).collect();
        assert_eq!(sizes, [vec![1, 2_047], vec![1], vec![9_000], vec![1, 1]]);
    }
}
