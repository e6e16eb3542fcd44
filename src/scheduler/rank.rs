//! Ranks eligible agents: fewest instances of the app first, then the highest score, then the smallest id.

use crate::domain::{AgentId, Scalar, fingerprint};

/// Orders equally good agents. Derived from the id, so that it is the same on every master and in every
/// explanation.
pub fn tie_breaker(agent: &AgentId) -> u16 {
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
    u32::from(free_share(load)) << 16 | u32::from(tie_breaker)
}

/// The score of an agent for bin-packing: the highest load wins. Gives the same order as the points of
/// [`Scorer`](super::scorer::Scorer).
pub(super) fn binpack_score(load: u64, tie_breaker: u16) -> u32 {
    u32::try_from(load.min(1_000_000) / 100).unwrap_or(0) << 16 | u32::from(tie_breaker)
}

/// The free share of an agent with this load, as a fraction of `u16::MAX`.
fn free_share(load: u64) -> u16 {
    let free = 1_000_000_u64.saturating_sub(load) * u64::from(u16::MAX) / 1_000_000;
    u16::try_from(free).unwrap_or(u16::MAX)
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
