//! Runs the manager while this master leads.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::manager::Manager;
use super::{CallError, FrameworkAgents, FrameworkLimits, Frameworks};
use platformd_base::env::random_u64;
use platformd_base::store::{Leadership, OfferedAgents};
use platformd_core::domain::Timestamp;
use platformd_core::state::Command;

/// How often the agents are checked for silence, of which nothing notifies.
const ELIGIBILITY_INTERVAL: Duration = Duration::from_millis(250);

/// After a proposal that has failed, and after the end of a term.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A leader that has lost contact with its quorum keeps its streams this long, and lets calls wait. Under load that
/// happens for moments, and some clients end at the first call that fails.
const LAPSE_MAX: Duration = Duration::from_secs(5);

/// Longest sleep of the manager.
const IDLE_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Term {
    pub(super) manager: Manager,
    agents: Arc<dyn FrameworkAgents>,
    /// Time counts from here, so that setting the clock ends no lease.
    started: (Timestamp, Instant),
}

impl Term {
    pub(super) fn now(&self) -> Timestamp {
        self.started.0.plus(self.started.1.elapsed())
    }

    /// Passes on what the manager has for agents and for the scheduler of apps.
    pub(super) fn flush(&mut self, offered: &OfferedAgents) {
        for (agent, executor, data) in self.manager.messages.drain(..) {
            self.agents.send_to_executor(&agent, executor, data);
        }
        if !self.manager.holds.is_empty() {
            offered.update(std::mem::take(&mut self.manager.holds));
        }
    }
}

impl Frameworks {
    /// Serves frameworks whenever this master leads, until `shutdown`. The end of a term ends all streams.
    pub async fn run(
        self: Arc<Self>,
        agents: Arc<dyn FrameworkAgents>,
        limits: FrameworkLimits,
        shutdown: CancellationToken,
    ) {
        let mut leadership = self.store.leadership();
        loop {
            let leading = async { leadership.wait_for(|now| now.is_leader).await.ok().map(|now| now.term) };
            let Some(Some(term)) = shutdown.run_until_cancelled(leading).await else { return };
            let now = Timestamp::from_millis(self.clock.now_millis()).max(self.store.snapshot().now);
            // A master may lead twice in one term, and a restored cluster repeats terms.
            let manager = Manager::new(limits, format!("{term}-{:016x}", random_u64()), now);
            self.set_term(Some(Term {
                manager,
                agents: Arc::clone(&agents),
                started: (now, Instant::now()),
            }));
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = end_of_term(self.store.leadership(), term) => {}
                _ = self.record_commands(term) => {}
                _ = self.run_manager(&*agents) => {}
                _ = self.pass_messages(&*agents) => {}
            }
            self.set_term(None);
            let _ = timeout(RETRY_PAUSE, shutdown.cancelled()).await;
        }
    }

    fn set_term(&self, term: Option<Term>) {
        *self.term.lock() = term;
        self.offered.clear();
    }

    async fn run_manager(&self, agents: &dyn FrameworkAgents) -> Result<(), CallError> {
        let mut applied = self.store.applied_index();
        let mut checked_at: Option<Instant> = None;
        loop {
            applied.borrow_and_update();
            let view = self.store.snapshot();
            let is_due = checked_at.is_none_or(|at| at.elapsed() >= ELIGIBILITY_INTERVAL);
            let ineligible = (is_due && self.with_manager(|manager, _| !manager.subscriptions.is_empty())?)
                .then(|| agents.ineligible_agents(&view));
            drop(view);
            checked_at = if ineligible.is_some() { Some(Instant::now()) } else { checked_at };
            let pause = self.with_manager(|manager, now| {
                ineligible.into_iter().for_each(|ineligible| manager.set_ineligible(ineligible));
                let pause_max =
                    if manager.subscriptions.is_empty() { IDLE_MAX } else { ELIGIBILITY_INTERVAL };
                let pause = manager.run(now).map_or(pause_max, |at| at.since(now).min(pause_max));
                manager.runs_at = now.plus(pause);
                pause
            })?;
            if pause.is_zero() {
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                changed = applied.changed() => changed.map_err(|_| CallError::NotLeading)?,
                () = self.has_work.notified() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Every command may be applied twice, so an entry is proposed until it is recorded or the term ends.
    async fn record_commands(&self, term: u64) -> Result<(), CallError> {
        loop {
            let entry = self.with_manager(|manager, _| manager.proposals.take_entry())?;
            if entry.is_empty() {
                self.has_commands.notified().await;
                continue;
            }
            let applied = loop {
                let commands =
                    entry.iter().map(|it| Command::Framework(Box::new(it.command.clone()))).collect();
                match self.store.propose(commands, Some(term)).await {
                    Ok(applied) => break applied,
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            };
            self.with_manager(|manager, now| manager.finish(entry, &applied, now))?;
        }
    }

    async fn pass_messages(&self, agents: &dyn FrameworkAgents) -> Result<(), CallError> {
        loop {
            let messages = agents.executor_messages().await;
            self.with_manager(|manager, now| {
                messages
                    .into_iter()
                    .for_each(|(executor, data)| manager.on_executor_message(&executor, data, now));
            })?;
        }
    }
}

async fn end_of_term(mut leadership: watch::Receiver<Leadership>, term: u64) {
    while leadership.wait_for(|now| !now.is_leader || now.term != term).await.is_ok() {
        let decided = timeout(LAPSE_MAX, leadership.wait_for(|now| now.is_leader || now.term != term));
        if !decided.await.is_ok_and(|now| now.is_ok_and(|now| now.term == term)) {
            return;
        }
    }
}
