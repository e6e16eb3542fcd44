//! The offers of one agent: which are out, and what each role has seen and refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::FrameworkOffer;
use super::availability::Obstacle;
use platformd_base::store::OfferHold;
use platformd_core::domain::{FrameworkId, Resources, Timestamp};

/// A role is offered the same resources, and an offer is replaced by a smaller one, at most this often.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct AgentOffers {
    /// At most one per framework, so that none sees the same resources twice.
    pub(super) leases: Vec<Lease>,
    /// Rescinded offers, each with the time until which it can still be accepted.
    pub(super) rescinded: Vec<(Timestamp, Arc<FrameworkOffer>)>,
    /// One for each role. Most frameworks have one role, for which a map would take 2 KB on each agent.
    pub(super) history: BTreeMap<FrameworkId, Vec<LastOffer>>,
    /// Number of launches that are being recorded. Until they are, it is unknown what is free.
    pub(super) launches: u32,
    pub(super) next_check_at: Option<Timestamp>,
    /// What the scheduler of apps was told.
    pub(super) hold: Option<OfferHold>,
}

pub(super) struct Lease {
    pub(super) offer: Arc<FrameworkOffer>,
    /// Until then, no other framework gets a new offer of the agent.
    pub(super) recent_until: Timestamp,
    /// While it is recent, nobody else launches on the agent.
    pub(super) is_exclusive: bool,
}

pub(super) struct LastOffer {
    pub(super) role: String,
    pub(super) at: Timestamp,
    pub(super) resources: Resources,
    pub(super) filter: Option<Filter>,
}

/// What a role has left of its last offer.
pub(super) struct Filter {
    pub(super) refused: Resources,
    pub(super) until: Timestamp,
    /// Whether it has launched nothing.
    pub(super) is_decline: bool,
}

impl AgentOffers {
    pub(super) fn last_offer(&self, framework: &FrameworkId, role: &str) -> Option<&LastOffer> {
        self.history.get(framework)?.iter().find(|last| last.role == role)
    }

    /// The last offer to the role of `offer`.
    pub(super) fn last_offer_mut(&mut self, offer: &FrameworkOffer) -> Option<&mut LastOffer> {
        self.history.get_mut(&offer.framework)?.iter_mut().find(|last| last.role == offer.role)
    }

    pub(super) fn record_offer(&mut self, offer: &FrameworkOffer) {
        let (role, resources) = (offer.role.clone(), offer.resources.clone());
        let roles = self.history.entry(offer.framework.clone()).or_default();
        roles.retain(|last| last.role != role);
        roles.reserve_exact(1);
        roles.push(LastOffer { role, at: offer.offered_at, resources, filter: None });
    }

    pub(super) fn lease_of(&self, framework: &FrameworkId) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.offer.framework == *framework)
    }

    pub(super) fn recent_lease(&self, now: Timestamp) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.recent_until > now)
    }

    /// The obstacles that other offers are.
    pub(super) fn obstacle(&self, framework: &FrameworkId, now: Timestamp) -> Option<Obstacle> {
        let own = self.lease_of(framework).map(|lease| Obstacle::Offered { at: lease.offer.offered_at });
        own.or_else(|| {
            let lease = self.recent_lease(now)?;
            let (framework, until) = (lease.offer.framework.clone(), lease.recent_until);
            Some(Obstacle::OfferedToOther { framework, until, is_exclusive: lease.is_exclusive })
        })
    }

    pub(super) fn check_at(&mut self, at: Timestamp) {
        self.next_check_at = Some(self.next_check_at.map_or(at, |other| other.min(at)));
    }
}

impl LastOffer {
    /// Until when the role does not get `offerable`, because it has refused or just seen as much.
    pub(super) fn filtered_until(&self, offerable: &Resources, now: Timestamp) -> Option<Timestamp> {
        let filter = self.filter.as_ref().filter(|filter| filter.refused.contains(offerable));
        let repeat_at = (self.resources == *offerable).then(|| self.at.plus(REPEAT_INTERVAL));
        filter.map(|filter| filter.until).max(repeat_at).filter(|until| *until > now)
    }

    pub(super) fn has_declined(&self, offerable: &Resources) -> bool {
        self.filter.as_ref().is_some_and(|filter| filter.is_decline && filter.refused.contains(offerable))
    }
}
