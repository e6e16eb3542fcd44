//! One round of the allocator: ends, replaces and makes the offers of the agents that have changed.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::Allocator;
use crate::frameworks::FrameworkOffer;
use crate::frameworks::agent_offers::{AgentOffers, Lease, REPEAT_INTERVAL};
use crate::frameworks::availability::Availability;
use platformd_base::store::OfferHold;
use platformd_core::domain::{AgentId, FrameworkId, OfferId, Resources, Timestamp};
use platformd_core::scheduler::{HeldRoom, IneligibleAgents};
use platformd_core::state::ClusterState;
use platformd_core::state::frameworks::FrameworkRow;

/// For this long, no other framework is offered the agent. An offer is replaced by a larger one at most this often.
const RECENT: Duration = Duration::from_secs(5);

/// How long a rescinded offer can still be accepted.
const RESCIND_GRACE: Duration = Duration::from_secs(30);

/// A role that has wanted offers for this long without launching a task comes first.
const STARVATION: Duration = Duration::from_secs(60);

/// Limits a round to about this many pairs of an agent and a role, since calls wait meanwhile.
const ROUND_PAIRS_MAX: usize = 4_096;

/// One role of a subscribed framework.
pub(in crate::frameworks) struct Candidate<'a> {
    pub(in crate::frameworks) row: &'a FrameworkRow,
    pub(in crate::frameworks) role: &'a str,
    /// Those of the role, and of the framework in it.
    pub(in crate::frameworks) shares: (u64, u64),
}

#[derive(Default)]
pub(in crate::frameworks) struct RoundResult {
    /// Frameworks get these before the new offers.
    pub(in crate::frameworks) rescinded: BTreeMap<FrameworkId, Vec<OfferId>>,
    pub(in crate::frameworks) offers: BTreeMap<FrameworkId, Vec<Arc<FrameworkOffer>>>,
    /// Changes for the scheduler of apps.
    pub(in crate::frameworks) holds: Vec<(AgentId, Option<OfferHold>)>,
}

struct Round<'a> {
    allocator: &'a mut Allocator,
    state: &'a ClusterState,
    candidates: &'a [Candidate<'a>],
    now: Timestamp,
    result: RoundResult,
}

impl Candidate<'_> {
    fn is_suppressed(&self) -> bool {
        self.row.suppressed.contains(self.role)
    }
}

impl Allocator {
    /// `candidates` are in the order of frameworks and roles.
    pub(in crate::frameworks) fn run_round(
        &mut self,
        state: &ClusterState,
        ineligible: &IneligibleAgents,
        candidates: &[Candidate<'_>],
        now: Timestamp,
    ) -> RoundResult {
        if self.postponed_until.is_some_and(|at| at <= now) {
            self.run_postponed(state, candidates, now);
        }
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            self.changed.extend(self.timers.pop_first().map(|(_, agent)| agent));
        }
        let held = HeldRoom::of(state, now);
        self.changed.extend(held.changed_agents(&self.held).cloned());
        self.held = held;
        // Agents that change all the time must not keep the others waiting.
        let start = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let count = (ROUND_PAIRS_MAX / candidates.len().max(1)).max(1);
        let agents: Vec<AgentId> =
            self.changed.range((start, Bound::Unbounded)).take(count).cloned().collect();
        self.cursor = agents.last().filter(|_| agents.len() == count).cloned();
        let mut round = Round { allocator: self, state, candidates, now, result: RoundResult::default() };
        for agent in agents {
            let availability = state
                .agents
                .get(&agent)
                .map(|row| Availability::of(state, ineligible, &round.allocator.held, row));
            round.visit(agent, availability.as_ref());
        }
        round.result
    }
}

impl<'a> Round<'a> {
    /// `availability` is `None` if the agent was removed.
    fn visit(&mut self, agent: AgentId, availability: Option<&Availability<'_>>) {
        self.allocator.changed.remove(&agent);
        let mut offers = self.allocator.agents.remove(&agent).unwrap_or_default();
        if let Some(at) = offers.next_check_at.take() {
            self.allocator.timers.remove(&(at, agent.clone()));
        }
        if offers.launches == 0 {
            self.review_leases(&mut offers, availability);
            if let Some(availability) = availability {
                while self.offer_to_next(&mut offers, availability) {}
            }
            self.set_timer_and_hold(&agent, &mut offers);
        }
        if let Some(at) = offers.next_check_at {
            self.allocator.timers.insert((at, agent.clone()));
        }
        if availability.is_some() || offers.launches > 0 || !offers.rescinded.is_empty() {
            self.allocator.agents.insert(agent, offers);
        }
    }

    /// Ends the offers that have run out, and replaces those that no longer have what is free.
    fn review_leases(&mut self, offers: &mut AgentOffers, availability: Option<&Availability<'_>>) {
        let (now, candidates) = (self.now, self.candidates);
        for (_, offer) in offers.rescinded.extract_if(.., |(until, _)| *until <= now) {
            if let Some(demand) = self.allocator.frameworks.get_mut(&offer.framework) {
                demand.offers.remove(&offer.id);
            }
        }
        for lease in std::mem::take(&mut offers.leases) {
            let offer = Arc::clone(&lease.offer);
            let key = (&offer.framework, offer.role.as_str());
            let candidate = candidates.binary_search_by(|it| (&it.row.id, it.role).cmp(&key));
            let candidate = candidate.ok().and_then(|at| candidates.get(at));
            let current = candidate.zip(availability).and_then(|(candidate, availability)| {
                let resources = availability.offerable(candidate.role, candidate.row.info.abilities).ok()?;
                Some((candidate, availability, resources))
            });
            let has_run_out = offer.offered_at.plus(self.allocator.offer_timeout) <= now;
            let Some((candidate, availability, resources)) = current.filter(|_| !has_run_out) else {
                self.rescind(offers, offer);
                continue;
            };
            let replace_at = if !resources.contains(&offer.resources) {
                Some(offer.offered_at.plus(REPEAT_INTERVAL))
            } else {
                (resources != offer.resources && !candidate.is_suppressed())
                    .then(|| offer.offered_at.plus(RECENT))
            };
            if replace_at.is_none_or(|at| at > now) {
                replace_at.into_iter().for_each(|at| offers.check_at(at));
                offers.leases.push(lease);
                continue;
            }
            self.rescind(offers, offer);
            if !candidate.is_suppressed() {
                let offer = self.make_offer(offers, availability, candidate, resources);
                offers.leases.push(Lease { offer, ..lease });
            }
        }
    }

    /// Returns whether it has made an offer.
    fn offer_to_next(&mut self, offers: &mut AgentOffers, availability: &Availability<'_>) -> bool {
        let now = self.now;
        if offers.recent_lease(now).is_some() {
            return false;
        }
        let Some((candidate, resources)) = self.choose(offers, availability) else { return false };
        let demand = self.allocator.frameworks.entry(candidate.row.id.clone()).or_default();
        let is_exclusive = std::mem::take(&mut demand.is_owed_exclusive);
        // A framework that has stopped answering has had its time, and delays nobody again.
        let is_silent = demand.unanswered_since.is_some_and(|since| since.plus(RECENT) <= now);
        let recent_until = if is_silent && !is_exclusive { now } else { now.plus(RECENT) };
        if is_exclusive {
            for lease in std::mem::take(&mut offers.leases) {
                self.rescind(offers, lease.offer);
            }
        }
        let offer = self.make_offer(offers, availability, candidate, resources);
        offers.leases.push(Lease { offer, recent_until, is_exclusive });
        true
    }

    /// The role that is next, with what it gets.
    fn choose(
        &self,
        offers: &mut AgentOffers,
        availability: &Availability<'_>,
    ) -> Option<(&'a Candidate<'a>, Resources)> {
        let mut eligible = Vec::with_capacity(self.candidates.len());
        for candidate in self.candidates.iter().filter(|it| !it.is_suppressed()) {
            let framework = &candidate.row.id;
            if offers.lease_of(framework).is_some() {
                continue;
            }
            let Ok(resources) = availability.offerable(candidate.role, candidate.row.info.abilities) else {
                continue;
            };
            let last = offers.last_offer(framework, candidate.role);
            let (seen_at, has_declined) =
                (last.map(|it| it.at), last.is_some_and(|it| it.has_declined(&resources)));
            match last.and_then(|last| last.filtered_until(&resources, self.now)) {
                Some(until) => offers.check_at(until),
                None => eligible.push((candidate, resources, seen_at, has_declined)),
            }
        }
        let earliest = eligible.iter().map(|(_, _, seen_at, _)| *seen_at).min()?;
        let best = eligible.into_iter().min_by_key(|(candidate, _, seen_at, has_declined)| {
            let demand = self.allocator.frameworks.get(&candidate.row.id);
            let is_owed_exclusive = demand.is_some_and(|demand| demand.is_owed_exclusive);
            let waiting_since = demand.and_then(|demand| demand.waiting_since.get(candidate.role).copied());
            let starving_since = waiting_since.filter(|since| since.plus(STARVATION) <= self.now);
            let waits_for_others = *has_declined && *seen_at > earliest;
            (
                !is_owed_exclusive,
                waits_for_others,
                starving_since.is_none(),
                starving_since,
                candidate.shares,
                *seen_at,
                demand.map_or(0, |demand| demand.offers.len()),
            )
        });
        best.map(|(candidate, resources, ..)| (candidate, resources))
    }

    fn make_offer(
        &mut self,
        offers: &mut AgentOffers,
        availability: &Availability<'_>,
        Candidate { row, role, .. }: &Candidate<'_>,
        resources: Resources,
    ) -> Arc<FrameworkOffer> {
        let (agent, allocator) = (&availability.row.info, &mut *self.allocator);
        allocator.offers_made += 1;
        let offer = Arc::new(FrameworkOffer {
            id: OfferId::new(format!("{}-O{}", allocator.prefix, allocator.offers_made)),
            framework: row.id.clone(),
            role: (*role).to_owned(),
            agent: Arc::clone(agent),
            reserved_part: availability.reserved_part(role, &resources),
            resources,
            executors: self
                .state
                .executors_on(&agent.id, &row.owner)
                .map(|it| it.definition.id.clone())
                .collect(),
            offered_at: self.now,
        });
        let demand = allocator.frameworks.entry(row.id.clone()).or_default();
        demand.offers.insert(offer.id.clone(), agent.id.clone());
        demand.unanswered_since.get_or_insert(self.now);
        offers.record_offer(&offer);
        self.result.offers.entry(row.id.clone()).or_default().push(Arc::clone(&offer));
        offer
    }

    fn rescind(&mut self, offers: &mut AgentOffers, offer: Arc<FrameworkOffer>) {
        let made = self.result.offers.get_mut(&offer.framework);
        // The framework is not told about an offer that begins and ends in one round.
        if made.and_then(|made| made.pop_if(|last| last.id == offer.id)).is_none() {
            self.result.rescinded.entry(offer.framework.clone()).or_default().push(offer.id.clone());
        }
        offers.rescinded.push((self.now.plus(RESCIND_GRACE), offer));
    }

    fn set_timer_and_hold(&mut self, agent: &AgentId, offers: &mut AgentOffers) {
        let recent = offers.recent_lease(self.now);
        let hold =
            recent.map(|lease| if lease.is_exclusive { OfferHold::Exclusive } else { OfferHold::Recent });
        let ends =
            offers.leases.iter().map(|lease| lease.offer.offered_at.plus(self.allocator.offer_timeout));
        let times = ends.chain(recent.map(|lease| lease.recent_until));
        if let Some(at) = times.chain(offers.rescinded.first().map(|(until, _)| *until)).min() {
            offers.check_at(at);
        }
        if std::mem::replace(&mut offers.hold, hold) != hold {
            self.result.holds.push((agent.clone(), hold));
        }
    }
}
