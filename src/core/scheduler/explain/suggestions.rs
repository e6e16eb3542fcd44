//! Suggests changes that make an agent eligible when none is.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::unmet_requirement::{UnmetRequirement, list};
use super::{AgentGroup, InfeasibleAgent, group_by_reason, pluralize};
use crate::domain::{ANY_ROLE, AgentId, AppVersion, Millionths, ResourceKind, RunSpec, Scalar};
use crate::scheduler::requirements::Requirements;
use crate::scheduler::{IneligibleReason, ports};
use crate::state::{ClusterState, InstanceRow, TaskRow};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    pub text: String,
    /// How many of the present agents it makes eligible.
    pub agents: usize,
}

/// At most one suggestion per unmet requirement, sorted by the number of agents that it makes eligible, largest first. The last
/// suggestion is to add an agent, if that helps.
///
/// Considers only agents with a single unmet requirement, so that each suggestion is sufficient by itself.
pub(super) fn suggestions(
    state: &ClusterState,
    app_version: &AppVersion,
    requirements: &Requirements,
    ineligible: &[InfeasibleAgent],
    live: &[&InstanceRow],
    another_agent_helps: bool,
) -> Vec<Suggestion> {
    let app = App { state, app_version, live };
    let close: Vec<InfeasibleAgent> =
        ineligible.iter().filter(|agent| agent.unmet.len() == 1).cloned().collect();
    let stop_first = app.stop_outdated_first(ineligible);
    // Smaller instances would replace the outdated ones in the same way, so they do not help.
    let is_useful = |group: &AgentGroup<'_>| {
        let is_shortage =
            group.first().is_some_and(|(_, unmet)| matches!(unmet, UnmetRequirement::Resource { .. }));
        stop_first.is_none() || !is_shortage
    };
    let groups = group_by_reason(&close).into_iter().filter(is_useful);
    let mut found: Vec<Suggestion> = groups.filter_map(|group| app.suggestion(&group)).collect();
    found.extend(stop_first.clone());
    found.sort_by_key(|suggestion| Reverse(suggestion.agents));
    let add_agent = another_agent_helps.then(|| add_agent(&app_version.spec, requirements));
    found.into_iter().chain(add_agent).collect()
}

struct App<'a> {
    state: &'a ClusterState,
    /// The version that is explained.
    app_version: &'a AppVersion,
    live: &'a [&'a InstanceRow],
}

impl App<'_> {
    fn tasks_on<'a>(&'a self, agent: &'a AgentId) -> impl Iterator<Item = (&'a InstanceRow, &'a TaskRow)> {
        let tasks = self.live.iter().filter_map(|row| Some((*row, row.task.as_ref()?)));
        tasks.filter(move |(_, task)| task.agent == *agent)
    }

    /// The highest `minimumHealthCapacity` that lets a serving instance stop before its replacement starts. `None` if
    /// the current value already allows that, or if no instance serves.
    fn lower_health_capacity(&self) -> Option<Millionths> {
        let is_serving = |row: &&&InstanceRow| row.is_serving(self.state.health_check_count(row));
        let serving = u32::try_from(self.live.iter().filter(is_serving).count()).unwrap_or(u32::MAX);
        let instances = self.app_version.spec.instances;
        let min_healthy = self.app_version.spec.upgrade.minimum_health_capacity.times_ceil(instances);
        let others = serving.checked_sub(1).filter(|others| min_healthy > *others)?;
        // Rounded down to two decimals.
        let percent = (u64::from(others) * 100).checked_div(instances.into())?;
        Some(Millionths(percent * 10_000))
    }

    /// During an upgrade, suggests stopping outdated instances first if a replacement would fit in their place.
    fn stop_outdated_first(&self, ineligible: &[InfeasibleAgent]) -> Option<Suggestion> {
        let fits_instead = |agent: &&InfeasibleAgent| {
            let mut outdated = self.tasks_on(&agent.info.id).filter(|(row, _)| self.state.is_outdated(row));
            outdated
                .any(|(_, task)| agent.unmet.iter().all(|unmet| unmet.is_met_after_freeing(&task.resources)))
        };
        let agents = ineligible.iter().filter(fits_instead).count();
        let to = self.lower_health_capacity().filter(|_| agents > 0)?;
        let from = self.app_version.spec.upgrade.minimum_health_capacity;
        let (current, lower) = (from.to_f64(), to.to_f64());
        let text = format!(
            "Lower minimumHealthCapacity from {current} to {lower}, so that an outdated instance stops first: {} would fit.",
            pluralize(agents, "agent", "agents")
        );
        Some(Suggestion { text, agents })
    }

    /// Suggests a lower amount of a resource, assuming that smaller instances also replace the running ones.
    fn lower_resource(&self, group: &AgentGroup<'_>) -> Option<Suggestion> {
        let amounts = group.iter().filter_map(|(agent, unmet)| {
            let UnmetRequirement::Resource { kind, requested, free } = unmet else { return None };
            let own: Vec<Scalar> =
                self.tasks_on(&agent.info.id).map(|(_, task)| task.resources.amount(*kind)).collect();
            let available = own.iter().fold(*free, |sum, amount| sum.plus(*amount)).thousandths();
            let share = available / (own.len() as u64 + 1);
            Some((Scalar::from_thousandths(share), *kind, *requested))
        });
        let amounts: Vec<(Scalar, ResourceKind, Scalar)> = amounts.collect();
        let (max, kind, requested) = *amounts.iter().max_by_key(|(amount, ..)| *amount)?;
        let max = round_down(max, kind);
        if max == Scalar::ZERO && matches!(kind, ResourceKind::Cpus | ResourceKind::Mem) {
            return None;
        }
        let agents = amounts.iter().filter(|(amount, ..)| *amount >= max).count();
        let condition = match self.lower_health_capacity() {
            Some(capacity) => format!(" and minimumHealthCapacity to {}", capacity.to_f64()),
            None if self.live.is_empty() => String::new(),
            None => ", which replaces the running instances".to_owned(),
        };
        let would_fit = pluralize(agents, "agent", "agents");
        let name = kind.as_str();
        let text = format!("Lower {name} from {requested} to {max}{condition}: {would_fit} would fit.");
        Some(Suggestion { text, agents })
    }

    /// A change for agents with the same unmet requirement.
    fn suggestion(&self, group: &AgentGroup<'_>) -> Option<Suggestion> {
        let (first_agent, first) = *group.first()?;
        let agents = group.len();
        let would_fit = format!("{} would fit", pluralize(agents, "agent", "agents"));
        let text = match first {
            UnmetRequirement::Quota(exceeded) => {
                let pending = self.state.app_instances(&self.app_version.app).filter(|row| row.is_pending());
                let limit = pending.fold(exceeded.used, |sum, _| sum.plus(exceeded.requested));
                let (role, name) = (&exceeded.role, exceeded.kind.as_str());
                let role = if role == ANY_ROLE { "\"*\"" } else { role.as_str() };
                format!("Raise the quota with 'platformd quota set {role} --{name} {limit}': {would_fit}.")
            }
            UnmetRequirement::CannotStartProcesses => {
                format!("Give the app an image, or start an agent with --runtime auto: {would_fit}.")
            }
            UnmetRequirement::Ineligible(IneligibleReason::Draining | IneligibleReason::Drained) => {
                let noun = if agents == 1 { "agent" } else { "agents" };
                let name = if agents == 1 { first_agent.info.hostname.as_str() } else { "NAME" };
                format!("{agents} {} {noun} would fit: run 'platformd agents activate {name}'.", first.name())
            }
            UnmetRequirement::Unreachable { .. } | UnmetRequirement::Ineligible(_) => {
                let them = if agents == 1 { "it" } else { "them" };
                let noun = if agents == 1 { "agent" } else { "agents" };
                format!("{agents} {} {noun} would fit. Restore {them}, or wait.", first.name())
            }
            UnmetRequirement::Constraint { position, .. } => {
                let constraint = self.app_version.spec.constraints.get(*position)?;
                format!("Relax or remove the constraint {constraint}: {would_fit}.")
            }
            UnmetRequirement::Resource { .. } => return self.lower_resource(group),
            UnmetRequirement::FixedPorts { .. } => {
                let unavailable = |unmet: &UnmetRequirement| match unmet {
                    UnmetRequirement::FixedPorts { in_use, not_offered } => {
                        [in_use.as_slice(), not_offered.as_slice()].concat()
                    }
                    _ => Vec::new(),
                };
                let ports: BTreeSet<u16> = group.iter().flat_map(|(_, unmet)| unavailable(unmet)).collect();
                let ports: Vec<u16> = ports.into_iter().collect();
                format!("Request any free host port (0) instead of {}: {would_fit}.", list(&ports))
            }
            _ => return None,
        };
        Some(Suggestion { text, agents })
    }
}

/// Rounds down to a readable amount: 7500 instead of 7564.666 MiB, or 3.9 instead of 3.999 CPUs.
fn round_down(amount: Scalar, kind: ResourceKind) -> Scalar {
    let thousandths = amount.thousandths();
    let step = match (kind, thousandths) {
        (ResourceKind::Cpus, ..1_000) => 10,
        (ResourceKind::Cpus, _) => 100,
        // Whole gibibytes and their halves are common.
        (_, 1_000_000..) if thousandths.is_multiple_of(512_000) => 1,
        (_, 10_000_000..) => 1_000_000,
        (_, 1_000_000..) => 100_000,
        _ => 1_000,
    };
    Scalar::from_thousandths(thousandths / step * step)
}

fn add_agent(spec: &RunSpec, requirements: &Requirements) -> Suggestion {
    let requested = requirements.resources(&[]);
    let amounts = ResourceKind::ALL.map(|kind| (kind, requested.amount(kind)));
    let mut needs: Vec<String> = amounts
        .into_iter()
        .filter(|(_, amount)| *amount > Scalar::ZERO)
        .map(|(kind, amount)| format!("{amount} {}", kind.unit()))
        .collect();
    let fixed: Vec<u16> = ports::fixed(&requirements.ports).into_iter().collect();
    let noun = if fixed.len() == 1 { "host port" } else { "host ports" };
    needs.extend((!fixed.is_empty()).then(|| format!("{noun} {}", list(&fixed))));
    let any = ports::dynamic_count(&requirements.ports);
    needs.extend((any > 0).then(|| pluralize(any, "host port", "host ports")));
    needs.extend(requirements.capabilities.containers.then(|| "Docker".to_owned()));
    needs.extend(requirements.capabilities.architecture.map(|it| format!("the architecture {it}")));
    let constraints = if spec.constraints.is_empty() { "" } else { " that satisfies the constraints" };
    let text = format!("Add an agent{constraints} with {}.", needs.join(", "));
    Suggestion { text, agents: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_suggested_amounts_down() {
        let rounded = |amount: f64, kind| round_down(Scalar::from_f64(amount).unwrap(), kind).to_f64();
        let mem =
            [7_564.666, 128.5, 2_048.0, 1_999.0, 15_872.0, 31_999.0].map(|it| rounded(it, ResourceKind::Mem));
        assert_eq!(mem, [7_500.0, 128.0, 2_048.0, 1_900.0, 15_872.0, 31_000.0]);
        let cpus = [3.999, 0.855, 8.5, 12.0].map(|it| rounded(it, ResourceKind::Cpus));
        assert_eq!(cpus, [3.9, 0.85, 8.5, 12.0]);
    }
}
