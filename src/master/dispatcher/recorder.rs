//! Batches commands of many agents into shared log entries.
//!
//! An entry costs a disk sync on every master. Commands are not delayed to fill a batch: those that arrive while an entry
//! is being written go into the next one.

use std::future::pending;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use platformd_base::store::{ProposeError, StateStore};
use platformd_core::domain::UpdateId;
use platformd_core::state::Command;

/// Limits an entry to about 300 KiB.
const ENTRY_STATUSES_MAX: usize = 2_048;

/// The size of a typical status. That of a custom executor counts as several.
const STATUS_BYTES: usize = 150;

/// Maximum number of concurrent entries. More would only make the entries smaller.
const ENTRIES_IN_FLIGHT_MAX: usize = 2;

/// Maximum number of queued commands. Sessions wait while the queue is full.
const QUEUE_MAX: usize = 4_096;

struct QueuedCommand {
    command: Command,
    term: u64,
    outcome: oneshot::Sender<Outcome>,
}

/// On success, the index of the log entry that contains the command.
pub(super) type Outcome = Result<u64, ProposeError>;

/// The report of an agent that is being recorded, with the status updates to acknowledge afterwards.
pub(super) type InFlight = Option<BoxFuture<'static, (Vec<UpdateId>, Outcome)>>;

pub(super) async fn next_recorded(in_flight: &mut InFlight) -> (Vec<UpdateId>, Outcome) {
    match in_flight {
        Some(proposal) => proposal.await,
        None => pending().await,
    }
}

#[derive(Clone)]
pub(super) struct Recorder {
    queue: mpsc::Sender<QueuedCommand>,
}

/// Writes the commands of a [`Recorder`] to the log.
pub(super) struct RecorderTask {
    queue: mpsc::Receiver<QueuedCommand>,
    /// A command that did not fit into the last batch.
    leftover: Option<QueuedCommand>,
}

pub(super) fn new() -> (Recorder, RecorderTask) {
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);
    (Recorder { queue: sender }, RecorderTask { queue: receiver, leftover: None })
}

impl Recorder {
    /// Returns once the command is committed and applied on this master. Does not report whether `apply` refused it.
    pub(super) async fn record(&self, command: Command, term: u64) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        let shut_down = || ProposeError::OutcomeUnknown("this master is shutting down".into());
        self.queue.send(QueuedCommand { command, term, outcome: sender }).await.map_err(|_| shut_down())?;
        outcome.await.unwrap_or_else(|_| Err(shut_down()))
    }
}

impl RecorderTask {
    pub(super) async fn run(mut self, store: Arc<dyn StateStore>, shutdown: CancellationToken) {
        let mut in_flight: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
                first = self.next(), if in_flight.len() < ENTRIES_IN_FLIGHT_MAX => {
                    let Some(first) = first else { return };
                    let batch = self.batch_with(first);
                    in_flight.push(Box::pin(propose(Arc::clone(&store), batch)));
                }
            }
        }
    }

    async fn next(&mut self) -> Option<QueuedCommand> {
        match self.leftover.take() {
            Some(leftover) => Some(leftover),
            None => self.queue.recv().await,
        }
    }

    /// Adds queued commands of the same term until the batch is full.
    fn batch_with(&mut self, first: QueuedCommand) -> Vec<QueuedCommand> {
        let term = first.term;
        let mut size = status_count(&first.command);
        let mut batch = vec![first];
        while let Ok(next) = self.queue.try_recv() {
            size += status_count(&next.command);
            if next.term != term || size > ENTRY_STATUSES_MAX {
                self.leftover = Some(next);
                break;
            }
            batch.push(next);
        }
        batch
    }
}

fn status_count(command: &Command) -> usize {
    match command {
        Command::RecordStatuses { statuses, .. } => {
            let sent = statuses.iter().filter_map(|(_, status)| status.executor_update.as_ref());
            statuses.len().max(1)
                + sent.map(|sent| sent.status.as_bytes().len() / STATUS_BYTES).sum::<usize>()
        }
        _ => 1,
    }
}

async fn propose(store: Arc<dyn StateStore>, batch: Vec<QueuedCommand>) {
    let term = batch.first().map(|first| first.term);
    let (commands, senders): (Vec<Command>, Vec<oneshot::Sender<Outcome>>) =
        batch.into_iter().map(|queued| (queued.command, queued.outcome)).unzip();
    let result = store.propose(commands, term).await;
    if let Ok(applied) = &result {
        for (_, refusal) in &applied.refusals {
            tracing::debug!(%refusal, "command of an agent was refused");
        }
    }
    let outcome = result.map(|applied| applied.index);
    for sender in senders {
        let _session_may_have_ended = sender.send(outcome.clone());
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use std::time::Duration;

    use tokio::task::JoinSet;
    use tokio::time::timeout;

    use super::*;
    use platformd_base::env::ManualClock;
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_core::domain::{AgentId, PortRanges};

    const DEADLINE: Duration = Duration::from_secs(5);

    fn a_command(agent: usize) -> Command {
        Command::SetHeldPorts { agent: AgentId::new(format!("a{agent}")), ports: PortRanges::default() }
    }

    /// Queues one command per term. Returns the outcomes and the number of log entries.
    async fn record_all(terms: impl Iterator<Item = u64>) -> (Vec<Outcome>, u64) {
        let store = Arc::new(InMemoryStore::new(Arc::new(ManualClock::at(1_000))));
        let (recorder, task) = new();
        let mut requests = JoinSet::new();
        for (at, term) in terms.enumerate() {
            let recorder = recorder.clone();
            requests.spawn(async move { (at, recorder.record(a_command(at), term).await) });
        }
        while recorder.queue.capacity() + requests.len() > QUEUE_MAX {
            tokio::task::yield_now().await;
        }
        let shutdown = CancellationToken::new();
        let running =
            platformd_base::env::spawn(task.run(Arc::clone(&store) as Arc<dyn StateStore>, shutdown.clone()));
        let mut outcomes = timeout(DEADLINE, requests.join_all()).await.unwrap();
        outcomes.sort_by_key(|(at, _)| *at);
        shutdown.cancel();
        running.await.unwrap();
        (outcomes.into_iter().map(|(_, outcome)| outcome).collect(), store.snapshot().index)
    }

    #[tokio::test]
    async fn batches_queued_commands_into_one_entry() {
        let (outcomes, entries) = record_all((0..1_000).map(|_| 1)).await;
        assert!(outcomes.iter().all(|outcome| *outcome == Ok(1)), "{outcomes:?}");
        assert_eq!(entries, 1);
    }

    #[tokio::test]
    async fn limits_batches_by_size_and_term() {
        let (outcomes, entries) = record_all((0..3_000).map(|_| 1)).await;
        assert!(outcomes.iter().all(Result::is_ok));
        assert_eq!(entries, 2);
        let (outcomes, entries) = record_all([1, 2, 1].into_iter()).await;
        assert_eq!(outcomes, [Ok(1), Err(ProposeError::TermEnded), Ok(2)]);
        assert_eq!(entries, 2);
    }
}
