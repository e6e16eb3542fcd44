//! What each role uses, what its limits leave, and its share of the cluster.

use std::fmt;

use super::{AgentAvailability, ClusterState, InstanceRow, Table, TaskRow};
use crate::domain::{
    AgentId, InstanceId, Limit, Owner, Quota, ResourceKind, Resources, RunSpec, Scalar, Violation,
    group_role, role_and_parents,
};

/// Derived from `instances` and `agents`. Amounts have no ports.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RoleUsage {
    /// Of reachable agents.
    capacity: Resources,
    /// Includes nested roles. A role that uses nothing has no row.
    by_role: Table<String, Resources>,
    /// What each instance contributes to `by_role`.
    by_instance: Table<InstanceId, (String, Resources)>,
}

/// The limit of one role for one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleLimit<'a> {
    pub role: &'a str,
    pub kind: ResourceKind,
    pub limit: Scalar,
    /// Above `limit` if that was lowered, or if a lost agent has returned.
    pub used: Scalar,
}

/// A launch would take a role above its limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaExceeded {
    /// The role of the task, or one of its parents.
    pub role: String,
    pub kind: ResourceKind,
    pub requested: Scalar,
    pub used: Scalar,
    pub limit: Scalar,
}

impl RoleLimit<'_> {
    pub fn left(&self) -> Scalar {
        self.limit.minus(self.used)
    }
}

impl fmt::Display for QuotaExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, kind, requested, used, limit } = self;
        write!(
            f,
            "role {role} uses {used} of its quota of {limit} {}, and {requested} are requested",
            kind.unit()
        )
    }
}

impl RoleUsage {
    fn set(&mut self, id: &InstanceId, usage: Option<(String, Resources)>) {
        if self.by_instance.get(id).map(|known| &**known) == usage.as_ref() {
            return;
        }
        if let Some(known) = self.by_instance.remove(id) {
            self.change(&known.0, |used| used.minus(&known.1));
        }
        if let Some(usage) = usage {
            self.change(&usage.0, |used| used.plus(&usage.1));
            self.by_instance.insert(id.clone(), usage);
        }
    }

    fn change(&mut self, role: &str, change: impl Fn(&Resources) -> Resources) {
        let nothing = Resources::default();
        for role in role_and_parents(role) {
            let used = change(self.by_role.get(role).map_or(&nothing, |used| &**used));
            if used == nothing {
                self.by_role.remove(role);
            } else if let Some(known) = self.by_role.get_mut(role) {
                *known = used;
            } else {
                self.by_role.insert(role.to_owned(), used);
            }
        }
    }
}

impl ClusterState {
    /// The role for which the task of an instance counts.
    pub fn role_of<'a>(&'a self, instance: &'a InstanceRow) -> &'a str {
        match instance.owner() {
            owner @ (Owner::App(_) | Owner::Run(_)) => group_role(owner),
            Owner::Framework(_) => {
                self.app_version_of(instance).map_or(crate::domain::ANY_ROLE, |version| &version.spec.role)
            }
        }
    }

    /// Otherwise nothing is counted, so that launches cost nothing more.
    fn needs_role_usage(&self) -> bool {
        !self.quotas.is_empty() || !self.frameworks.is_empty()
    }

    /// What the tasks of a role and of its nested roles use. Nothing while no quota or framework needs to know.
    pub fn role_usage(&self, role: &str) -> Resources {
        let used = self.roles.as_ref().and_then(|roles| roles.by_role.get(role));
        used.map(|used| Resources::clone(used)).unwrap_or_default()
    }

    /// The roles for which [`ClusterState::role_usage`] has anything, in the order of their names.
    pub fn roles_in_use(&self) -> impl Iterator<Item = (&str, &Resources)> {
        let rows = self.roles.iter().flat_map(|roles| roles.by_role.iter());
        rows.map(|(role, used)| (role.as_str(), &**used))
    }

    pub fn role_weight(&self, role: &str) -> Scalar {
        self.quotas.get(role).map_or(Quota::default().weight, |quota| quota.weight)
    }

    /// The resources of all reachable agents, while roles are counted.
    pub fn shared_capacity(&self) -> Resources {
        self.roles.as_ref().map(|roles| roles.capacity.clone()).unwrap_or_default()
    }

    /// The largest part of the cluster's CPUs, memory and disk space that `amounts` are, in millionths. GPUs are too rare
    /// to count.
    pub fn dominant_share(&self, amounts: &Resources) -> u64 {
        let capacity = self.shared_capacity();
        let kinds = [ResourceKind::Cpus, ResourceKind::Mem, ResourceKind::Disk].into_iter();
        let part = |kind| scale(amounts.amount(kind).thousandths(), 1_000_000, capacity.amount(kind));
        kinds.map(part).max().unwrap_or(0)
    }

    /// The [dominant share](Self::dominant_share) of a role, divided by its weight. The smallest is served first.
    pub fn role_share(&self, role: &str) -> u64 {
        self.role_share_with(role, &Resources::default())
    }

    /// [`ClusterState::role_share`] if the role used `more`, too.
    pub fn role_share_with(&self, role: &str, more: &Resources) -> u64 {
        scale(self.dominant_share(&self.role_usage(role).plus(more)), 1_000, self.role_weight(role))
    }

    /// The limits that apply to a task of `role`: its own, then those of its parents.
    pub fn role_limits<'a>(&'a self, role: &'a str) -> impl Iterator<Item = RoleLimit<'a>> {
        let quotas = role_and_parents(role).filter_map(|role| Some((role, self.quotas.get(role)?)));
        quotas.flat_map(|(role, quota)| {
            let used = self.role_usage(role);
            ResourceKind::ALL.into_iter().filter_map(move |kind| {
                Some(RoleLimit { role, kind, limit: quota.limit(kind)?, used: used.amount(kind) })
            })
        })
    }

    /// The highest priority that a deployer may give in `role`. The nearest quota decides.
    pub fn max_priority(&self, role: &str) -> i32 {
        role_and_parents(role).find_map(|role| self.quotas.get(role)).map_or(0, |quota| quota.max_priority)
    }

    /// A quota counts what tasks request. These are the places in `spec` that let a task of `role` use more memory than that.
    pub fn memory_beyond_quota(&self, role: &str, spec: &RunSpec) -> Vec<Violation> {
        let Some(RoleLimit { role, .. }) = self.role_limits(role).find(|it| it.kind == ResourceKind::Mem)
        else {
            return Vec::new();
        };
        let check = |spec: &RunSpec| {
            let (path, expected) = match spec.limits.mem {
                Some(Limit::Amount(limit)) if limit <= spec.mem && limit > Scalar::ZERO => return None,
                None if spec.mem > Scalar::ZERO => return None,
                Some(_) => ("/resourceLimits/mem", "must not be above mem"),
                None => ("/mem", "must be above 0"),
            };
            Some(Violation::new(path, format!("{expected}, since role {role} has a quota of memory")))
        };
        match &spec.pod {
            None => Vec::from_iter(check(spec)),
            Some(pod) => {
                let containers = pod.containers.iter().enumerate();
                containers
                    .filter_map(|(at, it)| Some(check(&it.spec)?.below(&format!("/containers({at})"))))
                    .collect()
            }
        }
    }

    /// The part of `offered` that the limits of a role allow. Ports have no limit.
    pub fn cut_to_quota(&self, role: &str, offered: &Resources) -> Resources {
        let mut allowed = offered.clone();
        for limit in self.role_limits(role) {
            let amount = allowed.amount_mut(limit.kind);
            *amount = limit.left().min(*amount);
        }
        allowed
    }

    /// # Errors
    /// If `more` would take the role, or one of its parents, above a limit.
    pub fn check_quota(&self, role: &str, more: &Resources) -> Result<(), QuotaExceeded> {
        let Some(exceeded) = self.role_limits(role).find(|it| more.amount(it.kind) > it.left()) else {
            return Ok(());
        };
        let RoleLimit { role, kind, limit, used } = exceeded;
        Err(QuotaExceeded { role: role.to_owned(), kind, requested: more.amount(kind), used, limit })
    }

    /// A task on a lost agent stops counting when it is replaced. Otherwise a role at its limit would never recover.
    fn usage_of(&self, row: &InstanceRow) -> Option<(String, Resources)> {
        let task = row.occupying_task().filter(|task| !(task.is_live() && is_given_up(row, task)))?;
        Some((self.role_of(row).to_owned(), task.resources.without_ports()))
    }

    /// Must follow each change of what an instance occupies. Calling it again changes nothing.
    pub(super) fn update_role_usage(&mut self, id: &InstanceId) {
        if self.roles.is_none() {
            return;
        }
        let usage = self.instances.get(id).and_then(|row| self.usage_of(row));
        if let Some(roles) = &mut self.roles {
            roles.set(id, usage);
        }
    }

    /// What an agent contributes to [`ClusterState::shared_capacity`].
    pub(super) fn capacity_of(&self, agent: &AgentId) -> Resources {
        let row = self.agents.get(agent).filter(|row| row.availability == AgentAvailability::Registered);
        row.map(|row| row.info.totals.without_ports()).unwrap_or_default()
    }

    /// Must follow each change of an agent's registration. `before` is what [`ClusterState::capacity_of`] returned then.
    pub(super) fn update_shared_capacity(&mut self, agent: &AgentId, before: &Resources) {
        let after = self.capacity_of(agent);
        if let Some(roles) = &mut self.roles {
            roles.capacity = roles.capacity.minus(before).plus(&after);
        }
    }

    /// Starts or stops counting, if the need for it has changed.
    pub(super) fn update_role_tracking(&mut self) {
        if self.needs_role_usage() != self.roles.is_some() {
            self.roles = self.count_role_usage();
        }
    }

    /// Reads all agents and instances.
    pub(super) fn count_role_usage(&self) -> Option<RoleUsage> {
        let mut roles = self.needs_role_usage().then(RoleUsage::default)?;
        for (agent, _) in self.agents.iter() {
            roles.capacity = roles.capacity.plus(&self.capacity_of(agent));
        }
        self.instances.iter().for_each(|(id, row)| roles.set(id, self.usage_of(row)));
        Some(roles)
    }

    pub(super) fn set_quota(&mut self, role: &str, quota: Option<&Quota>) {
        if let Some(quota) = quota {
            self.quotas.insert(role.to_owned(), *quota);
        } else {
            self.quotas.remove(role);
        }
    }
}

fn is_given_up(row: &InstanceRow, task: &TaskRow) -> bool {
    task.unreachable_since.is_some() && (task.inactive || row.expunged)
}

/// `value * factor / divisor`, with the divisor in thousandths. 0 if that is 0.
fn scale(value: u64, factor: u64, divisor: Scalar) -> u64 {
    let scaled = (u128::from(value) * u128::from(factor)).checked_div(divisor.thousandths().into());
    scaled.map_or(0, |scaled| u64::try_from(scaled).unwrap_or(u64::MAX))
}
