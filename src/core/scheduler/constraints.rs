//! Checks an app's constraints against an agent's attributes and the app's other instances.

mod value_counts;

use self::value_counts::ValueCounts;
use crate::domain::{AgentInfo, AppVersion, Constraint, Operator, Pattern, attribute_value, is_hostname};
use crate::state::{AgentRow, ClusterState, InstanceRow, Placement, TaskRow};

/// Maximum number of values listed in a message.
const LISTED_VALUES_MAX: usize = 20;

/// The constraints of one version of an app, with its instances counted by attribute value. All must hold.
#[derive(Clone, Debug, Default)]
pub(super) struct ConstraintSet(Vec<CompiledConstraint>);

#[derive(Clone, Debug)]
struct CompiledConstraint {
    definition: Constraint,
    predicate: Predicate,
    counts: ValueCounts,
}

#[derive(Clone, Debug)]
pub(super) enum Predicate {
    /// Allows no agent, because the operand is invalid.
    Never,
    Unique,
    /// Requires this value. `None` requires the value of the instance that was placed first.
    Cluster(Option<String>),
    Like(Pattern),
    Unlike(Pattern),
    Is(String),
    MaxPer(u64),
    /// `GROUP_BY` with a number.
    Groups {
        groups: u64,
        instances: u64,
    },
    /// `GROUP_BY` without a number.
    Evenly,
}

impl ConstraintSet {
    /// `desired` is the app's desired number of instances.
    pub(super) fn without_instances(constraints: &[Constraint], desired: u32) -> Self {
        Self(
            constraints.iter().map(|constraint| CompiledConstraint::of(constraint, desired.into())).collect(),
        )
    }

    /// Counts the app's instances in `state`.
    pub(super) fn of(state: &ClusterState, app_version: &AppVersion) -> Self {
        let spec = &app_version.spec;
        if spec.constraints.is_empty() {
            return Self::default();
        }
        // Take the desired count from the current version: `app_version` may be older than the last scaling.
        let current = state.current(&app_version.app).unwrap_or(app_version);
        let mut set = Self::without_instances(&spec.constraints, current.spec.instances);
        let rows = state.app_instances(&app_version.app);
        let mut tasks: Vec<&TaskRow> = rows.filter_map(|row| counted_task_for(row, app_version)).collect();
        tasks.sort_by_key(|task| (task.staged_at, &task.id));
        for agent in tasks.into_iter().filter_map(|task| state.agents.get(&task.agent)) {
            set.add_instance(&agent.info);
        }
        set
    }

    /// Counts placements that are not recorded in `state` yet.
    pub(super) fn add_placements(
        &mut self,
        state: &ClusterState,
        app_version: &AppVersion,
        placements: &[Placement],
    ) {
        if self.0.is_empty() {
            return;
        }
        for placement in placements {
            let row = state.instances.get(&placement.instance);
            let is_own = row.is_some_and(|row| {
                row.app == app_version.app && row.version >= app_version.last_config_change
            });
            if let Some(agent) = state.agents.get(&placement.agent).filter(|_| is_own) {
                self.add_instance(&agent.info);
            }
        }
    }

    /// Counts one more instance on an agent.
    pub(super) fn add_instance(&mut self, agent: &AgentInfo) {
        for constraint in self.0.iter_mut().filter(|constraint| constraint.predicate.depends_on_instances()) {
            if let Some(value) = constraint.definition.attribute_value_of(agent) {
                constraint.counts.add(&value);
            }
        }
    }

    /// Removes one instance on an agent from the counts. Does not change which instance was placed first.
    pub(super) fn remove_instance(&mut self, agent: &AgentInfo) {
        for constraint in self.0.iter_mut().filter(|constraint| constraint.predicate.depends_on_instances()) {
            if let Some(value) = constraint.definition.attribute_value_of(agent) {
                constraint.counts.remove(&value);
            }
        }
    }

    /// Whether all constraints hold for one more instance on an agent.
    pub(super) fn allows(&self, agent: &AgentRow) -> bool {
        self.0.iter().all(|constraint| constraint.allows(agent))
    }

    /// How many instances too many an agent's values have. For `GROUP_BY` all count, so the largest group has the most.
    pub(super) fn crowding(&self, agent: &AgentInfo) -> u64 {
        let excess = |constraint: &CompiledConstraint| {
            let allowed = match constraint.predicate {
                Predicate::Unique => 1,
                Predicate::MaxPer(max) => max,
                Predicate::Groups { .. } | Predicate::Evenly => 0,
                _ => return None,
            };
            Some(
                constraint
                    .counts
                    .count(&constraint.definition.attribute_value_of(agent)?)
                    .saturating_sub(allowed),
            )
        };
        self.0.iter().filter_map(excess).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn counts_instances(&self) -> bool {
        self.0.iter().any(|constraint| constraint.predicate.depends_on_instances())
    }

    /// Whether every constraint that counts instances limits them per host. Then an instance that ends affects
    /// only its host, and a new instance makes no other agent eligible.
    pub(super) fn has_only_per_host_limits(&self) -> bool {
        self.0.iter().filter(|constraint| constraint.predicate.depends_on_instances()).all(|constraint| {
            matches!(constraint.predicate, Predicate::Unique | Predicate::MaxPer(_))
                && is_hostname(constraint.definition.attribute_name())
        })
    }

    /// Whether a constraint depends on which instance was placed first.
    pub(super) fn depends_on_first_instance(&self) -> bool {
        self.0.iter().any(|constraint| matches!(constraint.predicate, Predicate::Cluster(None)))
    }

    /// Checks the constraints on attributes for which `is_shared` returns true, so the result holds for all agents that
    /// share those values with `agent`. Returns `None` if these agents are never eligible. Otherwise returns the
    /// position of each constraint that counts instances, with the shared value of its attribute.
    pub(super) fn shared_values(
        &self,
        agent: &AgentInfo,
        is_shared: impl Fn(&str) -> bool,
    ) -> Option<Vec<(usize, String)>> {
        let mut values = Vec::new();
        for (at, constraint) in self
            .0
            .iter()
            .enumerate()
            .filter(|(_, constraint)| is_shared(constraint.definition.attribute_name()))
        {
            match constraint.definition.attribute_value_of(agent) {
                Some(value) if constraint.predicate.depends_on_instances() => {
                    values.push((at, value.into_owned()));
                }
                Some(value) if constraint.predicate.allows(&value, &constraint.counts) => {}
                None if constraint.predicate.allows_missing() => {}
                _ => return None,
            }
        }
        Some(values)
    }

    /// Whether one more instance is allowed on agents with these [`ConstraintSet::shared_values`].
    pub(super) fn allows_values(&self, values: &[(usize, String)]) -> bool {
        values.iter().all(|(at, value)| {
            self.0.get(*at).is_some_and(|constraint| constraint.predicate.allows(value, &constraint.counts))
        })
    }

    /// For each `GROUP_BY` constraint without a number, the fewest instances that any value has. A placement can
    /// only make another agent eligible if it changes these numbers.
    pub(super) fn least_counts(&self) -> impl Iterator<Item = u64> {
        let even = self.0.iter().filter(|constraint| matches!(constraint.predicate, Predicate::Evenly));
        even.map(|constraint| constraint.counts.least())
    }

    /// A message about the first constraint that does not hold.
    pub(super) fn violation(&self, agent: &AgentRow) -> Option<String> {
        self.0
            .iter()
            .find(|constraint| !constraint.allows(agent))
            .map(|constraint| constraint.violation(agent))
    }
}

/// The task of an instance, if constraints count the instance. Constraints ignore instances that are expunged,
/// relocating, or unreachable but not yet inactive. An instance whose task has ended counts only if it must restart on
/// the agent that has its volumes.
pub(super) fn counted_task(row: &InstanceRow) -> Option<&TaskRow> {
    let is_counted =
        (row.is_live() || row.returning_task().is_some()) && !row.expunged && !row.is_relocating();
    let task = row.task.as_ref().filter(|_| is_counted)?;
    (task.unreachable_since.is_none() || task.inactive).then_some(task)
}

/// [`counted_task`] for the constraints of one version, which do not count instances that an upgrade to this
/// version replaces.
pub(super) fn counted_task_for<'a>(row: &'a InstanceRow, app_version: &AppVersion) -> Option<&'a TaskRow> {
    counted_task(row).filter(|_| row.version >= app_version.last_config_change)
}

impl CompiledConstraint {
    fn of(constraint: &Constraint, instances: u64) -> Self {
        Self {
            definition: constraint.clone(),
            predicate: Predicate::of(constraint, instances),
            counts: ValueCounts::default(),
        }
    }

    fn allows(&self, agent: &AgentRow) -> bool {
        self.predicate.allows_beside(&self.definition.field, agent, &self.counts)
    }

    fn violation(&self, agent: &AgentRow) -> String {
        let field = &self.definition.field;
        let Some(value) = self.definition.attribute_value_of(&agent.info) else {
            return format!("{}: agent has no {field}", self.definition);
        };
        let instances = match self.counts.count(&value) {
            1 => "1 instance".to_owned(),
            count => format!("{count} instances"),
        };
        match &self.predicate {
            Predicate::Unique | Predicate::MaxPer(_) => {
                format!("{}: {field} {value:?} already has {instances}", self.definition)
            }
            Predicate::Groups { .. } | Predicate::Evenly => {
                let all = self.counts.summary();
                format!("{}: {field} {value:?} has {instances}; instances by value: {all}", self.definition)
            }
            Predicate::Cluster(None) => {
                let first = self.counts.first().unwrap_or_default();
                format!("{}: {field} is {value:?}, but the first instance is on {first:?}", self.definition)
            }
            _ => match agent.machine_name().filter(|name| is_hostname(field) && *name != value) {
                Some(name) => format!("{}: {field} is {name:?} and {value:?}", self.definition),
                None => format!("{}: {field} is {value:?}", self.definition),
            },
        }
    }
}

impl Predicate {
    /// `instances` is the app's desired number of instances.
    pub(super) fn of(constraint: &Constraint, instances: u64) -> Self {
        let operand = constraint.operand.as_deref().unwrap_or_default();
        // An empty pattern allows nothing, neither with LIKE nor with UNLIKE.
        let pattern = || (!operand.is_empty()).then(|| Pattern::parse(operand).ok()).flatten();
        match constraint.operator {
            Operator::Unique => Self::Unique,
            Operator::Cluster => Self::Cluster((!operand.is_empty()).then(|| operand.to_owned())),
            Operator::Like => pattern().map_or(Self::Never, Self::Like),
            Operator::Unlike => pattern().map_or(Self::Never, Self::Unlike),
            Operator::Is => Self::Is(normalize_number(operand)),
            Operator::MaxPer => operand.parse().map_or(Self::Never, Self::MaxPer),
            Operator::GroupBy => match operand.parse() {
                Ok(groups) if groups > 0 => Self::Groups { groups, instances },
                _ => Self::Evenly,
            },
        }
    }

    /// Whether the result depends on the app's other instances.
    pub(super) fn depends_on_instances(&self) -> bool {
        matches!(
            self,
            Self::Unique | Self::Cluster(None) | Self::MaxPer(_) | Self::Groups { .. } | Self::Evenly
        )
    }

    /// Whether agents without the attribute are allowed.
    fn allows_missing(&self) -> bool {
        matches!(self, Self::Unlike(_))
    }

    /// Whether an agent is allowed while the app has no instances.
    pub(super) fn allows_agent(&self, field: &str, agent: &AgentRow) -> bool {
        self.allows_beside(field, agent, &ValueCounts::default())
    }

    /// `hostname` is the address and the name of the machine. Counts use only the address, since names may repeat.
    fn allows_beside(&self, field: &str, agent: &AgentRow, counts: &ValueCounts) -> bool {
        let Some(value) = attribute_value(field, &agent.info) else { return self.allows_missing() };
        let is_allowed = self.allows(&value, counts);
        match agent.machine_name().filter(|_| !self.depends_on_instances() && is_hostname(field)) {
            Some(name) if matches!(self, Self::Unlike(_)) => is_allowed && self.allows(name, counts),
            Some(name) => is_allowed || self.allows(name, counts),
            None => is_allowed,
        }
    }

    fn allows(&self, value: &str, counts: &ValueCounts) -> bool {
        match self {
            Self::Never => false,
            Self::Unique => counts.count(value) == 0,
            Self::Cluster(Some(required)) | Self::Is(required) => value == required,
            Self::Cluster(None) => counts.first().is_none_or(|first| first == value),
            Self::Like(pattern) => pattern.matches(value),
            Self::Unlike(pattern) => !pattern.matches(value),
            Self::MaxPer(max) => counts.count(value) < *max,
            Self::Groups { groups, instances } => counts.has_room_in(value, *groups, *instances),
            Self::Evenly => counts.is_least_used(value),
        }
    }
}

/// Formats a number as in attribute values, and returns other text unchanged.
fn normalize_number(operand: &str) -> String {
    let is_number = || {
        let (whole, rest) = operand.split_once('.').unwrap_or((operand, "0"));
        [whole, rest].iter().all(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit()))
    };
    if is_number() { crate::domain::AttributeValue::parse(operand).to_string() } else { operand.to_owned() }
}

#[cfg(test)]
mod tests;
