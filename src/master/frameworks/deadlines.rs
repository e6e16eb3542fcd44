//! What the leader does when nothing happens: it removes frameworks that stay away, and ends tasks that are lost or late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::FrameworkEvent;
use super::manager::Manager;
use platformd_core::domain::{AgentId, FrameworkId, InstanceId, Timestamp};
use platformd_core::state::frameworks::{FrameworkCommand, FrameworkRow, FrameworkTask, RemovalCause};
use platformd_core::state::{AgentAvailability, AgentRow};

/// A framework that subscribes again within this time writes nothing to the log.
const DISCONNECT_DELAY: Duration = Duration::from_secs(10);

/// How long the row of a removed framework is kept, and so how long its id is refused after a teardown.
const REMOVED_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// A task on an agent that is unreachable for this long is lost. Source: Mesos' default.
const LOST_AFTER: Duration = Duration::from_secs(75);

/// Time for agents to find a new leader before their tasks are lost.
const RECONNECT_GRACE: Duration = Duration::from_secs(15);

/// While the brake is on, deadlines are put off by this much again and again.
const BRAKE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Framework(FrameworkId),
    LostAgent(AgentId),
    Completion(InstanceId),
}

pub(super) struct Deadlines {
    pub(super) failover_min: Duration,
    /// When this master began to lead, or a restored cluster was last seen braked.
    started_at: Timestamp,
    timers: BTreeSet<(Timestamp, Timer)>,
    /// The one timer of each framework.
    framework_timers: BTreeMap<FrameworkId, Timestamp>,
    /// Since when this leader has had no stream of a framework, until that is recorded.
    absent_since: BTreeMap<FrameworkId, Timestamp>,
}

impl Deadlines {
    pub(super) fn new(failover_min: Duration, now: Timestamp) -> Self {
        let (timers, framework_timers, absent_since) = Default::default();
        Self { failover_min, started_at: now, timers, framework_timers, absent_since }
    }

    pub(super) fn next_check_at(&self) -> Option<Timestamp> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn check_framework_at(&mut self, id: &FrameworkId, at: Timestamp) {
        if let Some(earlier) = self.framework_timers.insert(id.clone(), at) {
            self.timers.remove(&(earlier, Timer::Framework(id.clone())));
        }
        self.timers.insert((at, Timer::Framework(id.clone())));
    }

    pub(super) fn on_subscribed(&mut self, id: &FrameworkId, now: Timestamp) {
        self.absent_since.remove(id);
        self.check_framework_at(id, now);
    }

    pub(super) fn watch_agent(&mut self, row: &AgentRow) {
        self.timers.extend(self.lost_at(row).map(|at| (at, Timer::LostAgent(row.info.id.clone()))));
    }

    fn lost_at(&self, row: &AgentRow) -> Option<Timestamp> {
        let AgentAvailability::Unreachable { since } = row.availability else { return None };
        Some(since.plus(LOST_AFTER).max(self.started_at.plus(RECONNECT_GRACE)))
    }

    pub(super) fn watch_task(&mut self, task: &FrameworkTask, is_active: bool) {
        let Some(time) = task.definition.completion_time_max else { return };
        let timer = (task.launched_at.plus(time), Timer::Completion(task.instance.clone()));
        if is_active {
            self.timers.insert(timer);
        } else {
            self.timers.remove(&timer);
        }
    }

    /// When a framework without a stream is removed.
    pub(super) fn failover_at(&self, row: &FrameworkRow) -> Option<Timestamp> {
        let since = row.disconnected_at.or_else(|| self.absent_since.get(&row.id).copied())?;
        let own = since.plus(row.info.failover_timeout.max(self.failover_min));
        Some(own.max(self.started_at.plus(self.failover_min)))
    }
}

impl Manager {
    pub(super) fn check_deadlines(&mut self, now: Timestamp) {
        let is_restored = self.state.is_braked_after_restore();
        if is_restored {
            self.deadlines.started_at = now;
        }
        while self.deadlines.next_check_at().is_some_and(|at| at <= now) {
            let Some((_, timer)) = self.deadlines.timers.pop_first() else { break };
            let later = now.plus(BRAKE_INTERVAL);
            match timer {
                Timer::Framework(id) if is_restored => self.deadlines.check_framework_at(&id, later),
                Timer::Framework(id) => self.check_framework(&id, now),
                Timer::LostAgent(agent) if self.state.brake().is_none() => self.check_agent(&agent, now),
                Timer::Completion(task) if !is_restored => {
                    self.proposals.push_own(FrameworkCommand::Expire { task });
                }
                Timer::LostAgent(_) | Timer::Completion(_) => {
                    self.deadlines.timers.insert((later, timer));
                }
            }
        }
    }

    /// Each command that this proposes changes the row, which leads to the next check.
    fn check_framework(&mut self, id: &FrameworkId, now: Timestamp) {
        let (state, deadlines) = (Arc::clone(&self.state), &mut self.deadlines);
        deadlines.framework_timers.remove(id);
        let row = state.frameworks.rows.get(id);
        let is_subscribed = self.subscriptions.contains_key(id);
        // A subscription is recorded before its stream opens. An absence that it has ended must not be recorded again.
        if is_subscribed || row.is_none_or(|row| row.removed.is_some() || row.disconnected_at.is_some()) {
            deadlines.absent_since.remove(id);
        }
        let (Some(row), id) = (row, id.clone()) else { return };
        let (due, command) = match (row.removed, row.disconnected_at) {
            (Some(removal), _) => (removal.at.plus(REMOVED_RETENTION), FrameworkCommand::Forget { id }),
            (None, None) if is_subscribed => return,
            // It has subscribed while its absence was being recorded.
            (None, Some(_)) if is_subscribed => {
                let (info, suppressed, access) =
                    (Arc::clone(&row.info), row.suppressed.clone(), row.access.clone());
                (now, FrameworkCommand::Subscribe { id, info, suppressed, access })
            }
            (None, None) => {
                let since = *deadlines.absent_since.entry(id.clone()).or_insert(now);
                (
                    since.plus(DISCONNECT_DELAY.min(deadlines.failover_min)),
                    FrameworkCommand::Disconnect { id, since },
                )
            }
            (None, Some(_)) => (
                deadlines.failover_at(row).unwrap_or(now),
                FrameworkCommand::Remove { id, cause: RemovalCause::Timeout },
            ),
        };
        if due > now {
            return deadlines.check_framework_at(&row.id, due);
        }
        if matches!(command, FrameworkCommand::Remove { .. }) {
            tracing::warn!(framework = %row.id, name = row.info.name, "removing framework that did not subscribe again");
        }
        self.proposals.push_own(command);
    }

    /// A framework that knows `TASK_UNREACHABLE` decides by itself what becomes of its tasks.
    fn check_agent(&mut self, agent: &AgentId, now: Timestamp) {
        let state = Arc::clone(&self.state);
        let Some(at) = state.agents.get(agent).and_then(|row| self.deadlines.lost_at(row)) else { return };
        if at > now {
            self.deadlines.timers.insert((at, Timer::LostAgent(agent.clone())));
            return;
        }
        for task in state.live_instances_on(agent).filter_map(|row| state.frameworks.tasks.get(&row.id)) {
            let framework = state.frameworks.active(&task.framework);
            if !task.is_over() && framework.is_some_and(|row| !row.info.abilities.partition_aware) {
                self.proposals.push_own(FrameworkCommand::GiveUp { task: task.instance.clone() });
            }
        }
        self.send_to_all(&FrameworkEvent::AgentLost(agent.clone()), now);
    }
}
