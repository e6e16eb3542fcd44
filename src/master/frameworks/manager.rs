//! Everything that a leader knows about frameworks beyond the state. Losing it never loses a task.
//!
//! It has no clock and does no I/O: the caller passes each new state and the time, and proposes the commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::allocator::{Allocator, Candidate, RoundResult};
use super::deadlines::Deadlines;
use super::proposals::Proposals;
use super::subscription::{StreamHandle, Subscription};
use super::{CallError, FrameworkEvent, FrameworkLimits};
use platformd_base::store::{OfferHold, View};
use platformd_core::domain::{AgentId, AppId, FileContent, FrameworkId, Resources, TaskId, Timestamp};
use platformd_core::scheduler::IneligibleAgents;
use platformd_core::state::ClusterState;
use platformd_core::state::frameworks::FrameworkRow;

/// Mesos' texts, which clients look for.
pub(super) const REMOVED: &str = "Framework has been removed";
const FAILED_OVER: &str = "Framework failed over";

/// The offers of a framework are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Manager {
    pub(super) state: View,
    pub(super) ineligible: IneligibleAgents,
    pub(super) subscriptions: BTreeMap<FrameworkId, Subscription>,
    pub(super) allocator: Allocator,
    pub(super) deadlines: Deadlines,
    pub(super) proposals: Proposals,
    /// Messages for executors, which the caller takes.
    pub(super) messages: Vec<(AgentId, TaskId, FileContent)>,
    /// Changes for the scheduler of apps, which the caller takes.
    pub(super) holds: Vec<(AgentId, Option<OfferHold>)>,
    /// Rises with each new instance, so that an agent gets an executor before its tasks.
    pub(super) instance_order: u64,
    /// When the caller runs it next, unless there is earlier work.
    pub(super) runs_at: Timestamp,
    /// Until one of its own entries is applied, the log may have launches that it does not know of.
    pub(super) has_recorded: bool,
    /// What the tasks and executors use, by owner and role.
    usage: BTreeMap<AppId, BTreeMap<String, Resources>>,
    /// The offers of each framework since the last line in the log.
    unlogged_offers: BTreeMap<FrameworkId, usize>,
    logged_at: Timestamp,
}

impl Manager {
    /// `prefix` begins the ids of offers.
    pub(super) fn new(limits: FrameworkLimits, prefix: String, now: Timestamp) -> Self {
        Self {
            state: View::default(),
            ineligible: IneligibleAgents::new(),
            subscriptions: BTreeMap::new(),
            allocator: Allocator::new(prefix, limits.offer_timeout),
            deadlines: Deadlines::new(limits.failover_min, now),
            proposals: Proposals::default(),
            messages: Vec::new(),
            holds: Vec::new(),
            instance_order: 0,
            runs_at: now,
            has_recorded: false,
            usage: BTreeMap::new(),
            unlogged_offers: BTreeMap::new(),
            logged_at: now,
        }
    }

    /// Reacts to what has changed since the previous state. Costs nothing while there are no frameworks.
    pub(super) fn follow(&mut self, new: View, now: Timestamp) {
        if new.index <= self.state.index {
            return;
        }
        let mut old = std::mem::replace(&mut self.state, Arc::clone(&new));
        if old.frameworks.is_empty() {
            if new.frameworks.is_empty() {
                return;
            }
            old = View::default();
        }
        for change in new.frameworks.rows.changes_since(&old.frameworks.rows) {
            self.on_framework_changed(change.key, change.before.map(|row| &**row), now);
        }
        self.follow_tasks(&old, &new, now);
        self.follow_executors(&old, &new, now);
        for change in new.agents.changes_since(&old.agents) {
            self.allocator.mark_changed(change.key);
            match change.after {
                Some(row) if change.before.is_none_or(|before| before.availability != row.availability) => {
                    self.deadlines.watch_agent(row);
                }
                Some(_) => {}
                None => self.send_to_all(&FrameworkEvent::AgentLost(change.key.clone()), now),
            }
        }
        new.drains
            .keys_changed_since(&old.drains)
            .iter()
            .for_each(|agent| self.allocator.mark_changed(agent));
        if new.is_braked_after_restore() != old.is_braked_after_restore() {
            self.allocator.mark_all_changed(&new);
        }
        if !new.quotas.is_empty() || !old.quotas.is_empty() {
            self.allocator.check_quotas(now);
        }
    }

    fn on_framework_changed(&mut self, id: &FrameworkId, before: Option<&FrameworkRow>, now: Timestamp) {
        let state = Arc::clone(&self.state);
        self.deadlines.check_framework_at(id, now);
        let row =
            state.frameworks.active(id).filter(|row| before.is_none_or(|before| before.owner == row.owner));
        let Some(row) = row else {
            let is_expected = self.subscriptions.get(id).is_some_and(|it| it.is_tearing_down);
            self.close(id, (!is_expected).then_some(REMOVED), now);
            return self.allocator.forget(id);
        };
        if self.subscriptions.contains_key(id) {
            let wanted_before = |role: &str| before.is_some_and(|before| wants_offers(before, role));
            let added = row.info.roles.iter().filter(|role| wants_offers(row, role) && !wanted_before(role));
            self.allocator.revive(id, added.cloned(), now);
            self.allocator.retain_roles(id, |role| wants_offers(row, role));
        }
    }

    fn follow_tasks(&mut self, old: &ClusterState, new: &ClusterState, now: Timestamp) {
        for change in new.frameworks.tasks.changes_since(&old.frameworks.tasks) {
            let Some(task) = change.after.or(change.before) else { continue };
            let [was_active, is_active] =
                [change.before, change.after].map(|it| it.is_some_and(|it| !it.is_over()));
            if was_active != is_active {
                self.count(&task.owner, task.role(), &task.definition.resources, is_active);
                self.deadlines.watch_task(task, is_active);
            }
            if let Some(subscription) = self.subscriptions.get_mut(&task.framework) {
                subscription.on_task_changed(change.key, change.after.map(|task| &**task), now);
            }
        }
    }

    fn follow_executors(&mut self, old: &ClusterState, new: &ClusterState, now: Timestamp) {
        for change in new.frameworks.executors.changes_since(&old.frameworks.executors) {
            for (row, is_added) in [(change.before, false), (change.after, true)] {
                let Some(row) = row else { continue };
                self.count(
                    &row.owner,
                    &row.definition.version.spec.role,
                    &row.definition.resources,
                    is_added,
                );
            }
        }
        for change in new.frameworks.ended.changes_since(&old.frameworks.ended) {
            let Some((before, after)) = change.before.zip(change.after) else { continue };
            let count = usize::try_from(after.executor_count - before.executor_count).unwrap_or(usize::MAX);
            for ended in after.executors.iter().skip(after.executors.len().saturating_sub(count)) {
                let (agent, executor) = (ended.agent.clone(), ended.id.clone());
                let event = FrameworkEvent::ExecutorEnded { agent, executor, status: ended.status };
                self.send(&after.framework, event, now);
            }
        }
    }

    fn count(&mut self, owner: &AppId, role: &str, resources: &Resources, is_added: bool) {
        let roles = self.usage.entry(owner.clone()).or_default();
        let (used, amounts) = (roles.entry(role.to_owned()).or_default(), resources.without_ports());
        *used = if is_added { used.plus(&amounts) } else { used.minus(&amounts) };
        if *used == Resources::default() {
            roles.remove(role);
        }
        if roles.is_empty() {
            self.usage.remove(owner);
        }
    }

    pub(super) fn set_ineligible(&mut self, ineligible: IneligibleAgents) {
        let old = std::mem::replace(&mut self.ineligible, ineligible);
        let added = self.ineligible.keys().filter(|agent| !old.contains_key(*agent));
        for agent in added.chain(old.keys().filter(|agent| !self.ineligible.contains_key(*agent))) {
            self.allocator.mark_changed(agent);
        }
    }

    /// Begins a subscription, and ends the previous one of the framework.
    pub(super) fn open(
        &mut self,
        id: &FrameworkId,
        stream: Arc<StreamHandle>,
        now: Timestamp,
    ) -> Result<(), CallError> {
        let state = Arc::clone(&self.state);
        let row = state.frameworks.active(id).ok_or_else(|| CallError::Refused(REMOVED.to_owned()))?;
        self.close(id, Some(FAILED_OVER), now);
        self.subscriptions.insert(id.clone(), Subscription::new(stream, &state, row, now));
        self.deadlines.on_subscribed(id, now);
        self.allocator.revive(id, row.info.roles.difference(&row.suppressed).cloned(), now);
        Ok(())
    }

    pub(super) fn is_current(&self, id: &FrameworkId, stream: &Arc<StreamHandle>) -> bool {
        self.subscriptions.get(id).is_some_and(|subscription| Arc::ptr_eq(&subscription.stream, stream))
    }

    /// Ends the subscription with its offers. The tasks keep running.
    pub(super) fn close(&mut self, id: &FrameworkId, error: Option<&'static str>, now: Timestamp) {
        let Some(subscription) = self.subscriptions.remove(id) else { return };
        if let Some(error) = error {
            let _set_only_here = subscription.stream.error.set(error);
        }
        self.allocator.disconnect(id);
        self.deadlines.check_framework_at(id, now);
    }

    pub(super) fn take_events(&mut self, id: &FrameworkId, now: Timestamp) -> Vec<FrameworkEvent> {
        let Some((subscription, row)) = self.subscriptions.get_mut(id).zip(self.state.frameworks.active(id))
        else {
            return Vec::new();
        };
        subscription.take_events(&self.state, row, |task| self.proposals.launching(id, task).is_some(), now)
    }

    pub(super) fn send(&mut self, id: &FrameworkId, event: FrameworkEvent, now: Timestamp) {
        let Some(subscription) = self.subscriptions.get_mut(id) else { return };
        subscription.send(event, now);
        if subscription.is_full() {
            tracing::warn!(framework = %id, "closed the stream of a framework that has too many events waiting");
            self.close(id, None, now);
        }
    }

    pub(super) fn send_to_all(&mut self, event: &FrameworkEvent, now: Timestamp) {
        for id in self.subscriptions.keys().cloned().collect::<Vec<_>>() {
            self.send(&id, event.clone(), now);
        }
    }

    pub(super) fn on_executor_message(&mut self, executor: &TaskId, data: FileContent, now: Timestamp) {
        let row = executor
            .parts()
            .and_then(|(instance, _)| self.state.frameworks.executors.get(&instance).cloned());
        let Some(row) = row else { return };
        if self.state.frameworks.active(&row.framework).is_some_and(|framework| framework.owner == row.owner)
        {
            let (agent, executor) = (row.agent.clone(), row.definition.id.clone());
            self.send(&row.framework, FrameworkEvent::Message { agent, executor, data }, now);
        }
    }

    pub(super) fn has_earlier_work(&self, now: Timestamp) -> bool {
        let times = [self.allocator.next_check_at(now), self.deadlines.next_check_at()];
        times.into_iter().flatten().any(|at| at < self.runs_at)
    }

    /// Does what is due. Returns when to call it again, unless something else happens before.
    pub(super) fn run(&mut self, now: Timestamp) -> Option<Timestamp> {
        let stalled = self.subscriptions.iter().filter(|(_, subscription)| subscription.is_stalled(now));
        for id in stalled.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            tracing::warn!(framework = %id, "closed the stream of a framework that does not read it");
            self.close(&id, None, now);
        }
        self.check_deadlines(now);
        if self.allocator.next_check_at(now).is_some_and(|at| at <= now) {
            self.allocate(now);
        }
        if self.logged_at.plus(LOG_INTERVAL) <= now {
            self.logged_at = now;
            for (framework, offers) in std::mem::take(&mut self.unlogged_offers) {
                tracing::info!(%framework, offers, "made offers");
            }
        }
        let of_streams =
            self.subscriptions.values_mut().map(|subscription| subscription.check_times(now)).min();
        [of_streams, self.deadlines.next_check_at(), self.allocator.next_check_at(now)]
            .into_iter()
            .flatten()
            .min()
    }

    fn allocate(&mut self, now: Timestamp) {
        let state = Arc::clone(&self.state);
        let candidates = self.candidates(&state);
        let RoundResult { rescinded, offers, holds } =
            self.allocator.run_round(&state, &self.ineligible, &candidates, now);
        self.holds.extend(holds);
        for (id, rescinded) in rescinded {
            self.send(&id, FrameworkEvent::Rescind(rescinded), now);
        }
        for (id, offers) in offers.into_iter().filter(|(_, offers)| !offers.is_empty()) {
            *self.unlogged_offers.entry(id.clone()).or_default() += offers.len();
            self.send(&id, FrameworkEvent::Offers(offers), now);
        }
    }

    /// All roles of the subscribed frameworks.
    fn candidates<'a>(&self, state: &'a ClusterState) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        for row in self.subscriptions.keys().filter_map(|id| state.frameworks.active(id)) {
            for role in &row.info.roles {
                let used = self.usage.get(&row.owner).and_then(|roles| roles.get(role));
                let shares = (state.role_share(role), used.map_or(0, |used| state.dominant_share(used)));
                candidates.push(Candidate { row, role, shares });
            }
        }
        candidates
    }

    /// The roles for which any framework wants offers.
    pub(super) fn wanted_roles(&self) -> BTreeSet<&String> {
        let rows = self.subscriptions.keys().filter_map(|id| self.state.frameworks.active(id));
        rows.flat_map(|row| row.info.roles.difference(&row.suppressed)).collect()
    }
}

fn wants_offers(row: &FrameworkRow, role: &str) -> bool {
    row.info.roles.contains(role) && !row.suppressed.contains(role)
}
