//! Ranks eligible agents: those without failed starts of the app first, then the fewest instances of the app, then the
//! highest score, then the smallest id.

use std::collections::BTreeMap;

use crate::domain::{AgentId, AppVersion, Scalar, Strategy, Timestamp, fingerprint};
use crate::state::{ClusterState, FailedStarts, InstanceRow};

/// The agents on which a version has failed to start recently, with the number of failures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AvoidedAgents(BTreeMap<AgentId, u32>);

impl AvoidedAgents {
    pub(super) fn new(failed: &[FailedStarts], now: Timestamp) -> Self {
        Self(failed.iter().filter(|it| it.is_avoided(now)).map(|it| (it.agent.clone(), it.count)).collect())
    }

    /// Only the current configuration avoids agents.
    pub(super) fn of(state: &ClusterState, app_version: &AppVersion, now: Timestamp) -> Self {
        if is_current(state, app_version) {
            Self::new(&state.failed_starts(&app_version.app), now)
        } else {
            Self::default()
        }
    }

    /// Lower is better, and takes precedence over any score. Among agents that have all failed, this evens out the
    /// attempts, so that an app that failed everywhere is spread again when it recovers.
    pub(super) fn penalty(&self, agent: &AgentId, instances_on_agent: u32) -> u32 {
        self.0.get(agent).map_or(0, |failures| failures.saturating_add(instances_on_agent))
    }
}

fn is_current(state: &ClusterState, app_version: &AppVersion) -> bool {
    let current = state.current(&app_version.app);
    current.is_none_or(|current| current.last_config_change <= app_version.last_config_change)
}

/// Whether an instance of the same app counts when agents are ranked for `app_version`. Those that it replaces do not, or
/// an upgrade would only move a skewed placement to other agents.
pub(super) fn is_ranked(state: &ClusterState, app_version: &AppVersion, row: &InstanceRow) -> bool {
    row.version >= app_version.last_config_change || !is_current(state, app_version)
}

/// Orders equally good agents. Derived from the id, so that it is the same on every master and in every
/// explanation.
pub(super) fn tie_breaker(agent: &AgentId) -> u16 {
    // Similar ids have similar fingerprints: mix the bits with the last steps of splitmix64.
    let hash = fingerprint(agent.as_str());
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    u16::try_from((hash ^ (hash >> 31)) >> 48).unwrap_or(0)
}

/// The score of an agent with this load; higher is better. The upper 16 bits are the free share of CPUs or
/// memory, whichever is scarcer; the lower 16 bits are the [`tie_breaker`]. Without it, equal agents would be
/// chosen in the order of their names, which is often rack by rack.
pub(super) fn spread_score(load: u64, tie_breaker: u16) -> u32 {
    load_points(Strategy::Spread, load) << 16 | u32::from(tie_breaker)
}

/// The score of an agent for bin-packing: the highest load wins.
pub(super) fn binpack_score(load: u64, tie_breaker: u16) -> u32 {
    load_points(Strategy::Binpack, load) << 16 | u32::from(tie_breaker)
}

/// Ten points, in thousandths, lie between an empty and a full agent. [`Scorer`](super::scorer::Scorer) adds the points of
/// preferences to the same number, so the best score in a subtree limits the points of its agents.
pub(super) fn load_points(strategy: Strategy, load: u64) -> u32 {
    let share = match strategy {
        Strategy::Spread => 1_000_000_u64.saturating_sub(load),
        Strategy::Binpack => load.min(1_000_000),
    };
    u32::try_from(share / 100).unwrap_or(0)
}

/// The load of an agent, in millionths: the used share of CPUs or memory, whichever is larger.
pub(super) fn load_of_available(totals: (Scalar, Scalar), available: (Scalar, Scalar)) -> u64 {
    unavailable_share(totals.0, available.0).max(unavailable_share(totals.1, available.1))
}

/// [`load_of_available`], but computed from used resources. Above a million if tasks use more than the agent
/// has.
pub(super) fn load_of_used(totals: (Scalar, Scalar), used: (Scalar, Scalar)) -> u64 {
    used_share(totals.0, used.0).max(used_share(totals.1, used.1))
}

fn unavailable_share(total: Scalar, available: Scalar) -> u64 {
    used_share(total, total.minus(available))
}

fn used_share(total: Scalar, used: Scalar) -> u64 {
    let (total, used) = (total.thousandths(), used.thousandths());
    match used.checked_mul(1_000_000) {
        Some(used) => used.checked_div(total).unwrap_or(0),
        None => {
            let share = (u128::from(used) * 1_000_000).checked_div(u128::from(total));
            share.and_then(|share| u64::try_from(share).ok()).unwrap_or(0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_resource_shares_including_zero_totals() {
        let amount = Scalar::from_thousandths;
        assert_eq!(unavailable_share(amount(4_000), amount(1_000)), 750_000);
        assert_eq!(unavailable_share(amount(0), amount(0)), 0);
        assert_eq!(unavailable_share(amount(u64::MAX), amount(0)), 1_000_000);
        assert_eq!(unavailable_share(amount(500), amount(600)), 0);
        assert_eq!(used_share(amount(500), amount(2_500)), 5_000_000);
    }

    #[test]
    fn ranks_by_scarcest_resource_before_tie_breaker() {
        let of = |cpus, mem| (Scalar::from_thousandths(cpus), Scalar::from_thousandths(mem));
        let score = |cpus, mem, tie_breaker| {
            spread_score(load_of_available(of(1_000, 1_000), of(cpus, mem)), tie_breaker)
        };
        assert!(score(900, 500, 0) > score(400, 1_000, u16::MAX));
        assert!(score(500, 900, 2) > score(900, 500, 1));
    }
}
