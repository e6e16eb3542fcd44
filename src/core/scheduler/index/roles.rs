//! The limits and shares of roles during one cycle, with its placements counted.

use std::collections::BTreeMap;

use crate::domain::{AppId, Resources, group_role, role_and_parents};
use crate::state::ClusterState;

/// The part of the cluster, in millionths, that a role gets before shares are compared again. Comparing them after each
/// instance would start too many searches in a large cluster.
const TURN_SHARE: u64 = 10_000;

pub(super) struct Roles<'a> {
    state: &'a ClusterState,
    /// Includes nested roles.
    placed: BTreeMap<String, Resources>,
}

impl<'a> Roles<'a> {
    pub(super) fn new(state: &'a ClusterState) -> Self {
        Self { state, placed: BTreeMap::new() }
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
            let left = limit.left().minus(self.placed(limit.role).amount(limit.kind));
            left.thousandths().checked_div(size.amount(limit.kind).thousandths())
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
        for role in role_and_parents(group_role(owner.owner())) {
            let placed = self.placed.entry(role.to_owned()).or_default();
            *placed = placed.plus(&all);
        }
    }
}

fn to_count(limit: Option<u64>) -> usize {
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}
