//! The limits and shares of roles during one cycle, with its placements counted.

use std::collections::BTreeMap;

use super::held_room::Hold;
use crate::domain::{AppId, Resources, Scalar, group_role, role_and_parents};
use crate::state::{ClusterState, RoleLimit};

/// The part of the cluster, in millionths, that a role gets before shares are compared again. Comparing them after each
/// instance would start too many searches in a large cluster.
const TURN_SHARE: u64 = 10_000;

pub(super) struct Roles<'a> {
    state: &'a ClusterState,
    /// Includes nested roles.
    placed: BTreeMap<String, Resources>,
    /// The quota that is held for each app.
    held: BTreeMap<AppId, Resources>,
    /// The same by role, including nested roles.
    held_by_role: BTreeMap<String, Resources>,
}

impl<'a> Roles<'a> {
    pub(super) fn new(state: &'a ClusterState, holds: &[Hold]) -> Self {
        let mut roles =
            Self { state, placed: BTreeMap::new(), held: BTreeMap::new(), held_by_role: BTreeMap::new() };
        holds.iter().for_each(|hold| roles.hold(hold));
        roles
    }

    pub(super) fn hold(&mut self, hold: &Hold) {
        self.change_held(&hold.app, |held| held.plus(&hold.resources));
    }

    fn change_held(&mut self, owner: &AppId, change: impl Fn(&Resources) -> Resources) {
        let own = self.held.entry(owner.clone()).or_default();
        let after = change(own);
        for role in role_and_parents(group_role(owner.owner())) {
            let held = self.held_by_role.entry(role.to_owned()).or_default();
            *held = held.minus(own).plus(&after);
        }
        *own = after;
    }

    /// What a limit leaves for `owner`.
    fn left(&self, owner: &AppId, limit: &RoleLimit<'_>) -> Scalar {
        let amount = |held: Option<&Resources>| held.map_or(Scalar::ZERO, |held| held.amount(limit.kind));
        let for_others = amount(self.held_by_role.get(limit.role)).minus(amount(self.held.get(owner)));
        limit.left().minus(amount(self.placed.get(limit.role))).minus(for_others)
    }

    /// The part of `size` that the limits allow, without ports.
    pub(super) fn cut(&self, owner: &AppId, size: &Resources) -> Resources {
        let mut part = size.without_ports();
        for limit in self.state.role_limits(group_role(owner.owner())) {
            let amount = part.amount_mut(limit.kind);
            *amount = self.left(owner, &limit).min(*amount);
        }
        part
    }

    /// Whether the limits allow `size` once each role has given up what `freed` returns for it.
    pub(super) fn allows_after(
        &self,
        owner: &AppId,
        size: &Resources,
        freed: impl Fn(&str) -> Resources,
    ) -> bool {
        self.state.role_limits(group_role(owner.owner())).all(|limit| {
            let lacking = size.amount(limit.kind).minus(self.left(owner, &limit));
            let excess = limit.used.minus(limit.limit);
            lacking == Scalar::ZERO || lacking.plus(excess) <= freed(limit.role).amount(limit.kind)
        })
    }

    pub(super) fn has_quotas(&self) -> bool {
        !self.state.quotas.is_empty()
    }

    /// The role by whose share the instances of `owner` are ordered: that of its top-level group.
    pub(super) fn top_level(owner: &AppId) -> &str {
        let role = group_role(owner.owner());
        role.split('/').next().unwrap_or(role)
    }

    pub(super) fn share(&self, role: &str) -> u64 {
        self.state.role_share_with(role, &self.placed(role))
    }

    fn placed(&self, role: &str) -> Resources {
        self.placed.get(role).cloned().unwrap_or_default()
    }

    /// How many more instances of this size the limits allow.
    pub(super) fn allowed(&self, owner: &AppId, size: &Resources) -> usize {
        if !self.has_quotas() {
            return usize::MAX;
        }
        let counts = self.state.role_limits(group_role(owner.owner())).filter_map(|limit| {
            self.left(owner, &limit).thousandths().checked_div(size.amount(limit.kind).thousandths())
        });
        to_count(counts.min())
    }

    /// How many instances of this size are placed before shares are compared again.
    pub(super) fn turn(&self, size: &Resources) -> usize {
        if !self.has_quotas() {
            return usize::MAX;
        }
        to_count(TURN_SHARE.checked_div(self.state.dominant_share(size))).max(1)
    }

    pub(super) fn record(&mut self, owner: &AppId, size: &Resources, instances: usize) {
        if !self.has_quotas() {
            return;
        }
        let all = (0..instances).fold(Resources::default(), |sum, _| sum.plus(size));
        if self.held.contains_key(owner) {
            self.change_held(owner, |held| held.minus(&all));
        }
        for role in role_and_parents(group_role(owner.owner())) {
            let placed = self.placed.entry(role.to_owned()).or_default();
            *placed = placed.plus(&all);
        }
    }
}

fn to_count(limit: Option<u64>) -> usize {
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}
