//! Decides who is offered which agent, and when an offer ends. It has no clock and does no I/O.
//!
//! An agent is looked at only when something about it has changed, or one of its times has passed.

mod round;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::round::{Candidate, RoundResult};
use super::FrameworkOffer;
use super::agent_offers::{AgentOffers, Filter, REPEAT_INTERVAL};
use platformd_core::domain::{AgentId, FrameworkId, OfferId, Resources, Scalar, Timestamp};
use platformd_core::scheduler::HeldRoom;
use platformd_core::state::ClusterState;

#[derive(Default)]
pub(super) struct Allocator {
    /// Of the ids of offers. Never used before.
    prefix: String,
    offers_made: u64,
    offer_timeout: Duration,
    /// Its order must not affect decisions, nor must that of [`Demand::offers`].
    agents: HashMap<AgentId, AgentOffers>,
    frameworks: BTreeMap<FrameworkId, Demand>,
    /// Agents to look at.
    changed: BTreeSet<AgentId>,
    /// The agent after which the next round continues.
    cursor: Option<AgentId>,
    timers: BTreeSet<(Timestamp, AgentId)>,
    /// What the quotas left when all agents were last looked at for that reason, and the time.
    quota_left: (Vec<Scalar>, Timestamp),
    /// When revivals or changes of quotas that were put off are due.
    postponed_until: Option<Timestamp>,
    /// As of the last round.
    pub(super) held: HeldRoom,
}

/// What the allocator knows about one framework.
#[derive(Default)]
struct Demand {
    /// Those that it can accept, including rescinded ones.
    offers: HashMap<OfferId, AgentId>,
    /// Since when each role has wanted offers without launching a task.
    waiting_since: BTreeMap<String, Timestamp>,
    /// The time of the first offer after its latest answer.
    unanswered_since: Option<Timestamp>,
    /// It has lost resources that it was offered to somebody else.
    is_owed_exclusive: bool,
    /// Roles whose filters end with the next revival.
    reviving: BTreeSet<String>,
    revived_at: Option<Timestamp>,
}

impl Allocator {
    pub(super) fn new(prefix: String, offer_timeout: Duration) -> Self {
        Self { prefix, offer_timeout, ..Self::default() }
    }

    pub(super) fn agent(&self, agent: &AgentId) -> Option<&AgentOffers> {
        self.agents.get(agent)
    }

    /// In the order of their agents.
    pub(super) fn offers(&self) -> Vec<Arc<FrameworkOffer>> {
        let leases = self.agents.values().flat_map(|agent| &agent.leases);
        let mut offers: Vec<_> = leases.map(|lease| Arc::clone(&lease.offer)).collect();
        offers.sort_by(|one, other| one.agent.id.cmp(&other.agent.id));
        offers
    }

    pub(super) fn mark_changed(&mut self, agent: &AgentId) {
        self.changed.insert(agent.clone());
    }

    pub(super) fn mark_all_changed(&mut self, state: &ClusterState) {
        self.changed.extend(state.agents.iter().map(|(agent, _)| agent.clone()));
    }

    /// Ends the filters of these roles and offers them all agents: at once, or a second after the last time.
    pub(super) fn revive(
        &mut self,
        framework: &FrameworkId,
        roles: impl IntoIterator<Item = String>,
        now: Timestamp,
    ) {
        let demand = self.frameworks.entry(framework.clone()).or_default();
        for role in roles {
            demand.waiting_since.entry(role.clone()).or_insert(now);
            demand.reviving.insert(role);
            self.postponed_until = Some(now);
        }
    }

    /// Forgets for how long the roles have waited that no longer want offers, and checks the framework's offers again.
    pub(super) fn retain_roles(&mut self, framework: &FrameworkId, wants_offers: impl Fn(&str) -> bool) {
        let Some(demand) = self.frameworks.get_mut(framework) else { return };
        demand.waiting_since.retain(|role, _| wants_offers(role));
        demand.reviving.retain(|role| wants_offers(role));
        self.changed.extend(demand.offers.values().cloned());
    }

    /// Makes all offers of a framework void, without telling it.
    pub(super) fn disconnect(&mut self, framework: &FrameworkId) {
        let Some(demand) = self.frameworks.get_mut(framework) else { return };
        (demand.unanswered_since, demand.waiting_since) = (None, BTreeMap::new());
        for agent in std::mem::take(&mut demand.offers).into_values() {
            let Some(offers) = self.agents.get_mut(&agent) else { continue };
            offers.leases.retain(|lease| lease.offer.framework != *framework);
            offers.rescinded.retain(|(_, offer)| offer.framework != *framework);
            self.changed.insert(agent);
        }
    }

    pub(super) fn forget(&mut self, framework: &FrameworkId) {
        self.disconnect(framework);
        if self.frameworks.remove(framework).is_some() {
            self.agents.values_mut().for_each(|offers| drop(offers.history.remove(framework)));
        }
    }

    /// Ends an offer that the framework has answered. `None` if it was answered before, or ended too long ago.
    pub(super) fn take(
        &mut self,
        framework: &FrameworkId,
        id: &OfferId,
        now: Timestamp,
    ) -> Option<Arc<FrameworkOffer>> {
        let demand = self.frameworks.get_mut(framework)?;
        let agent = demand.offers.remove(id)?;
        demand.unanswered_since = None;
        let offers = self.agents.get_mut(&agent)?;
        self.changed.insert(agent);
        let leased = offers.leases.extract_if(.., |lease| lease.offer.id == *id).next();
        leased.map(|lease| lease.offer).or_else(|| {
            let (until, offer) = offers.rescinded.extract_if(.., |(_, offer)| offer.id == *id).next()?;
            (until > now).then_some(offer)
        })
    }

    /// Keeps what the role has left of an offer from it until then. `launched` is `None` for a decline.
    pub(super) fn refuse(&mut self, offer: &FrameworkOffer, launched: Option<&Resources>, until: Timestamp) {
        let Some(last) = self.agents.get_mut(&offer.agent.id).and_then(|it| it.last_offer_mut(offer)) else {
            return;
        };
        let refused =
            launched.map_or_else(|| offer.resources.clone(), |launched| offer.resources.minus(launched));
        last.filter = Some(Filter { refused, until, is_decline: launched.is_none() });
    }

    /// Whether another framework has an exclusive offer of the agent.
    pub(super) fn is_exclusive_to_other(&self, offer: &FrameworkOffer, now: Timestamp) -> bool {
        let lease = self.agents.get(&offer.agent.id).and_then(|offers| offers.recent_lease(now));
        lease.is_some_and(|lease| lease.is_exclusive && lease.offer.framework != offer.framework)
    }

    /// The agent is not offered until [`Self::end_launch`].
    pub(super) fn begin_launch(&mut self, agent: &AgentId) {
        self.agents.entry(agent.clone()).or_default().launches += 1;
    }

    pub(super) fn end_launch(&mut self, agent: &AgentId) {
        if let Some(offers) = self.agents.get_mut(agent) {
            offers.launches = offers.launches.saturating_sub(1);
        }
        self.mark_changed(agent);
    }

    /// The role has launched a task, which also makes its next offer a different one.
    pub(super) fn record_use(&mut self, offer: &FrameworkOffer, now: Timestamp) {
        let demand = self.frameworks.get_mut(&offer.framework);
        if let Some(since) = demand.and_then(|demand| demand.waiting_since.get_mut(&offer.role)) {
            *since = now;
        }
        if let Some(last) = self.agents.get_mut(&offer.agent.id).and_then(|it| it.last_offer_mut(offer)) {
            last.resources = Resources::default();
        }
    }

    /// The framework's tasks no longer fitted. Its next offer is exclusive.
    pub(super) fn record_conflict(&mut self, framework: &FrameworkId) {
        if let Some(demand) = self.frameworks.get_mut(framework) {
            demand.is_owed_exclusive = true;
        }
    }

    /// When [`Self::run_round`] has something to do.
    pub(super) fn next_check_at(&self, now: Timestamp) -> Option<Timestamp> {
        let timer = self.timers.first().map(|(at, _)| *at);
        [(!self.changed.is_empty()).then_some(now), timer, self.postponed_until, self.held.ends_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Call when a quota, or what counts for one, may have changed.
    pub(super) fn check_quotas(&mut self, now: Timestamp) {
        let due = now.max(self.quota_left.1.plus(REPEAT_INTERVAL));
        self.postponed_until = Some(self.postponed_until.map_or(due, |other| other.min(due)));
    }

    /// Carries out the revivals and the changes of quotas that are due. Both concern all agents.
    fn run_postponed(&mut self, state: &ClusterState, candidates: &[Candidate<'_>], now: Timestamp) {
        let (mut later, mut affects_all) = (Vec::new(), false);
        for (framework, demand) in self.frameworks.iter_mut().filter(|(_, it)| !it.reviving.is_empty()) {
            let due = demand.revived_at.map_or(now, |at| at.plus(REPEAT_INTERVAL));
            if due > now {
                later.push(due);
                continue;
            }
            let roles = std::mem::take(&mut demand.reviving);
            let histories = self.agents.values_mut().filter_map(|offers| offers.history.get_mut(framework));
            histories.flatten().filter(|last| roles.contains(&last.role)).for_each(|last| last.filter = None);
            (demand.revived_at, affects_all) = (Some(now), true);
        }
        let limits = candidates.iter().flat_map(|candidate| state.role_limits(candidate.role));
        let left: Vec<Scalar> = limits.map(|limit| limit.left()).collect();
        if left != self.quota_left.0 {
            let due = self.quota_left.1.plus(REPEAT_INTERVAL);
            if due > now && !affects_all {
                later.push(due);
            } else {
                (self.quota_left, affects_all) = ((left, now), true);
            }
        }
        self.postponed_until = later.into_iter().min();
        if affects_all {
            self.mark_all_changed(state);
        }
    }
}
