//! Marks agents unreachable that are silent or disconnected for too long, and reachable when they return.
//!
//! A closed connection usually means that the agent restarts, so it has a longer timeout than a silent agent.
//! After a leader change or a stall of the leader's process, all timeouts restart, and no agent is marked
//! unreachable until most have reconnected or [`SETTLE_MAX`] has passed. If only one agent is missing, this
//! wait ends after [`RECONNECT_MAX`].
//!
//! Also turns the brake for lost agents on and off.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStats, LeaderStore};
use crate::dispatcher::{ConnectionStatus, Sessions};
use platformd_core::domain::{AgentId, AgentInfo, Timestamp};
use platformd_core::planner::{MissingAgents, plan_brake};
use platformd_core::state::{AgentAvailability, AgentRow, BrakeCause, ClusterState, Command, ReleaseReason};

/// Time between two checks. If a check is much later, this process stalled.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum time between checks, unless a connection opens or closes. Each check visits every agent, and the
/// state may change hundreds of times per second.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// In large clusters, that minimum is this long for each agent, up to [`CHECK_INTERVAL`].
const INTERVAL_PER_AGENT: Duration = Duration::from_micros(50);

/// A check that runs this much later than planned counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// Percentage of registered agents that must reconnect to a new leader before others can be marked
/// unreachable.
const RECONNECTED_PERCENT: usize = 95;

/// Time after which agents can be marked unreachable even if few have reconnected.
const SETTLE_MAX: Duration = Duration::from_secs(30);

/// How long to wait for a single missing agent.
const RECONNECT_MAX: Duration = Duration::from_secs(10);

/// Connections of agents to this master.
pub trait AgentConnections: Send + Sync + 'static {
    /// Visits every agent that ever connected to this master, in id order.
    fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus));

    /// Counts connections that opened or closed.
    fn changes(&self) -> watch::Receiver<u64>;

    /// The latest log index whose tasks this master may have sent to a disconnected agent. `None` if that is unknown, or the
    /// agent may still get tasks.
    fn assigned_until(&self, _agent: &AgentId) -> Option<u64> {
        None
    }
}

impl AgentConnections for Sessions {
    fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
        Self::visit(self, visit);
    }

    fn changes(&self) -> watch::Receiver<u64> {
        Self::changes(self)
    }

    fn assigned_until(&self, agent: &AgentId) -> Option<u64> {
        Self::assigned_until(self, agent)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessLimits {
    /// A silent agent gets no new tasks after this time.
    pub ineligible_after: Duration,
    /// A silent agent is unreachable after this time.
    pub agent_timeout: Duration,
    /// An agent whose connection was closed is unreachable after this time.
    pub restart_grace: Duration,
    /// Longest time for which the instances of many lost agents are not replaced. Zero turns the brake off.
    pub brake_time: Duration,
}

impl Default for LivenessLimits {
    fn default() -> Self {
        Self {
            ineligible_after: Duration::from_secs(3),
            agent_timeout: Duration::from_secs(10),
            restart_grace: Duration::from_secs(60),
            brake_time: Duration::from_secs(120),
        }
    }
}

struct CheckState {
    /// Timeouts start at this time or later.
    timeouts_start: Instant,
    /// Whether most agents have reconnected since `timeouts_start`, or [`SETTLE_MAX`] has passed.
    has_settled: bool,
    /// When the next check is due.
    next_check: Option<Instant>,
}

impl CheckState {
    fn starting(now: Instant) -> Self {
        Self { timeouts_start: now, has_settled: false, next_check: None }
    }

    fn has_stalled(&self, now: Instant) -> bool {
        self.next_check.is_some_and(|planned| now.duration_since(planned) > STALL_THRESHOLD)
    }
}

struct LivenessChanges {
    commands: Vec<Command>,
    lost: usize,
    has_agents: bool,
}

pub(super) struct AgentLiveness {
    store: LeaderStore,
    connections: Arc<dyn AgentConnections>,
    limits: LivenessLimits,
    stats: Arc<LeaderStats>,
    check_state: CheckState,
    /// Time of the last check, and the number of connection changes at that time.
    last_check: Option<(Instant, u64)>,
    /// Start of the brake for lost agents, and when this leader first saw it.
    brake_seen: Option<(Timestamp, Instant)>,
}

impl AgentLiveness {
    pub(super) fn new(
        store: LeaderStore,
        connections: Arc<dyn AgentConnections>,
        limits: LivenessLimits,
        stats: Arc<LeaderStats>,
    ) -> Self {
        Self {
            store,
            connections,
            limits,
            stats,
            check_state: CheckState::starting(Instant::now()),
            last_check: None,
            brake_seen: None,
        }
    }

    async fn check(&mut self) -> Result<Option<Instant>, ControllerError> {
        let now = Instant::now();
        if self.check_state.has_stalled(now) {
            tracing::warn!("agent timeouts restarted after a stall of this process");
            LeaderStats::add(&self.stats.stalls, 1);
            self.check_state = CheckState::starting(now);
        }
        let connection_changes = *self.connections.changes().borrow();
        let (view, timestamp) = self.store.snapshot();
        let agents = u32::try_from(view.agents.len()).unwrap_or(u32::MAX);
        let interval = INTERVAL_PER_AGENT.saturating_mul(agents).clamp(MIN_CHECK_INTERVAL, CHECK_INTERVAL);
        let is_recent = |(at, last_changes): (Instant, u64)| {
            last_changes == connection_changes && now.duration_since(at) < interval
        };
        if self.last_check.is_some_and(is_recent) && self.check_state.next_check.is_some() {
            return Ok(self.check_state.next_check);
        }
        let checked = self.check_agents(&view, now, timestamp);
        if !checked.commands.is_empty() {
            LeaderStats::add(&self.stats.agents_lost, checked.lost);
            self.store.propose(checked.commands).await?;
        }
        self.check_state.next_check = checked.has_agents.then(|| Instant::now() + CHECK_INTERVAL);
        self.last_check = Some((now, connection_changes));
        Ok(self.check_state.next_check)
    }

    fn check_agents(&mut self, state: &ClusterState, now: Instant, timestamp: Timestamp) -> LivenessChanges {
        self.settle(state, now);
        let mut checked =
            LivenessChanges { commands: Vec::new(), lost: 0, has_agents: !state.agents.is_empty() };
        let CheckState { timeouts_start, has_settled, .. } = self.check_state;
        let mut missing = MissingAgents::default();
        // With a short timeout, the first of several lost agents times out before the others are ineligible.
        let ineligible_after = self.limits.ineligible_after.min(self.limits.agent_timeout / 2);
        let contact_limits = LivenessLimits { ineligible_after, ..self.limits };
        let mut check = |row: &AgentRow, status: ConnectionStatus| match row.availability {
            AgentAvailability::Registered
                if has_settled && self.limits.is_unreachable(status, now, timeouts_start) =>
            {
                let id = &row.info.id;
                tracing::warn!(agent = %id, reason = absence(status, now, timeouts_start), "agent became unreachable");
                checked.lost += 1;
                missing.without_contact.insert(id.clone());
                missing.timed_out.push(id.clone());
                let run = row.info.incarnation.run;
                checked.commands.push(Command::MarkAgentUnreachable {
                    agent: id.clone(),
                    run,
                    since: timestamp,
                });
            }
            AgentAvailability::Registered if contact_limits.is_ineligible(status, now) => {
                missing.without_contact.insert(row.info.id.clone());
            }
            // The agent has resumed sending on its old connection. An agent that reconnects registers itself.
            AgentAvailability::Unreachable { .. } if !self.limits.is_ineligible(status, now) => {
                checked.commands.push(reregister(row));
            }
            AgentAvailability::Registered | AgentAvailability::Unreachable { .. } => {}
        };
        visit_agents(&*self.connections, state, &mut check);
        let brake = self.overdue_brake(state, now);
        if let Some(command) =
            brake.or_else(|| plan_brake(state, &missing, self.limits.brake_time, timestamp))
        {
            match &command {
                Command::ReleaseBrake { reason, .. } => tracing::info!(?reason, "brake released"),
                _ if state.brake().is_none() => {
                    tracing::warn!(without_contact = missing.without_contact.len(), "brake engaged");
                }
                _ => {}
            }
            checked.commands.insert(0, command);
        }
        checked
    }

    /// Releases the brake for lost agents by the monotonic clock, in case the wall clock was set back.
    fn overdue_brake(&mut self, state: &ClusterState, now: Instant) -> Option<Command> {
        let brake = state.brake().filter(|brake| matches!(brake.cause, BrakeCause::LostAgents { .. }))?;
        let known = self.brake_seen.filter(|(since, _)| *since == brake.since);
        let (since, seen_at) = *self.brake_seen.insert(known.unwrap_or((brake.since, now)));
        (now.duration_since(seen_at) >= self.limits.brake_time)
            .then_some(Command::ReleaseBrake { since, reason: ReleaseReason::TimePassed })
    }

    fn settle(&mut self, state: &ClusterState, now: Instant) {
        if self.check_state.has_settled {
            return;
        }
        let (mut registered, mut reconnected) = (0_usize, 0_usize);
        let timeouts_start = self.check_state.timeouts_start;
        visit_agents(&*self.connections, state, &mut |row, status| {
            let has_reconnected =
                matches!(status, ConnectionStatus::Connected { last_heard } if last_heard >= timeouts_start);
            let is_registered = row.availability == AgentAvailability::Registered;
            registered += usize::from(is_registered);
            reconnected += usize::from(is_registered && has_reconnected);
        });
        let most_reconnected = reconnected * 100 >= registered * RECONNECTED_PERCENT;
        let elapsed = now.duration_since(timeouts_start);
        let is_one_missing = reconnected > 0 && reconnected + 1 == registered;
        self.check_state.has_settled =
            most_reconnected || elapsed >= SETTLE_MAX || (is_one_missing && elapsed >= RECONNECT_MAX);
    }
}

impl LivenessLimits {
    /// Whether an agent was silent or disconnected for too long, counted from `from` at the earliest.
    fn is_unreachable(&self, status: ConnectionStatus, now: Instant, from: Instant) -> bool {
        let (since, limit) = match status {
            ConnectionStatus::Connected { last_heard } => (last_heard, self.agent_timeout),
            ConnectionStatus::Closed { since, .. } if since >= from => (since, self.restart_grace),
            ConnectionStatus::Closed { .. } => (from, self.restart_grace),
            ConnectionStatus::Never => (from, self.agent_timeout),
        };
        now.duration_since(since.max(from)) >= limit
    }
}

/// Describes how long an agent has been silent or disconnected.
fn absence(status: ConnectionStatus, now: Instant, from: Instant) -> String {
    let lasts = |since: Instant| format!("{:.1} s", now.duration_since(since).as_secs_f64());
    match status {
        ConnectionStatus::Connected { last_heard } => format!("silent for {}", lasts(last_heard)),
        ConnectionStatus::Closed { since, .. } => format!("disconnected for {}", lasts(since)),
        ConnectionStatus::Never => format!("not connected to this leader for {}", lasts(from)),
    }
}

/// Visits every agent in `state`, reachable or not, with its connection status. `connections` and `state.agents`
/// are both sorted by id, so no lookups are needed.
pub(super) fn visit_agents(
    connections: &dyn AgentConnections,
    state: &ClusterState,
    visit: &mut dyn FnMut(&AgentRow, ConnectionStatus),
) {
    let mut agents = state.agents.iter().peekable();
    connections.visit(&mut |known, status| {
        while let Some((id, row)) = agents.next_if(|(id, _)| *id <= known) {
            // Equal ids share their memory, so most agents need no comparison of texts.
            if id == known {
                return visit(row, status);
            }
            visit(row, ConnectionStatus::Never);
        }
    });
    agents.for_each(|(_, row)| visit(row, ConnectionStatus::Never));
}

fn reregister(row: &AgentRow) -> Command {
    Command::RegisterAgent {
        info: Box::new(AgentInfo::clone(&row.info)),
        held_ports: row.held_ports.clone(),
        identity_token: row.identity_token.clone(),
    }
}

impl Controller for AgentLiveness {
    fn name(&self) -> &'static str {
        "agent_liveness"
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.check())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use platformd_base::env::ManualClock;
    use platformd_base::store::StateStore;
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_core::testkit::an_agent;

    /// Reports one connected agent, and counts how often it is checked.
    struct CountingConnections {
        checks: AtomicUsize,
        connection_changes: watch::Sender<u64>,
    }

    impl AgentConnections for CountingConnections {
        fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
            self.checks.fetch_add(1, Ordering::Relaxed);
            visit(&AgentId::new("a1"), ConnectionStatus::Connected { last_heard: Instant::now() });
        }

        fn changes(&self) -> watch::Receiver<u64> {
            self.connection_changes.subscribe()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn describes_agent_absence_with_duration() {
        let from = Instant::now();
        let at = |millis: u64| from + Duration::from_millis(millis);
        let describe = |status| absence(status, at(70_000), from);
        assert_eq!(describe(ConnectionStatus::Connected { last_heard: at(59_960) }), "silent for 10.0 s");
        let closed = ConnectionStatus::Closed { since: at(9_500), last_heard: at(9_000) };
        assert_eq!(describe(closed), "disconnected for 60.5 s");
        assert_eq!(describe(ConnectionStatus::Never), "not connected to this leader for 70.0 s");
    }

    #[tokio::test(start_paused = true)]
    async fn rechecks_agents_periodically_and_on_connection_changes() {
        let clock = Arc::new(ManualClock::at(1_000));
        let store = Arc::new(InMemoryStore::new(Arc::clone(&clock) as Arc<_>));
        store.record(vec![an_agent("a1").register()]);
        let store = LeaderStore::new(store as Arc<dyn StateStore>, clock, 1);
        let counting = Arc::new(CountingConnections {
            checks: AtomicUsize::new(0),
            connection_changes: watch::channel(0).0,
        });
        let connections = Arc::clone(&counting) as Arc<dyn AgentConnections>;
        let mut liveness = AgentLiveness::new(store, connections, LivenessLimits::default(), Arc::default());
        let first = liveness.check().await.unwrap();
        let checks = || counting.checks.swap(0, Ordering::Relaxed);
        assert!(checks() > 0);
        assert_eq!(liveness.check().await.unwrap(), first, "the next check is still due at the same time");
        assert_eq!(checks(), 0, "checked a moment ago");
        counting.connection_changes.send_modify(|count| *count += 1);
        liveness.check().await.unwrap();
        assert!(checks() > 0, "a connection changed");
        tokio::time::advance(MIN_CHECK_INTERVAL).await;
        liveness.check().await.unwrap();
        assert!(checks() > 0, "the result is outdated");
    }
}
