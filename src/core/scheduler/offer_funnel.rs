//! Counts why offers do not fit an app, for Marathon's `/v2/queue`.
//!
//! Each offer is counted under its first reason, in the order of [`RejectionReason::ALL`].

use std::collections::BTreeMap;

use super::free_capacity::FreeCapacity;
use super::offers::offer_of;
use super::requirements::Requirements;
use super::{HeldRoom, IneligibleAgents, RejectionReason, SchedulingView, feasibility};
use crate::domain::{AppId, AppVersion, Offer};
use crate::state::ClusterState;

/// All offers, checked for one more instance of an app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Funnel {
    /// Number of offers.
    pub processed: u32,
    /// Number of offers that fit.
    pub suitable: u32,
    /// One count for each reason, in the order of [`RejectionReason::ALL`].
    pub summary: Vec<ReasonCount>,
    /// Offers that do not fit, in id order of their agents, up to the requested number.
    pub unused: Vec<UnusedOffer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReasonCount {
    pub reason: RejectionReason,
    /// Number of offers that do not fit for this reason.
    pub declined: u32,
    /// Number of offers that were not rejected for an earlier reason.
    pub processed: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusedOffer {
    pub offer: Offer,
    pub reason: RejectionReason,
}

/// Checks every offer for one more instance of an app, and lists at most `unused_max` that do not fit.
/// Returns `None` for an unknown app.
pub fn funnel(
    state: &ClusterState,
    app: &AppId,
    ineligible_agents: &IneligibleAgents,
    unused_max: usize,
) -> Option<Funnel> {
    let requirements = Requirements::of(state, pending_app_version(state, app)?);
    let mut cluster = FreeCapacity::of(&SchedulingView::without(state, ineligible_agents));
    let held = HeldRoom::of(state, state.now);
    cluster.agents.iter_mut().for_each(|capacity| capacity.hide(&held, &requirements));
    let mut unused = Vec::new();
    let mut declined: BTreeMap<RejectionReason, u32> = BTreeMap::new();
    for capacity in &cluster.agents {
        let Err(reason) = feasibility::check(&requirements, capacity) else { continue };
        *declined.entry(reason).or_default() += 1;
        if unused.len() < unused_max {
            unused.push(UnusedOffer { offer: offer_of(state.index, capacity), reason });
        }
    }
    let processed = u32::try_from(cluster.agents.len()).unwrap_or(u32::MAX);
    let mut left = processed;
    let count = |reason: RejectionReason| {
        let declined = declined.get(&reason).copied().unwrap_or(0);
        let count = ReasonCount { reason, declined, processed: left };
        left = left.saturating_sub(declined);
        count
    };
    let summary = RejectionReason::ALL.into_iter().map(count).collect();
    Some(Funnel { processed, suitable: left, summary, unused })
}

/// The definition of a pending instance, or else the current one.
fn pending_app_version<'a>(state: &'a ClusterState, app: &'a AppId) -> Option<&'a AppVersion> {
    let pending = state.app_instances(app).find(|row| row.is_pending());
    pending.and_then(|row| state.app_version_of(row)).or_else(|| state.current(app))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::AgentId;
    use crate::scheduler::IneligibleReason;
    use crate::testkit::{TestCluster, an_agent, an_app};

    const ALL: usize = usize::MAX;

    #[test]
    fn counts_each_offer_under_first_rejection_reason() {
        let mut cluster = TestCluster::default();
        cluster.record(vec![
            an_agent("a1").without_docker().register(),
            an_agent("a2").cpus(0.5).register(),
            an_agent("a3").cpus(0.5).mem(1.0).register(),
            an_agent("a4").mem(64.0).register(),
        ]);
        let app = an_app("/web").bridged("x:1", &[0]).cpus(1.0).mem(64.0);
        cluster.put(&app);
        let funnel = funnel(&cluster.state, &app.id(), &IneligibleAgents::new(), ALL).unwrap();
        assert_eq!((funnel.processed, funnel.suitable), (4, 1));
        let declined: Vec<(u32, u32)> = funnel.summary.iter().map(|c| (c.declined, c.processed)).collect();
        let expected = [(0, 4), (1, 4), (0, 3), (0, 3), (2, 3), (0, 1), (0, 1), (0, 1), (0, 1), (0, 1)];
        assert_eq!(declined, expected);
        let reasons: Vec<RejectionReason> = funnel.unused.iter().map(|unused| unused.reason).collect();
        let expected = [
            RejectionReason::UnfulfilledConstraint,
            RejectionReason::InsufficientCpus,
            RejectionReason::InsufficientCpus,
        ];
        assert_eq!(reasons, expected);
    }

    #[test]
    fn counts_reserved_resources_as_role_rejection() {
        let mut cluster = TestCluster::default();
        cluster.record(vec![
            an_agent("a1").cpus(4.0).reserve("db", 2.0, 64.0, None).register(),
            an_agent("a2").cpus(2.0).register(),
            an_agent("a3").ports(31_000, 31_003).reserve("db", 0.0, 0.0, Some((31_000, 31_002))).register(),
            an_agent("a4").cpus(9.0).register(),
        ]);
        let app = an_app("/web").cpus(3.0).any_ports(2);
        cluster.put(&app);
        let of_web = funnel(&cluster.state, &app.id(), &IneligibleAgents::new(), ALL).unwrap();
        assert_eq!((of_web.summary[0].declined, of_web.suitable), (2, 1));
        let app = an_app("/db/one").role("db").accepts(&["db"]).cpus(2.0);
        cluster.put(&app);
        let of_db = funnel(&cluster.state, &app.id(), &IneligibleAgents::new(), ALL).unwrap();
        assert_eq!(
            (of_db.summary[0].reason, of_db.summary[0].declined),
            (RejectionReason::UnfulfilledRole, 3)
        );
    }

    #[test]
    fn counts_ineligible_agent_as_in_maintenance() {
        let mut cluster = TestCluster::with_agents(2);
        let app = an_app("/web");
        cluster.put(&app);
        let ineligible_agents =
            IneligibleAgents::from([(AgentId::new("a2"), IneligibleReason::NotReconnected)]);
        let funnel = funnel(&cluster.state, &app.id(), &ineligible_agents, ALL).unwrap();
        assert_eq!((funnel.processed, funnel.suitable), (2, 1));
        assert_eq!(funnel.unused[0].reason, RejectionReason::AgentMaintenance);
    }

    #[test]
    fn limits_listed_rejections_but_counts_all() {
        let mut cluster = TestCluster::with_agents(3);
        let app = an_app("/web").cpus(1_000.0);
        cluster.put(&app);
        for (limit, listed) in [(0, 0), (2, 2), (ALL, 3)] {
            let funnel = funnel(&cluster.state, &app.id(), &IneligibleAgents::new(), limit).unwrap();
            assert_eq!((funnel.processed, funnel.suitable, funnel.unused.len()), (3, 0, listed));
        }
    }

    #[test]
    fn returns_no_funnel_for_unknown_app() {
        assert_eq!(
            funnel(&ClusterState::default(), &AppId::parse("/web").unwrap(), &IneligibleAgents::new(), ALL),
            None
        );
    }
}
