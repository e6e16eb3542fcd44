//! Roles, and the static reservations of agents for them.
//!
//! Resources without a reservation have role `*`; every app that accepts `*` may use them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::resources::{PortRanges, ResourceKind, Resources, Scalar};

/// The role of unreserved resources.
pub const ANY_ROLE: &str = "*";

/// Longest name of a role, in bytes.
pub const ROLE_BYTES_MAX: usize = 128;

/// Reserved resources by role. Never contains `*`.
pub type Reserved = BTreeMap<String, Resources>;

/// Returns an error message if a role name is invalid. Source: Mesos, "Roles".
pub fn role_error(name: &str) -> Option<&'static str> {
    if name.is_empty() {
        return Some("a role's name must not be empty");
    }
    if name.len() > ROLE_BYTES_MAX {
        return Some("a role's name must not be longer than 128 bytes");
    }
    if matches!(name, "." | "..") || name.starts_with('-') {
        return Some("a role must not be called . or .. nor begin with -");
    }
    let is_bad = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | '(' | ')' | ';' | '*');
    let is_good = name == ANY_ROLE || !name.contains(is_bad);
    (!is_good).then_some("a role's name must not contain spaces, control characters or any of / ( ) ; *")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedRoles {
    /// Whether unreserved resources are accepted.
    pub unreserved: bool,
    /// Roles whose reserved resources are accepted.
    pub roles: BTreeSet<String>,
}

impl AcceptedRoles {
    pub fn of<'a>(roles: impl IntoIterator<Item = &'a str>) -> Self {
        let mut roles: BTreeSet<String> = roles.into_iter().map(str::to_owned).collect();
        let unreserved = roles.remove(ANY_ROLE);
        Self { unreserved, roles }
    }

    pub fn contains(&self, role: &str) -> bool {
        if role == ANY_ROLE { self.unreserved } else { self.roles.contains(role) }
    }

    /// For example `*, db`.
    pub fn list(&self) -> String {
        let any = self.unreserved.then_some(ANY_ROLE);
        any.into_iter().chain(self.roles.iter().map(String::as_str)).collect::<Vec<_>>().join(", ")
    }
}

pub fn sum(reserved: &Reserved) -> Resources {
    reserved.values().fold(Resources::default(), |sum, part| sum.plus(part))
}

/// Adds `more` to `to`, role by role.
pub fn add(to: &mut Reserved, more: &Reserved) {
    for (role, part) in more {
        let entry = to.entry(role.clone()).or_default();
        *entry = entry.plus(part);
    }
}

/// Subtracts `less` from `from`, role by role, and removes empty roles.
pub fn subtract(from: &mut Reserved, less: &Reserved) {
    for (role, part) in less {
        if let Some(entry) = from.get_mut(role) {
            *entry = entry.minus(part);
        }
    }
    from.retain(|_, left| *left != Resources::default());
}

/// Free resources of an agent by reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourcePools {
    pub unreserved: Resources,
    /// Contains every role that has a reservation, even if nothing of it is free.
    pub reserved: Reserved,
}

impl ResourcePools {
    /// Computes the pools of an agent with `totals`, of which `reserved` is reserved. Tasks use `used`, of which
    /// `reserved_part` came from reservations; other processes use the ports `held`.
    ///
    /// An agent may have restarted with fewer resources than its tasks use. What tasks use beyond their
    /// role's reservation counts as unreserved. Any remaining shortage reduces the other reservations in the
    /// order of their names. So nothing is offered twice.
    pub fn of(
        totals: &Resources,
        reserved: &Reserved,
        used: &Resources,
        reserved_part: &Reserved,
        held: &PortRanges,
    ) -> Self {
        let taken_ports = used.ports.plus(held);
        // For one kind of resource: free amounts by role, and the free unreserved amount.
        let free_amounts = |kind: ResourceKind| {
            let sum =
                |parts: &Reserved| parts.values().fold(Scalar::ZERO, |sum, part| sum.plus(part.amount(kind)));
            let part =
                |parts: &Reserved, role: &str| parts.get(role).map_or(Scalar::ZERO, |part| part.amount(kind));
            let excess = reserved_part.iter().fold(Scalar::ZERO, |sum, (role, used)| {
                sum.plus(used.amount(kind).minus(part(reserved, role)))
            });
            let unreserved_total = totals.amount(kind).minus(sum(reserved));
            let unreserved_used = used.amount(kind).minus(sum(reserved_part)).plus(excess);
            let mut shortage = unreserved_used.minus(unreserved_total);
            let free_by_role = reserved.iter().map(|(role, total)| {
                let free = total.amount(kind).minus(part(reserved_part, role));
                let reduction = free.min(shortage);
                shortage = shortage.minus(reduction);
                free.minus(reduction)
            });
            (free_by_role.collect::<Vec<Scalar>>(), unreserved_total.minus(unreserved_used))
        };
        let [cpus, mem, disk, gpus] = ResourceKind::ALL.map(free_amounts);
        let mut pools = Self {
            unreserved: Resources {
                cpus: cpus.1,
                mem: mem.1,
                disk: disk.1,
                gpus: gpus.1,
                ports: totals.ports.minus(&taken_ports),
            },
            reserved: Reserved::new(),
        };
        let amounts = cpus.0.into_iter().zip(mem.0).zip(disk.0.into_iter().zip(gpus.0));
        for ((role, part), ((cpus, mem), (disk, gpus))) in reserved.iter().zip(amounts) {
            pools.unreserved.ports = pools.unreserved.ports.minus(&part.ports);
            let ports = part.ports.minus(&taken_ports);
            pools.reserved.insert(role.clone(), Resources { cpus, mem, disk, gpus, ports });
        }
        pools
    }

    /// Free resources that an app with these accepted roles may use.
    pub fn available_to(&self, accepted: &AcceptedRoles) -> Resources {
        let none = Resources::default();
        let start = if accepted.unreserved { self.unreserved.clone() } else { none };
        let parts = self.reserved.iter().filter(|(role, _)| accepted.roles.contains(*role));
        parts.fold(start, |sum, (_, part)| sum.plus(part))
    }

    /// Like [`Self::available_to`]. For agents without reservations, `pools` is `None` and `available` has their
    /// free resources.
    pub fn available_of<'a>(
        pools: Option<&Self>,
        available: &'a Resources,
        accepted: &AcceptedRoles,
    ) -> Cow<'a, Resources> {
        match pools {
            Some(pools) => Cow::Owned(pools.available_to(accepted)),
            None if accepted.unreserved => Cow::Borrowed(available),
            None => Cow::Owned(Resources::default()),
        }
    }

    /// The part of `need` to take from each reservation: accepted roles in the order of their names, before
    /// unreserved resources. One amount may come from several roles. Requires that
    /// [`ResourcePools::available_to`] contains `need`. Source: Mesos `Resources::find`.
    pub fn split_reserved(&self, need: &Resources, accepted: &AcceptedRoles) -> Reserved {
        let mut left = need.clone();
        let mut reserved_part = Reserved::new();
        for (role, pool) in self.reserved.iter().filter(|(role, _)| accepted.roles.contains(*role)) {
            let part = Resources {
                cpus: left.cpus.min(pool.cpus),
                mem: left.mem.min(pool.mem),
                disk: left.disk.min(pool.disk),
                gpus: left.gpus.min(pool.gpus),
                ports: left.ports.minus(&left.ports.minus(&pool.ports)),
            };
            left = left.minus(&part);
            if part != Resources::default() {
                reserved_part.insert(role.clone(), part);
            }
        }
        reserved_part
    }

    /// Whether `resources` are free, with `reserved_part` from reservations and the rest unreserved.
    pub fn contains(&self, resources: &Resources, reserved_part: &Reserved) -> bool {
        let sum = sum(reserved_part);
        let has_parts = reserved_part
            .iter()
            .all(|(role, part)| self.reserved.get(role).is_some_and(|pool| pool.contains(part)));
        has_parts && resources.contains(&sum) && self.unreserved.contains(&resources.minus(&sum))
    }

    pub fn take(&mut self, resources: &Resources, reserved_part: &Reserved) {
        self.unreserved = self.unreserved.minus(&resources.minus(&sum(reserved_part)));
        for (role, part) in reserved_part {
            if let Some(pool) = self.reserved.get_mut(role) {
                *pool = pool.minus(part);
            }
        }
    }

    /// Whether `other` has more of any resource.
    pub fn has_less_than(&self, other: &Self) -> bool {
        let none = Resources::default();
        !self.unreserved.contains(&other.unreserved)
            || other
                .reserved
                .iter()
                .any(|(role, pool)| !self.reserved.get(role).unwrap_or(&none).contains(pool))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cpus(amount: u64) -> Resources {
        Resources { cpus: Scalar::from_thousandths(amount), ..Resources::default() }
    }

    fn with_ports(amount: u64, from: u16, to: u16) -> Resources {
        Resources { ports: PortRanges::new([(from, to)]), ..cpus(amount) }
    }

    fn by_role(parts: &[(&str, u64)]) -> Reserved {
        parts.iter().map(|(role, amount)| ((*role).to_owned(), cpus(*amount))).collect()
    }

    /// Checks the free CPUs as `(unreserved, by role)`.
    #[track_caller]
    fn check(
        (totals, reserved): (u64, &[(&str, u64)]),
        (used, reserved_part): (u64, &[(&str, u64)]),
        (unreserved, pools): (u64, &[(&str, u64)]),
    ) {
        let held = PortRanges::default();
        let got =
            ResourcePools::of(&cpus(totals), &by_role(reserved), &cpus(used), &by_role(reserved_part), &held);
        assert_eq!(got, ResourcePools { unreserved: cpus(unreserved), reserved: by_role(pools) });
    }

    #[test]
    fn recomputes_free_pools_after_reservations_change() {
        check((10, &[("db", 4)]), (5, &[("db", 3)]), (4, &[("db", 1)]));
        // Tasks use more than their role's reservation: the rest counts as unreserved.
        check((10, &[("db", 2)]), (5, &[("db", 3)]), (5, &[("db", 0)]));
        // The role no longer has a reservation.
        check((10, &[("ml", 2)]), (5, &[("db", 3)]), (3, &[("ml", 2)]));
        // More unreserved resources are used than exist: reservations shrink in the order of their names.
        check((6, &[("db", 2), ("ml", 2)]), (5, &[]), (0, &[("db", 0), ("ml", 1)]));
        check((2, &[("db", 2)]), (9, &[("db", 5)]), (0, &[("db", 0)]));
    }

    #[test]
    fn takes_reserved_resources_before_unreserved_ones() {
        let pools = ResourcePools { unreserved: cpus(4), reserved: by_role(&[("db", 2), ("ml", 1)]) };
        let accepted = |roles: &[&str]| AcceptedRoles::of(roles.iter().copied());
        assert_eq!(pools.split_reserved(&cpus(3), &accepted(&["*", "db"])), by_role(&[("db", 2)]));
        assert_eq!(pools.split_reserved(&cpus(1), &accepted(&["*", "db"])), by_role(&[("db", 1)]));
        assert_eq!(pools.split_reserved(&cpus(1), &accepted(&["*"])), by_role(&[]));
        assert_eq!(
            pools.split_reserved(&cpus(3), &accepted(&["db", "ml"])),
            by_role(&[("db", 2), ("ml", 1)])
        );
        assert_eq!(pools.available_to(&accepted(&["*", "ml"])), cpus(5));
        assert_eq!(pools.available_to(&accepted(&["other"])), cpus(0));
    }

    #[test]
    fn assigns_each_port_to_one_role() {
        let reserved = Reserved::from([("db".to_owned(), with_ports(0, 5_000, 5_004))]);
        let totals =
            Resources { ports: PortRanges::new([(5_000, 5_004), (31_000, 31_004)]), ..Resources::default() };
        let used = with_ports(0, 5_001, 5_001);
        let held = PortRanges::of([31_000]);
        let pools = ResourcePools::of(&totals, &reserved, &used, &Reserved::new(), &held);
        assert_eq!(pools.unreserved.ports.to_string(), "[31001-31004]");
        assert_eq!(pools.reserved["db"].ports.to_string(), "[5000-5000,5002-5004]");
        let need = Resources { ports: PortRanges::of([5_000, 31_004]), ..Resources::default() };
        let reserved_part = pools.split_reserved(&need, &AcceptedRoles::of(["*", "db"]));
        assert_eq!(reserved_part["db"].ports.to_string(), "[5000-5000]");
        assert!(pools.contains(&need, &reserved_part));
        assert!(!pools.contains(&need, &Reserved::new()), "port 5000 is reserved for db");
    }

    #[test]
    fn validates_role_names() {
        for good in ["*", "db", "slave_public", "a.b", "x-y"] {
            assert_eq!(role_error(good), None, "{good:?}");
        }
        for bad in ["", ".", "..", "-a", "a b", "a/b", "a(b", "a*", "a\n", &"x".repeat(129)] {
            assert!(role_error(bad).is_some(), "{bad:?}");
        }
    }

    prop_compose! {
        fn any_parts()(parts in proptest::collection::btree_map("[a-c]", 0u64..9, 0..4)) -> Reserved {
            parts.into_iter().map(|(role, amount)| (role, cpus(amount))).collect()
        }
    }

    proptest! {
        /// The pools add up to the agent's free resources, and contain everything that is taken from them.
        #[test]
        fn keeps_pool_totals_consistent_after_taking_resources(
            reserved in any_parts(), more in 0u64..9, used in any_parts(), plain in 0u64..9,
            need in 0u64..12, roles in proptest::collection::btree_set("[a-d*]", 0..4),
        ) {
            let totals = sum(&reserved).plus(&cpus(more));
            let all_used = sum(&used).plus(&cpus(plain));
            let held = PortRanges::default();
            let mut pools = ResourcePools::of(&totals, &reserved, &all_used, &used, &held);
            let all = sum(&pools.reserved).plus(&pools.unreserved);
            prop_assert_eq!(&all, &totals.minus(&all_used));
            let accepted = AcceptedRoles::of(roles.iter().map(String::as_str));
            let open = pools.available_to(&accepted);
            if open.contains(&cpus(need)) {
                let reserved_part = pools.split_reserved(&cpus(need), &accepted);
                prop_assert!(reserved_part.keys().all(|role| accepted.contains(role)));
                prop_assert!(pools.contains(&cpus(need), &reserved_part));
                prop_assert!(accepted.unreserved || sum(&reserved_part) == cpus(need));
                let before = pools.clone();
                pools.take(&cpus(need), &reserved_part);
                prop_assert_eq!(sum(&pools.reserved).plus(&pools.unreserved), all.minus(&cpus(need)));
                prop_assert_eq!(pools.has_less_than(&before), need > 0);
                prop_assert!(!before.has_less_than(&pools));
            }
        }
    }
}
