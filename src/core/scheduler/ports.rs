//! Assigns host ports from an agent's free ranges.
//!
//! Dynamic ports are consecutive free ports. The first one is derived from the task id, so that the choice is
//! reproducible. Recently freed ports come last, because proxies and clients may still connect to the ended task there.
//! Ports that a definition names come after these, so that its app can start at any time.

use std::collections::{BTreeMap, BTreeSet};

use crate::domain::{AppId, PortDemand, PortRanges, RunSpec, TaskId, fingerprint};

/// The fixed host ports of all apps.
#[derive(Clone, Debug, Default)]
pub(super) struct NamedPorts {
    by_app: BTreeMap<AppId, BTreeSet<u16>>,
    /// Number of apps by port.
    counts: BTreeMap<u16, usize>,
}

impl NamedPorts {
    /// `spec` is `None` for a removed app.
    pub(super) fn set(&mut self, app: &AppId, spec: Option<&RunSpec>) {
        for port in self.by_app.remove(app).unwrap_or_default() {
            self.counts.entry(port).and_modify(|count| *count -= 1);
        }
        if let Some(ports) = spec.map(|spec| fixed(&spec.port_demands())).filter(|ports| !ports.is_empty()) {
            ports.iter().for_each(|port| *self.counts.entry(*port).or_default() += 1);
            self.by_app.insert(app.clone(), ports);
        }
    }

    pub(super) fn contains(&self, port: u16) -> bool {
        self.counts.get(&port).is_some_and(|count| *count > 0)
    }
}

pub(super) fn seed_of(task: &TaskId) -> u64 {
    fingerprint(task.as_str())
}

/// Fixed ports; two demands may name the same one (udp and tcp).
pub(super) fn fixed(demands: &[PortDemand]) -> BTreeSet<u16> {
    let fixed = demands.iter().filter_map(|demand| match demand {
        PortDemand::Exactly(port) => Some(*port),
        PortDemand::Any => None,
    });
    fixed.collect()
}

pub(super) fn dynamic_count(demands: &[PortDemand]) -> usize {
    demands.iter().filter(|demand| matches!(demand, PortDemand::Any)).count()
}

/// Number of different ports that the demands take.
pub(super) fn needed(demands: &[PortDemand]) -> usize {
    fixed(demands).len() + dynamic_count(demands)
}

/// Whether [`assign`] succeeds.
pub(super) fn fit(demands: &[PortDemand], available: &PortRanges) -> bool {
    if demands.is_empty() {
        return true;
    }
    let fixed = fixed(demands);
    let free = usize::try_from(available.count()).unwrap_or(usize::MAX);
    fixed.iter().all(|port| available.contains(*port)) && free >= needed(demands)
}

/// One port per demand, in the order of the demands; `None` if not all are available. `freed` are the recently freed
/// ports, oldest first.
pub(super) fn assign(
    demands: &[PortDemand],
    available: &PortRanges,
    freed: &[u16],
    is_named: &dyn Fn(u16) -> bool,
    seed: u64,
) -> Option<Vec<u16>> {
    if !fit(demands, available) {
        return None;
    }
    let fixed = fixed(demands);
    let free = if fixed.is_empty() { available.clone() } else { available.minus(&PortRanges::of(fixed)) };
    let unused = ports_from_seed(&free, seed).filter(|port| !freed.contains(port));
    let unnamed = unused.chain(freed.iter().copied().filter(|port| free.contains(*port)));
    let named = free.iter().filter(|port| is_named(*port));
    let mut dynamic = unnamed.filter(|port| !is_named(*port)).chain(named);
    let port_of = |demand: &PortDemand| match demand {
        PortDemand::Exactly(port) => Some(*port),
        PortDemand::Any => dynamic.next(),
    };
    demands.iter().map(port_of).collect()
}

/// Every free port once, in ascending order from a start that depends on the seed, wrapping around at the end.
fn ports_from_seed(free: &PortRanges, seed: u64) -> impl Iterator<Item = u16> + '_ {
    let count = free.count().max(1);
    let mut skipped = u32::try_from(seed % u64::from(count)).unwrap_or(0);
    let mut start = 0;
    for (from, to) in free.ranges() {
        let length = u32::from(*to) - u32::from(*from) + 1;
        if skipped < length {
            start = u32::from(*from) + skipped;
            break;
        }
        skipped -= length;
    }
    let ranges = free.ranges().iter().copied();
    let upper = ranges.clone().flat_map(move |(from, to)| u32::from(from).max(start)..=u32::from(to));
    let lower = ranges
        .take_while(move |(from, _)| u32::from(*from) < start)
        .flat_map(move |(from, to)| u32::from(from)..u32::from(to).saturating_add(1).min(start));
    upper.chain(lower).filter_map(|port| u16::try_from(port).ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::PortDemand::{Any, Exactly};
    use super::*;

    #[track_caller]
    fn check(demands: &[PortDemand], available: &[(u16, u16)], seed: u64, expected: Option<&[u16]>) {
        let available = PortRanges::new(available.iter().copied());
        assert_eq!(assign(demands, &available, &[], &|_| false, seed).as_deref(), expected);
    }

    #[test]
    fn assigns_consecutive_dynamic_ports_from_seed() {
        check(&[Any, Any], &[(10, 19)], 3, Some(&[13, 14]));
        check(&[Any, Any], &[(10, 19)], 19, Some(&[19, 10]));
        check(&[Any, Any, Any], &[(10, 11), (20, 21)], 1, Some(&[11, 20, 21]));
        check(&[], &[], 0, Some(&[]));
    }

    #[test]
    fn assigns_ports_of_ended_tasks_last() {
        let available = PortRanges::new([(10, 13)]);
        let assign = |demands: &[PortDemand], freed: &[u16]| {
            assign(demands, &available, freed, &|_| false, 1).unwrap()
        };
        assert_eq!(assign(&[Any, Any], &[11, 12]), [13, 10]);
        assert_eq!(assign(&[Any, Any, Any], &[9, 12, 11, 10]), [13, 12, 11]);
        assert_eq!(assign(&[Exactly(11), Any], &[11, 12]), [11, 13], "fixed ports have no alternative");
    }

    #[test]
    fn excludes_fixed_ports_from_dynamic_assignment() {
        check(&[Any, Exactly(13), Any], &[(10, 19)], 2, Some(&[12, 13, 14]));
        check(&[Exactly(13), Exactly(13)], &[(10, 19)], 0, Some(&[13, 13]));
        check(&[Exactly(9)], &[(10, 19)], 0, None);
        check(&[Exactly(10), Any], &[(10, 10)], 0, None);
    }

    #[test]
    fn assigns_ports_across_full_range() {
        check(&[Any], &[(0, 65535)], 65535, Some(&[65535]));
        check(&[Any, Any], &[(65534, 65535)], 1, Some(&[65535, 65534]));
    }

    proptest! {
        #[test]
        fn assigns_distinct_free_ports_for_all_demands(
            ranges in proptest::collection::vec((100u16..200, 100u16..200), 0..6),
            exact in proptest::collection::btree_set(100u16..200, 0..4), any in 0usize..20, seed in any::<u64>(),
            freed in proptest::collection::btree_set(100u16..200, 0..20),
        ) {
            let available = PortRanges::new(ranges);
            let mut demands: Vec<PortDemand> = exact.iter().map(|port| Exactly(*port)).collect();
            demands.extend((0..any).map(|_| Any));
            let freed: Vec<u16> = freed.into_iter().collect();
            let got = assign(&demands, &available, &freed, &|port| port % 7 == 0, seed);
            prop_assert_eq!(got.is_some(), fit(&demands, &available));
            if let Some(ports) = got {
                prop_assert_eq!(ports.len(), demands.len());
                prop_assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), ports.len());
                prop_assert!(ports.iter().all(|port| available.contains(*port)));
                prop_assert!(ports.iter().zip(&exact).all(|(got, expected)| got == expected));
            }
        }
    }
}
