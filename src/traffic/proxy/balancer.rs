//! Chooses the instance for a request.
//!
//! Weights determine the share of each group of instances with equal weight. Within a group, two instances are
//! considered, and the one with fewer open requests is chosen.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::upstream::Upstream;

/// Multiples of this number, modulo 2^64, are spread evenly. Source: the golden ratio.
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
/// How often an instance is chosen by weight and turn, before any usable one is taken.
const DRAWS_MAX: usize = 8;

#[derive(Default)]
pub struct Balancer {
    groups: Vec<Group>,
    /// Instances with weight 0.
    backups: Vec<Arc<Upstream>>,
    total_weight: u64,
    counter: AtomicU64,
}

/// Instances with equal weight.
struct Group {
    /// Sum of the weights of this group and the ones before.
    weight_end: u64,
    upstreams: Vec<Arc<Upstream>>,
    counter: AtomicU64,
}

impl Balancer {
    /// Instances with weight 0 get only requests that all others have refused.
    pub fn new(mut upstreams: Vec<(u32, Arc<Upstream>)>) -> Self {
        let backups = upstreams.extract_if(.., |(weight, _)| *weight == 0).map(|(_, it)| it).collect();
        upstreams.sort_by_key(|(weight, _)| *weight);
        let mut total_weight = 0;
        let groups = upstreams.chunk_by(|(a, _), (b, _)| a == b).map(|group| {
            total_weight += group.iter().map(|(weight, _)| u64::from(*weight)).sum::<u64>();
            let upstreams = group.iter().map(|(_, upstream)| Arc::clone(upstream)).collect();
            Group { weight_end: total_weight, upstreams, counter: AtomicU64::new(0) }
        });
        Self { groups: groups.collect(), backups, total_weight, counter: AtomicU64::new(0) }
    }

    /// Returns `None` if there are no instances besides those in `tried`.
    pub fn choose(&self, tried: &[Arc<Upstream>]) -> Option<&Arc<Upstream>> {
        let is_untried = |upstream: &Arc<Upstream>| !tried.iter().any(|it| Arc::ptr_eq(it, upstream));
        for _ in 0..DRAWS_MAX {
            let preferred = self.choose_group().and_then(Group::choose);
            if preferred.is_some_and(|it| is_untried(it) && !it.is_avoided()) {
                return preferred;
            }
        }
        let weighted = self.groups.iter().flat_map(|group| &group.upstreams).map(|it| (false, it));
        let all = weighted.chain(self.backups.iter().map(|it| (true, it)));
        let untried = all.filter(|(_, it)| is_untried(it));
        let best = untried.min_by_key(|(is_backup, it)| (it.is_avoided(), *is_backup, it.open_requests()));
        best.map(|(_, upstream)| upstream)
    }

    /// The instance of a session, while it gets a share of the requests and can be reached.
    pub fn find(&self, key: u64) -> Option<&Arc<Upstream>> {
        self.groups.iter().flat_map(|group| &group.upstreams).find(|it| it.key == key && !it.is_avoided())
    }

    fn choose_group(&self) -> Option<&Group> {
        if let [group] = self.groups.as_slice() {
            return Some(group);
        }
        let position = scale(next(&self.counter), self.total_weight);
        self.groups.iter().find(|group| position < group.weight_end)
    }
}

impl Group {
    fn choose(&self) -> Option<&Arc<Upstream>> {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        let count = self.upstreams.len() as u64;
        let at = |index: u64| self.upstreams.get(usize::try_from(index % count.max(1)).ok()?);
        let first = at(counter)?;
        if count == 1 || first.open_requests() == 0 {
            return Some(first);
        }
        let other = at(counter + 1 + scale(counter.wrapping_mul(SPREAD), count - 1))?;
        Some(if other.open_requests() < first.open_requests() { other } else { first })
    }
}

fn next(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Ordering::Relaxed).wrapping_mul(SPREAD)
}

/// Maps `value` from the whole range of `u64` to `0..end`.
fn scale(value: u64, end: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(end)) >> 64;
    u64::try_from(scaled).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use platformd_core::domain::TaskId;
    use platformd_core::protocol::Endpoint;

    fn upstream(port: u16, weight: u32) -> (u32, Arc<Upstream>) {
        let endpoint =
            Endpoint { task: TaskId::new(port.to_string()), host: "127.0.0.1".into(), port, weight };
        (weight, Arc::new(Upstream::new(80, endpoint, 1, Arc::default())))
    }

    fn count_choices(balancer: &Balancer, tried: &[Arc<Upstream>]) -> BTreeMap<u16, usize> {
        let mut counts = BTreeMap::new();
        for _ in 0..1_000 {
            *counts.entry(balancer.choose(tried).unwrap().endpoint.port).or_default() += 1;
        }
        counts
    }

    #[test]
    fn distributes_requests_by_weight() {
        let upstreams = vec![upstream(1, 45), upstream(2, 45), upstream(3, 10), upstream(4, 0)];
        let counts = count_choices(&Balancer::new(upstreams), &[]);
        assert_eq!(counts.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(counts[&1], counts[&2]);
        assert!(counts[&3].abs_diff(100) <= 5, "{counts:?}");
    }

    #[test]
    fn prefers_instances_with_fewer_open_requests() {
        let upstreams = vec![upstream(1, 1), upstream(2, 1), upstream(3, 1)];
        let _open: Vec<_> = (0..3).map(|_| upstreams[0].1.begin().unwrap()).collect();
        let counts = count_choices(&Balancer::new(upstreams), &[]);
        assert!(!counts.contains_key(&1), "{counts:?}");
    }

    #[test]
    fn uses_backups_only_if_no_other_instance_is_left() {
        let upstreams = vec![upstream(1, 0), upstream(2, 1)];
        let tried = [Arc::clone(&upstreams[1].1)];
        let balancer = Balancer::new(upstreams);
        assert_eq!(count_choices(&balancer, &[]).into_keys().collect::<Vec<_>>(), [2]);
        assert_eq!(count_choices(&balancer, &tried).into_keys().collect::<Vec<_>>(), [1]);
        assert!(Balancer::new(vec![upstream(1, 0)]).choose(&[]).is_some());
    }

    #[test]
    fn skips_tried_instances() {
        let upstreams = vec![upstream(1, 1), upstream(2, 100)];
        let tried = [Arc::clone(&upstreams[1].1)];
        let balancer = Balancer::new(upstreams);
        assert_eq!(count_choices(&balancer, &tried).into_keys().collect::<Vec<_>>(), [1]);
        let all = [tried[0].clone(), Arc::clone(balancer.choose(&tried).unwrap())];
        assert!(balancer.choose(&all).is_none());
        assert!(Balancer::default().choose(&[]).is_none());
    }
}
