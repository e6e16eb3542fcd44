//! Free resources of each agent as offers.

use super::free_capacity::{AgentCapacity, FreeCapacity};
use super::{IneligibleAgents, SchedulingView, feasibility};
use crate::domain::{AgentId, Offer, OfferId, Reserved};
use crate::state::ClusterState;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offers {
    /// Sorted by agent id. Includes agents without free resources.
    pub offers: Vec<Offer>,
    /// Reachable agents that get no new tasks now.
    pub withheld: Vec<WithheldOffer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithheldOffer {
    pub agent: AgentId,
    pub hostname: String,
    pub why: String,
}

/// One offer per reachable agent that gets new tasks.
pub fn make_offers(state: &ClusterState, ineligible_agents: &IneligibleAgents) -> Offers {
    let cluster = FreeCapacity::of(&SchedulingView::without(state, ineligible_agents));
    let (mut offers, mut withheld) = (Vec::new(), Vec::new());
    for capacity in &cluster.agents {
        let info = &capacity.agent.info;
        let condition = || capacity.agent.conditions.disk_pressure.as_deref().map(feasibility::cannot_start);
        match ineligible_agents.get(&info.id).map(|why| why.sentence()).or_else(condition) {
            Some(why) => {
                withheld.push(WithheldOffer { agent: info.id.clone(), hostname: info.hostname.clone(), why });
            }
            None => offers.push(offer_of(state.index, capacity)),
        }
    }
    Offers { offers, withheld }
}

pub(super) fn offer_of(index: u64, capacity: &AgentCapacity<'_>) -> Offer {
    let info = &capacity.agent.info;
    let (available, reserved) = match &capacity.pools {
        Some(pools) => (pools.unreserved.clone(), pools.reserved.clone()),
        None => (capacity.available.clone(), Reserved::new()),
    };
    Offer {
        id: OfferId::new(format!("{}-O{index}", info.id)),
        agent: info.id.clone(),
        hostname: info.hostname.clone(),
        available,
        reserved,
        attributes: info.attributes.clone(),
        has_docker: capacity.agent.can_run_containers(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::IneligibleReason;
    use crate::testkit::{TestCluster, an_app};

    #[test]
    fn offers_only_free_resources() {
        let mut cluster = TestCluster::with_agents(2);
        cluster.put(&an_app("/web").cpus(8.0).any_ports(1).instances(1));
        cluster.settle();
        let offers = make_offers(&cluster.state, &IneligibleAgents::new()).offers;
        assert_eq!(offers.len(), 2);
        assert_eq!(offers.iter().filter(|offer| offer.available.cpus.thousandths() == 0).count(), 1);
        assert_eq!(offers.iter().map(|offer| offer.available.ports.count()).sum::<u32>(), 1_999);
        assert!(offers.iter().all(|offer| offer.reserved.is_empty()));
        assert_eq!(offers[0].id.as_str(), format!("a1-O{}", cluster.state.index));
    }

    #[test]
    fn makes_no_offers_for_unreachable_agents() {
        let mut cluster = TestCluster::with_agents(2);
        cluster.mark_unreachable("a1");
        let offers = make_offers(&cluster.state, &IneligibleAgents::new()).offers;
        assert_eq!(offers.iter().map(|offer| offer.agent.as_str()).collect::<Vec<_>>(), ["a2"]);
    }

    #[test]
    fn withholds_offers_of_ineligible_agents() {
        let cluster = TestCluster::with_agents(2);
        let ineligible_agents =
            IneligibleAgents::from([(AgentId::new("a1"), IneligibleReason::NotReconnected)]);
        let Offers { offers, withheld } = make_offers(&cluster.state, &ineligible_agents);
        assert_eq!(offers.iter().map(|offer| offer.agent.as_str()).collect::<Vec<_>>(), ["a2"]);
        assert_eq!((withheld.len(), withheld[0].agent.as_str()), (1, "a1"));
    }
}
