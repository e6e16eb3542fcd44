//! One connection of an agent, from its registration to its end.

mod event;
mod messages;

use std::collections::VecDeque;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use self::event::{ClosedBy, SessionEvent, check_sent, event_of, next_change, next_interruption};
use super::admission::{AdmittedSession, admit_session, is_known_to_every_release};
use super::assignments::{
    SentAssignments, UnneededTasks, changed_assignments, changed_assignments_of, split_into_messages,
};
use super::catalog::SentCatalog;
use super::measurements::AgentMeasurements;
use super::pulls_ahead::SentPulls;
use super::recorder::{InFlight, Outcome, Recorder, next_recorded};
use super::reports::PendingReport;
use super::restored::{is_allowed_while_braked, registration_commands};
use super::routes::{PublishedRoutes, SentRoutes};
use super::sessions::{ChangedInstances, SessionEntry};
use super::settings::SentSettings;
use super::volumes::AgentVolumes;
use super::{Dispatcher, Proxies, Pulls, fence};
use platformd_base::store::{Leadership, ProposeError, StateStore, View};
use platformd_base::transport::Connection;
use platformd_core::domain::{AgentId, Incarnation, Level, UpdateId};
use platformd_core::protocol::{Assignment, Fence, FromAgent, FromMaster, Register};
use platformd_core::state::Command;

const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection without messages is closed after this time. Agents send heartbeats every second.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of reports that wait to be recorded. At this limit, the session stops reading from the connection.
const PENDING_MAX: usize = 64;

pub(super) async fn run(dispatcher: &Dispatcher, mut connection: Connection, shutdown: CancellationToken) {
    let Dispatcher { store, sessions, routes, proxies, catalog_changed_at, recorder, .. } = dispatcher;
    let first = timeout(REGISTER_TIMEOUT, connection.receive::<FromAgent>()).await;
    let Ok(Ok(Some(FromAgent::Register(register)))) = first else {
        tracing::debug!("closed connection without registration");
        return;
    };
    match admit_session(dispatcher, &mut connection, &register).await {
        Ok(Some(AdmittedSession { entry, term, level })) => {
            let agent = register.agent.id.clone();
            let generation = entry.generation;
            let mut session = Session {
                agent: agent.clone(),
                incarnation: register.agent.incarnation.clone(),
                store: Arc::clone(store),
                keyring: dispatcher.keyring.clone(),
                master_urls: dispatcher.master_urls.get().cloned(),
                leadership: store.leadership(),
                recorder: recorder.clone(),
                entry,
                sessions: Arc::clone(sessions),
                connection,
                has_unsent: false,
                last_contact: Instant::now(),
                incarnation_checked_at: None,
                term,
                level,
                is_supported: register.agent.is_supported(),
                sent_assignments: SentAssignments::new(),
                sent_pulls: SentPulls::default(),
                sent_settings: SentSettings::default(),
                published_routes: routes.subscribe(),
                sent_routes: None,
                sent_catalog: SentCatalog::new(
                    dispatcher.catalog(),
                    catalog_changed_at.subscribe(),
                    register.has_dns,
                ),
                proxies: Arc::clone(proxies),
                pulls: dispatcher.pulls(),
                measurements: AgentMeasurements::new(dispatcher.measurements()),
                volumes: AgentVolumes::default(),
                pending: VecDeque::new(),
                is_suspended: false,
                unsent_acks: Vec::new(),
                deferred_stops: Vec::new(),
                is_outdated: false,
                is_braked: store.snapshot().is_braked_after_restore(),
            };
            let closed_by_agent = session.run(register, shutdown).await;
            session.pulls.forget(&agent);
            sessions.close(&agent, generation, closed_by_agent);
            tracing::info!(%agent, closed_by_agent, "agent disconnected");
        }
        Ok(None) => {}
        Err(error) => tracing::debug!(agent = %register.agent.id, %error, "registration failed"),
    }
}

struct Session {
    agent: AgentId,
    /// The session ends once another incarnation of the agent is recorded.
    incarnation: Incarnation,
    store: Arc<dyn StateStore>,
    keyring: crate::keyring::Keyring,
    leadership: watch::Receiver<Leadership>,
    recorder: Recorder,
    entry: SessionEntry,
    sessions: Arc<super::Sessions>,
    connection: Connection,
    /// The connection has buffered messages.
    has_unsent: bool,
    last_contact: Instant,
    /// Index of the latest state that was found to contain `incarnation`.
    incarnation_checked_at: Option<u64>,
    term: u64,
    /// The session ends when the level of the cluster rises, so that the agent learns the protocol of that level.
    level: Level,
    /// If not, the agent is only told which tasks to stop.
    is_supported: bool,
    sent_assignments: SentAssignments,
    sent_pulls: SentPulls,
    sent_settings: SentSettings,
    published_routes: watch::Receiver<PublishedRoutes>,
    /// `None` until the agent's proxy has reported.
    sent_routes: Option<SentRoutes>,
    master_urls: Option<Arc<super::MasterUrls>>,
    sent_catalog: SentCatalog,
    proxies: Arc<Proxies>,
    pulls: Arc<Pulls>,
    measurements: AgentMeasurements,
    volumes: AgentVolumes,
    /// Reports of the agent that are not yet recorded.
    pending: VecDeque<PendingReport>,
    /// The leader has lost contact with its quorum, and sends nothing to agents until contact is restored. It keeps
    /// the connection, since thousands of reconnecting agents would slow it down further.
    is_suspended: bool,
    /// Acknowledgements to send after a suspension.
    unsent_acks: Vec<UpdateId>,
    /// Stops of tasks that the [`Handover`](super::handover::Handover) keeps in service.
    deferred_stops: Vec<Assignment>,
    /// See [`UnneededTasks::is_outdated`].
    is_outdated: bool,
    /// The session began while the brake of a restored cluster was on. It ends with the release.
    is_braked: bool,
}

impl Session {
    /// Returns whether the agent's side closed the connection.
    async fn run(&mut self, register: Register, shutdown: CancellationToken) -> bool {
        let closed_by = match self.reconcile(register).await {
            Ok(messages) => self.run_loop(messages, &shutdown).await,
            Err(closed_by) => closed_by,
        };
        let _ = timeout(SEND_TIMEOUT, self.connection.close()).await;
        matches!(closed_by, ClosedBy::Agent)
    }

    /// `messages` were received during the registration.
    async fn run_loop(&mut self, messages: VecDeque<FromAgent>, shutdown: &CancellationToken) -> ClosedBy {
        // These futures are reused until they complete: the loop runs for each heartbeat, ten thousand times a second.
        let (replaced, changes) = (Arc::clone(&self.entry.replaced), Arc::clone(&self.entry.changes));
        let interruption = |leadership| next_interruption(shutdown, &replaced, leadership);
        let mut interrupted = pin!(interruption(self.store.leadership()));
        let mut changed = pin!(changes.wait());
        let mut routes = pin!(next_change(self.published_routes.clone()));
        let mut catalog = pin!(next_change(self.sent_catalog.changes()));
        let mut silence = pin!(sleep_until(self.last_contact + SILENCE_MAX));
        let mut in_flight: InFlight = None;
        for message in messages {
            if let Err(closed_by) = self.on_message(message).await {
                return closed_by;
            }
        }
        loop {
            self.propose_next(&mut in_flight);
            let can_receive = self.pending.len() < PENDING_MAX;
            let event = tokio::select! {
                biased;
                (event, leadership) = &mut interrupted => {
                    interrupted.set(interruption(leadership));
                    event
                }
                (updates, outcome) = next_recorded(&mut in_flight) => SessionEvent::Recorded(updates, outcome),
                message = self.connection.receive::<FromAgent>(), if can_receive => event_of(message),
                () = &mut changed, if !self.is_suspended => {
                    changed.set(changes.wait());
                    SessionEvent::AssignmentsChanged
                }
                changed = &mut routes, if self.sent_routes.is_some() && !self.is_suspended => match changed {
                    Some(changes) => {
                        routes.set(next_change(changes));
                        SessionEvent::RoutesChanged
                    }
                    None => SessionEvent::Shutdown,
                },
                changed = &mut catalog, if self.sent_catalog.is_needed && !self.is_suspended => match changed {
                    Some(changes) => {
                        catalog.set(next_change(changes));
                        SessionEvent::CatalogChanged
                    }
                    None => SessionEvent::Shutdown,
                },
                () = ready(()), if self.has_unsent => SessionEvent::Idle,
                () = &mut silence => {
                    let deadline = self.last_contact + SILENCE_MAX;
                    if can_receive && Instant::now() >= deadline {
                        SessionEvent::ConnectionClosed(ClosedBy::Master)
                    } else {
                        // While this master does not read, the agent does not count as silent.
                        let next = if can_receive { deadline } else { Instant::now() + SILENCE_MAX };
                        silence.as_mut().reset(next);
                        continue;
                    }
                }
            };
            match &event {
                SessionEvent::Recorded(..) => in_flight = None,
                SessionEvent::MessageReceived(_) => self.record_contact(),
                _ => {}
            }
            if let Err(closed_by) = self.on_event(event).await {
                return closed_by;
            }
        }
    }

    fn record_contact(&mut self) {
        self.last_contact = Instant::now();
        self.entry.record_contact();
    }

    /// Records the end of tasks that the agent has lost, then sends all assignments. Returns messages that the agent sent
    /// meanwhile.
    async fn reconcile(&mut self, register: Register) -> Result<VecDeque<FromAgent>, ClosedBy> {
        if self.is_braked && self.sent_catalog.should_request_copy() {
            self.send(&FromMaster::SendCatalog).await?;
            self.flush().await?;
        }
        let commands = registration_commands(&self.agent, &self.store.snapshot(), &register);
        let messages = if commands.is_empty() { VecDeque::new() } else { self.record(commands).await? };
        let _ = self.entry.changes.take(); // All instances are compared below.
        let view = self.store.snapshot();
        let seen = register.seen.as_ref().filter(|seen| seen.epoch == view.epoch);
        self.is_outdated = seen.is_some_and(|seen| seen.index > view.index);
        if self.is_outdated {
            tracing::warn!(
                agent = %self.agent,
                "the cluster was restored from an old backup; tasks that it does not know keep running for now"
            );
        }
        self.deferred_stops = self.unneeded_tasks(&view).stop_reported(&register.tasks);
        let mut assignments = self.take_due_stops(&view);
        assignments.extend(changed_assignments(&self.agent, &view, &mut self.sent_assignments));
        self.assign(&view, assignments, true).await?;
        Ok(messages)
    }

    /// Keeps reading from the connection, since a commit may take a while. Returns the messages received meanwhile.
    async fn record(&mut self, commands: Vec<Command>) -> Result<VecDeque<FromAgent>, ClosedBy> {
        let store = Arc::clone(&self.store);
        let mut recorded = store.propose(commands, Some(self.term));
        let mut messages = VecDeque::new();
        loop {
            let event = tokio::select! {
                biased;
                outcome = &mut recorded => return outcome.map(|_| messages).map_err(|_| ClosedBy::Master),
                message = self.connection.receive::<FromAgent>(), if messages.len() < PENDING_MAX => {
                    event_of(message)
                }
            };
            match event {
                SessionEvent::MessageReceived(message) => messages.push_back(message),
                SessionEvent::ConnectionClosed(closed_by) => return Err(closed_by),
                _ => return Err(ClosedBy::Master),
            }
            self.record_contact();
        }
    }

    fn take_due_stops(&mut self, view: &View) -> Vec<Assignment> {
        let (handover, now) = (self.published_routes.borrow().handover.clone(), Instant::now());
        let is_due = |stop: &mut Assignment| !handover.keeps(stop.task(), view, &self.proxies, now);
        self.deferred_stops.extract_if(.., is_due).collect()
    }

    fn unneeded_tasks<'a>(&'a self, view: &'a View) -> UnneededTasks<'a> {
        UnneededTasks { agent: &self.agent, state: view, is_outdated: self.is_outdated }
    }

    /// Sends assignments that were computed from `view`. `is_complete` means that they include every task of the agent.
    /// A complete list that needs several messages is sent as incremental changes.
    async fn assign(
        &mut self,
        view: &View,
        mut assignments: Vec<Assignment>,
        is_complete: bool,
    ) -> Result<(), ClosedBy> {
        assignments.retain(|it| self.is_supported || matches!(it, Assignment::Stop { .. }));
        super::secrets::add_values(&self.keyring, view, &mut assignments);
        super::task_env::add_cluster_variables(view, self.master_urls.as_deref(), &mut assignments);
        if let Some(settings) = self.sent_settings.next(&self.keyring, view, &assignments) {
            let fence = self.fence(view)?;
            self.send(&FromMaster::Settings { fence, settings }).await?;
        }
        if assignments.is_empty() && !is_complete {
            return Ok(());
        }
        self.entry.record_assignments(view.index);
        let messages = split_into_messages(assignments);
        let full = is_complete && self.is_supported && messages.len() == 1;
        for tasks in messages {
            let fence = self.fence(view)?;
            self.send(&FromMaster::Assign { fence, full, tasks }).await?;
        }
        Ok(())
    }

    /// Fails unless this master still leads and the state still has this incarnation of the agent.
    fn fence(&mut self, view: &View) -> Result<Fence, ClosedBy> {
        let is_leader = {
            let leadership = self.leadership.borrow();
            leadership.is_leader && leadership.term == self.term
        };
        if !is_leader || view.level() > self.level || !self.is_current_incarnation(view) {
            return Err(ClosedBy::Master);
        }
        fence(view, self.term).ok_or(ClosedBy::Master)
    }

    /// Whether the state has this incarnation of the agent. The result is cached until any agent registers.
    fn is_current_incarnation(&mut self, view: &View) -> bool {
        let is_still_valid = |at: u64| at <= view.index && view.agents_unchanged_since(at);
        if !self.incarnation_checked_at.is_some_and(is_still_valid) {
            let row = view.agents.get(&self.agent);
            let is_current = row.is_some_and(|row| row.info.incarnation == self.incarnation);
            self.incarnation_checked_at = is_current.then_some(view.index);
        }
        self.incarnation_checked_at.is_some()
    }

    /// Buffers a message, which is sent by the next [`Session::flush`].
    async fn send(&mut self, message: &FromMaster) -> Result<(), ClosedBy> {
        if (self.is_braked && !is_allowed_while_braked(message))
            || (!self.is_supported && !is_known_to_every_release(message))
        {
            return Ok(());
        }
        self.has_unsent = true;
        check_sent(timeout(SEND_TIMEOUT, self.connection.feed(message)).await)
    }

    async fn flush(&mut self) -> Result<(), ClosedBy> {
        self.has_unsent = false;
        check_sent(timeout(SEND_TIMEOUT, self.connection.flush()).await)
    }

    async fn on_event(&mut self, event: SessionEvent) -> Result<(), ClosedBy> {
        self.is_suspended = {
            let leadership = self.leadership.borrow();
            leadership.term == self.term && !leadership.is_leader
        };
        // Heartbeats repeat this every second.
        if !self.deferred_stops.is_empty() && !self.is_suspended {
            let view = self.store.snapshot();
            let stops = self.take_due_stops(&view);
            self.assign(&view, stops, false).await?;
        }
        match event {
            SessionEvent::Idle => self.flush().await,
            SessionEvent::MessageReceived(message) => self.on_message(message).await,
            SessionEvent::ConnectionClosed(closed_by) => Err(closed_by),
            SessionEvent::AssignmentsChanged => self.send_changes().await,
            SessionEvent::RoutesChanged => self.send_routes().await,
            SessionEvent::CatalogChanged => self.send_catalog().await,
            SessionEvent::Recorded(updates, outcome) => self.on_recorded(updates, outcome).await,
            SessionEvent::LeadershipChanged(leadership) => self.on_leadership_changed(leadership).await,
            SessionEvent::Replaced | SessionEvent::Shutdown => Err(ClosedBy::Master),
        }
    }

    async fn send_changes(&mut self) -> Result<(), ClosedBy> {
        if self.is_suspended {
            return Ok(());
        }
        let changed = self.entry.changes.take();
        let view = self.store.snapshot();
        self.request_pulls(&view, &changed).await?;
        let assignments = match changed {
            ChangedInstances::Some(ids) => {
                changed_assignments_of(&self.agent, &ids, &view, &mut self.sent_assignments)
            }
            ChangedInstances::All => changed_assignments(&self.agent, &view, &mut self.sent_assignments),
        };
        self.assign(&view, assignments, false).await?;
        for (executor, data) in self.entry.for_executors.take() {
            let fence = self.fence(&view)?;
            self.send(&FromMaster::ExecutorMessage { fence, executor, data }).await?;
        }
        self.reconcile_volumes(&view).await
    }

    async fn request_pulls(&mut self, view: &View, changed: &ChangedInstances) -> Result<(), ClosedBy> {
        let next = |row| self.sent_pulls.next(&self.keyring, view, &self.agent, row);
        let pulls: Vec<_> = match changed {
            ChangedInstances::Some(ids) => {
                ids.iter().filter_map(|id| Some(&**view.instances.get(id)?)).filter_map(next).collect()
            }
            ChangedInstances::All => view.live_instances_on(&self.agent).filter_map(next).collect(),
        };
        for pull in pulls {
            // The new image may need the login of another registry.
            let runs: Vec<_> = pull.launches.iter().cloned().map(Box::new).map(Assignment::Run).collect();
            let fence = self.fence(view)?;
            if let Some(settings) = self.sent_settings.next(&self.keyring, view, &runs) {
                self.send(&FromMaster::Settings { fence: fence.clone(), settings }).await?;
            }
            self.send(&FromMaster::PullImages { fence, pull }).await?;
        }
        Ok(())
    }

    /// Queues the latest report of volumes, and sends the actions that follow from what is recorded.
    async fn reconcile_volumes(&mut self, view: &View) -> Result<(), ClosedBy> {
        if let Some(reported) = self.volumes.report() {
            self.pending.retain(|report| !matches!(report, PendingReport::Volumes(_)));
            self.pending.push_back(PendingReport::Volumes(reported.to_vec()));
        }
        let actions =
            if self.is_suspended { Vec::new() } else { self.volumes.next_actions(&self.agent, view) };
        if actions.is_empty() {
            return Ok(());
        }
        let fence = self.fence(view)?;
        self.send(&FromMaster::ChangeVolumes { fence, actions }).await
    }

    /// Sends the agent's proxy what changed in the routing table.
    async fn send_routes(&mut self) -> Result<(), ClosedBy> {
        if self.is_suspended || self.sent_routes.is_none() {
            return Ok(());
        }
        let fence = self.fence(&self.store.snapshot())?;
        for routes in self
            .sent_routes
            .iter_mut()
            .flat_map(|sent| sent.next_messages(&fence, &self.agent))
            .collect::<Vec<_>>()
        {
            self.send(&FromMaster::Routes(routes)).await?;
        }
        Ok(())
    }

    /// Sends the agent what changed in the service catalog.
    async fn send_catalog(&mut self) -> Result<(), ClosedBy> {
        if self.is_suspended || !self.sent_catalog.is_needed {
            return Ok(());
        }
        let view = self.store.snapshot();
        let fence = self.fence(&view)?;
        for changes in self.sent_catalog.next_messages(&view, fence) {
            self.send(&FromMaster::Catalog(changes)).await?;
        }
        Ok(())
    }

    async fn on_leadership_changed(&mut self, leadership: Leadership) -> Result<(), ClosedBy> {
        if leadership.term != self.term {
            let leader = leadership.leader.map(|master| master.cluster);
            self.send(&FromMaster::Redirect { leader }).await?;
            return Err(ClosedBy::Master);
        }
        self.is_suspended = !leadership.is_leader;
        if !self.is_suspended && !self.unsent_acks.is_empty() {
            let fence = self.fence(&self.store.snapshot())?;
            let updates = std::mem::take(&mut self.unsent_acks);
            self.send(&FromMaster::Acknowledge { fence, updates }).await?;
        }
        self.send_routes().await?;
        self.send_catalog().await?;
        self.send_changes().await
    }

    /// Starts to record the next report, unless one is in flight. Reports of an agent are recorded in order.
    fn propose_next(&mut self, in_flight: &mut InFlight) {
        if in_flight.is_some() {
            return;
        }
        let next = loop {
            let Some(next) = self.pending.pop_front() else { return };
            if next.is_needed(&self.agent, &self.store.snapshot()) {
                break next;
            }
        };
        let (command, updates_to_acknowledge) = next.into_command(self.agent.clone());
        let (recorder, term) = (self.recorder.clone(), self.term);
        *in_flight =
            Some(Box::pin(async move { (updates_to_acknowledge, recorder.record(command, term).await) }));
    }

    async fn on_recorded(&mut self, updates: Vec<UpdateId>, outcome: Outcome) -> Result<(), ClosedBy> {
        match outcome {
            Ok(_) if updates.is_empty() => Ok(()),
            Ok(_) if self.is_suspended => {
                self.unsent_acks.extend(updates);
                Ok(())
            }
            Ok(index) => {
                let mut fence = self.fence(&self.store.snapshot())?;
                fence.index = fence.index.max(index);
                self.send(&FromMaster::Acknowledge { fence, updates }).await
            }
            // The agent sends unacknowledged updates again.
            Err(ProposeError::Busy | ProposeError::DiskFull | ProposeError::OutcomeUnknown(_)) => Ok(()),
            Err(ProposeError::NotLeader | ProposeError::TermEnded) => Err(ClosedBy::Master),
        }
    }
}
