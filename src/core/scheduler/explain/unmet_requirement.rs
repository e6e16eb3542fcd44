//! Requirements of one more instance of an app that an agent does not meet.

use std::borrow::Cow;
use std::sync::Arc;

use crate::domain::{
    AgentId, AppVersion, Architecture, Operator, ResourceKind, Resources, Scalar, Timestamp, group_role,
    is_hostname,
};
use crate::scheduler::constraints::ConstraintSet;
use crate::scheduler::free_capacity::AgentCapacity;
use crate::scheduler::requirements::Requirements;
use crate::scheduler::view::drain_reason;
use crate::scheduler::{HeldRoom, IneligibleAgents, IneligibleReason, feasibility, ports};
use crate::state::{AgentAvailability, AgentRow, ClusterState, QuotaExceeded, TaskRow};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnmetRequirement {
    /// Applies to all agents alike.
    Quota(Arc<QuotaExceeded>),
    Unreachable {
        since: Timestamp,
    },
    Ineligible(IneligibleReason),
    /// The agent cannot start tasks, for this reason.
    CannotStartTasks(String),
    /// The app runs in a container, and the agent cannot start containers, for this reason.
    CannotStartContainers(String),
    NoProjectNetwork(String),
    /// The app has a private or protected port, and the agent cannot close it, for this reason.
    NoFirewall(String),
    /// The image, which the masters store, is for another processor.
    Architecture {
        image: Architecture,
        agent: Architecture,
    },
    /// The app runs as a process, and the agent has `--runtime docker`.
    CannotStartProcesses,
    /// The app needs a higher level than that of the agent, which has this version.
    TooOld {
        version: String,
    },
    Constraint {
        position: usize,
        violation: String,
        /// Whether the constraint is `UNIQUE` for host names, and the agent runs an instance.
        has_own_instance: bool,
    },
    /// An instance of the app is being moved off the agent.
    Relocating,
    /// The app has `everyAgent` set, and this agent already runs an instance.
    HasInstance,
    /// The instance must restart on another agent, which has its persistent volumes.
    VolumesElsewhere {
        hostname: String,
    },
    /// Enough resources are free, but they are reserved for roles that the app does not accept.
    Reserved {
        accepted: String,
    },
    Resource {
        kind: ResourceKind,
        requested: Scalar,
        free: Scalar,
    },
    Ports {
        requested: usize,
        free: usize,
    },
    /// Fixed host ports of the app that are in use, or outside the agent's port ranges.
    FixedPorts {
        in_use: Vec<u16>,
        not_offered: Vec<u16>,
    },
}

/// Checks agents for one more instance of an app.
pub(super) struct AgentCheck<'a> {
    state: &'a ClusterState,
    app_version: &'a AppVersion,
    requirements: &'a Requirements,
    /// One set for each constraint, so that each is reported by itself.
    constraints: Vec<ConstraintSet>,
    ineligible_agents: &'a IneligibleAgents,
    /// The latest task of the pending instance, if it must restart on the agent that has its volumes.
    returning: Option<&'a TaskRow>,
    held: &'a HeldRoom,
    pub(super) quota: Option<Arc<QuotaExceeded>>,
}

impl<'a> AgentCheck<'a> {
    pub(super) fn new(
        state: &'a ClusterState,
        app_version: &'a AppVersion,
        requirements: &'a Requirements,
        ineligible_agents: &'a IneligibleAgents,
        returning: Option<&'a TaskRow>,
        held: &'a HeldRoom,
    ) -> Self {
        // Constraints were checked when the volumes were created.
        let constraints = app_version.spec.constraints.iter().filter(|_| returning.is_none());
        let constraints = constraints.map(|constraint| {
            let mut app_version = app_version.clone();
            app_version.spec.constraints = vec![constraint.clone()];
            ConstraintSet::of(state, &app_version)
        });
        let kept = returning.map(|task| task.resources.clone()).unwrap_or_default();
        let growth = requirements.resources(&[]).minus(&kept);
        Self {
            quota: state.check_quota(group_role(app_version.app.owner()), &growth).err().map(Arc::new),
            state,
            app_version,
            requirements,
            constraints: constraints.collect(),
            ineligible_agents,
            returning,
            held,
        }
    }

    /// All unmet requirements; empty if the agent is eligible. The resources of an unreachable agent are checked as
    /// if it had reconnected.
    pub(super) fn unmet(&self, agent: &AgentRow) -> Vec<UnmetRequirement> {
        let (info, conditions) = (&agent.info, &agent.conditions);
        if let Some(task) = self.returning.filter(|task| task.agent != info.id) {
            return vec![UnmetRequirement::VolumesElsewhere { hostname: task.hostname.clone() }];
        }
        let mut unmet: Vec<_> = self.quota.iter().cloned().map(UnmetRequirement::Quota).collect();
        if let AgentAvailability::Unreachable { since } = agent.availability {
            unmet.push(UnmetRequirement::Unreachable { since });
        } else if let Some(reason) = self.ineligible_agents.get(&info.id) {
            unmet.push(UnmetRequirement::Ineligible(*reason));
        }
        // An agent can be disconnected and draining.
        let draining = drain_reason(self.state, &info.id).map(UnmetRequirement::Ineligible);
        unmet.extend(draining.filter(|draining| !unmet.contains(draining)));
        unmet.extend(conditions.disk_pressure.clone().map(UnmetRequirement::CannotStartTasks));
        let needed = self.requirements.capabilities;
        if needed.processes && info.refuses_processes {
            unmet.push(UnmetRequirement::CannotStartProcesses);
        }
        if needed.level > info.level {
            unmet.push(UnmetRequirement::TooOld { version: info.version.clone() });
        }
        if needed.containers && !agent.can_run_containers() {
            let why = conditions.runtime_unavailable.clone().unwrap_or_else(|| "no Docker".to_owned());
            unmet.push(UnmetRequirement::CannotStartContainers(why));
        }
        let architectures =
            needed.architecture.zip(info.architecture).filter(|(image, agent)| image != agent);
        unmet.extend(architectures.map(|(image, agent)| UnmetRequirement::Architecture { image, agent }));
        let problem = info.projects.problem.as_ref().filter(|_| needed.project_network);
        unmet.extend(problem.cloned().map(UnmetRequirement::NoProjectNetwork));
        let problem = info.firewall_problem.as_ref().filter(|_| needed.firewall);
        unmet.extend(problem.cloned().map(UnmetRequirement::NoFirewall));
        for (position, constraint) in self.constraints.iter().enumerate() {
            let violation = constraint.violation(agent);
            unmet.extend(violation.map(|violation| UnmetRequirement::Constraint {
                position,
                violation,
                has_own_instance: self.is_unique_host_taken(position, &info.id),
            }));
        }
        if self.requirements.occupied.contains(&info.id) {
            let has_one = self.requirements.one_per_agent;
            unmet.push(if has_one { UnmetRequirement::HasInstance } else { UnmetRequirement::Relocating });
        }
        let mut released = Cow::Borrowed(agent);
        if let Some(task) = self.returning {
            released.to_mut().release(task);
        }
        let mut capacity = AgentCapacity::of_any_availability(&released, false, AgentRow::available);
        capacity.hide(self.held, self.requirements);
        self.add_shortages(&capacity, &mut unmet);
        unmet
    }

    fn is_unique_host_taken(&self, constraint: usize, agent: &AgentId) -> bool {
        let constraint = self.app_version.spec.constraints.get(constraint);
        constraint.is_some_and(|it| it.operator == Operator::Unique && is_hostname(it.attribute_name()))
            && self.state.live_instances_on(agent).any(|row| row.app == self.app_version.app)
    }

    fn add_shortages(&self, capacity: &AgentCapacity<'_>, unmet: &mut Vec<UnmetRequirement>) {
        if feasibility::is_reserved_for_others(self.requirements, capacity) {
            return unmet.push(UnmetRequirement::Reserved { accepted: self.requirements.accepted.list() });
        }
        let (requested, free) =
            (self.requirements.resources(&[]), capacity.available_to(&self.requirements.accepted));
        for kind in ResourceKind::ALL {
            let (requested, free) = (requested.amount(kind), free.amount(kind));
            if requested > free {
                unmet.push(UnmetRequirement::Resource { kind, requested, free });
            }
        }
        let fixed = ports::fixed(&self.requirements.ports);
        let requested = fixed.len() + ports::dynamic_count(&self.requirements.ports);
        let free_count = usize::try_from(free.ports.count()).unwrap_or(usize::MAX);
        if requested > free_count {
            unmet.push(UnmetRequirement::Ports { requested, free: free_count });
        }
        let unavailable = fixed.into_iter().filter(|port| !free.ports.contains(*port));
        let (in_use, not_offered): (Vec<u16>, Vec<u16>) =
            unavailable.partition(|port| capacity.agent.info.totals.ports.contains(*port));
        if !in_use.is_empty() || !not_offered.is_empty() {
            unmet.push(UnmetRequirement::FixedPorts { in_use, not_offered });
        }
    }
}

impl UnmetRequirement {
    /// The name in the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Quota(_) => "quota",
            Self::Unreachable { .. } => "unreachable",
            Self::Ineligible(IneligibleReason::Silent { .. }) => "silent",
            Self::Ineligible(IneligibleReason::Draining) => "draining",
            Self::Ineligible(IneligibleReason::Drained) => "drained",
            Self::Ineligible(_) => "disconnected",
            Self::CannotStartTasks(_) => "cannotStartTasks",
            Self::CannotStartContainers(_) => "cannotStartContainers",
            Self::NoProjectNetwork(_) => "noProjectNetwork",
            Self::NoFirewall(_) => "noFirewall",
            Self::Architecture { .. } => "architecture",
            Self::CannotStartProcesses => "cannotStartProcesses",
            Self::TooOld { .. } => "tooOld",
            Self::Constraint { .. } => "constraint",
            Self::Relocating => "relocating",
            Self::HasInstance => "hasInstance",
            Self::VolumesElsewhere { .. } => "volumesElsewhere",
            Self::Reserved { .. } => "reserved",
            Self::Resource { kind, .. } => kind.as_str(),
            Self::Ports { .. } => "ports",
            Self::FixedPorts { .. } => "fixedPorts",
        }
    }

    /// Whether both are the same requirement, whatever the numbers are.
    pub(super) fn is_same_reason(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Constraint { position: a, .. }, Self::Constraint { position: b, .. }) => a == b,
            _ => self.name() == other.name(),
        }
    }

    /// `has too few free CPUs (2 requested; 1 free)`
    pub fn message(&self) -> String {
        let details = self.details(1).map(|details| format!(" ({details})"));
        self.predicate(1) + &details.unwrap_or_default()
    }

    /// The rest of a sentence that begins with `1 agent` or `2 agents`.
    pub(super) fn predicate(&self, agents: usize) -> String {
        let (is, has) = if agents == 1 { ("is", "has") } else { ("are", "have") };
        let shortage = match self {
            Self::Unreachable { .. } | Self::Ineligible(_) => return format!("{is} {}", self.name()),
            Self::Quota(exceeded) => return format!("cannot be used, because {exceeded}"),
            Self::CannotStartTasks(_) => return "cannot start tasks".to_owned(),
            Self::CannotStartContainers(_) => return "cannot start containers".to_owned(),
            Self::NoProjectNetwork(_) => return "cannot provide the network of a project".to_owned(),
            Self::NoFirewall(_) => return "cannot close private ports".to_owned(),
            Self::Architecture { .. } => "another architecture than the image",
            Self::TooOld { .. } => return format!("{is} too old"),
            Self::CannotStartProcesses => return "cannot start tasks without an image".to_owned(),
            Self::Constraint { has_own_instance: true, .. } => {
                let run = if agents == 1 { "runs" } else { "run" };
                return format!("already {run} an instance (UNIQUE allows one per hostname)");
            }
            Self::Constraint { .. } => return "cannot satisfy a constraint".to_owned(),
            Self::HasInstance => {
                return format!("already {} an instance", if agents == 1 { "runs" } else { "run" });
            }
            Self::Relocating => {
                return format!("{has} a relocating instance of the app");
            }
            Self::VolumesElsewhere { hostname } => {
                let does = if agents == 1 { "does" } else { "do" };
                return format!("{does} not have the instance's data, which is on {hostname}");
            }
            Self::FixedPorts { .. } => return "cannot provide the fixed host ports".to_owned(),
            Self::Reserved { .. } => "reserved too much for other roles",
            Self::Resource { kind: ResourceKind::Cpus, .. } => "too few free CPUs",
            Self::Resource { kind: ResourceKind::Mem, .. } => "too little free memory",
            Self::Resource { kind: ResourceKind::Disk, .. } => "too little free disk space",
            Self::Resource { kind: ResourceKind::Gpus, .. } => "too few free GPUs",
            Self::Ports { .. } => "too few free host ports",
        };
        format!("{has} {shortage}")
    }

    /// Details for a message about `agents` agents. `self` is the smallest shortage among them.
    pub(super) fn details(&self, agents: usize) -> Option<String> {
        let at_most = if agents == 1 { "" } else { "at most " };
        Some(match self {
            Self::Ineligible(IneligibleReason::Silent { elapsed, .. }) => {
                format!("no message for {} s", elapsed.as_secs())
            }
            Self::Ineligible(IneligibleReason::NotReconnected) => {
                "not reconnected to the new leader yet".to_owned()
            }
            Self::Ineligible(_)
            | Self::Quota(_)
            | Self::Relocating
            | Self::HasInstance
            | Self::VolumesElsewhere { .. }
            | Self::Constraint { has_own_instance: true, .. } => {
                return None;
            }
            Self::Unreachable { since } => format!("since {since}"),
            Self::CannotStartTasks(why)
            | Self::CannotStartContainers(why)
            | Self::NoProjectNetwork(why)
            | Self::NoFirewall(why) => why.clone(),
            Self::Architecture { image, agent } => format!("{agent}; the image is for {image}"),
            Self::TooOld { version } => format!("version {version}; upgrade the agent"),
            Self::CannotStartProcesses => "--runtime docker allows containers only".to_owned(),
            Self::Constraint { violation, .. } => violation.clone(),
            Self::Reserved { accepted } => format!("the app accepts only {accepted}"),
            Self::Resource { kind, requested, free } => {
                let unit = if matches!(kind, ResourceKind::Mem | ResourceKind::Disk) { " MiB" } else { "" };
                format!("{requested}{unit} requested; {at_most}{free}{unit} free")
            }
            Self::Ports { requested, free } => format!("{requested} requested; {at_most}{free} free"),
            Self::FixedPorts { in_use, not_offered } => {
                let parts = [(in_use, "in use"), (not_offered, "outside the agent's port ranges")];
                let parts = parts.into_iter().filter(|(ports, _)| !ports.is_empty());
                parts.map(|(ports, why)| format!("{} {why}", list(ports))).collect::<Vec<_>>().join(", ")
            }
        })
    }

    /// Whether the agent meets the requirement after a task with these resources has ended.
    pub(super) fn is_met_after_freeing(&self, freed: &Resources) -> bool {
        match self {
            Self::Quota(it) => it.used.plus(it.requested) <= it.limit.plus(freed.amount(it.kind)),
            Self::Resource { kind, requested, free } => *requested <= free.plus(freed.amount(*kind)),
            Self::Ports { requested, free } => {
                *requested <= free + usize::try_from(freed.ports.count()).unwrap_or(usize::MAX)
            }
            Self::FixedPorts { in_use, not_offered } => {
                not_offered.is_empty() && in_use.iter().all(|port| freed.ports.contains(*port))
            }
            _ => false,
        }
    }

    /// How much is missing, in thousandths of what is requested.
    pub(super) fn shortage(&self) -> u64 {
        let (requested, free) = match self {
            Self::Resource { requested, free, .. } => (requested.thousandths(), free.thousandths()),
            Self::Ports { requested, free } => (*requested as u64, *free as u64),
            // Ports in use can become free, so they are a smaller shortage than ports that are not offered.
            Self::FixedPorts { not_offered, .. } if not_offered.is_empty() => return 999,
            _ => return 1_000,
        };
        requested.saturating_sub(free).saturating_mul(1_000).checked_div(requested).unwrap_or(0)
    }
}

/// `80, 443`
pub(super) fn list(ports: &[u16]) -> String {
    ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ")
}
