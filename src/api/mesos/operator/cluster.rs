//! The cluster in the messages of Mesos' operator API. The older endpoints are derived from these.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::Semaphore;

use super::{frameworks, marathon};
use crate::context::Context;
use crate::mesos::wire::{MesosError, master_info};
use platformd_base::env;
use platformd_base::store::View;
use platformd_core::domain::{ANY_ROLE, AgentId, Reserved, ResourceKind, Resources, Timestamp, role};
use platformd_core::mesos::{self, Id, TaskState, operator};
use platformd_core::scheduler::{IneligibleAgents, IneligibleReason};
use platformd_core::state::{AgentAvailability, AgentRow, ClusterState};
use platformd_master::frameworks::Activity;

/// Responses that are built at the same time. One with all tasks needs some KiB for each.
static BUILDING: Semaphore = Semaphore::const_new(2);

pub(super) struct Cluster {
    pub(super) state: View,
    pub(super) activity: Activity,
    pub(super) master: operator::Master,
    pub(super) leader: Option<mesos::MasterInfo>,
    ineligible: IneligibleAgents,
}

/// Runs `build` on the latest state, or with `stale` on this master's copy, on a thread that may block.
pub(super) async fn describe<T: Send + 'static>(
    context: &Context,
    stale: bool,
    build: impl FnOnce(Cluster) -> T + Send + 'static,
) -> Result<T, MesosError> {
    let state = context.read(stale).await?;
    Ok(describe_state(context, state, build).await)
}

pub(super) async fn describe_state<T: Send + 'static>(
    context: &Context,
    state: View,
    build: impl FnOnce(Cluster) -> T + Send + 'static,
) -> T {
    let permit = BUILDING.acquire().await;
    let cluster = Cluster::new(context, state);
    env::blocking(move || {
        let _permit = permit;
        build(cluster)
    })
    .await
}

pub(super) fn start_time(context: &Context) -> Timestamp {
    context.now().minus(context.metrics.uptime())
}

/// Mesos lists no agent that is unreachable.
pub(super) fn is_listed(agent: &AgentRow) -> bool {
    agent.availability == AgentAvailability::Registered
}

/// Resources that count for `role`.
pub(super) fn allocated(resources: &Resources, role: &str) -> Vec<mesos::Resource> {
    let mut resources = mesos::resources(resources);
    for resource in &mut resources {
        resource.allocation_info = Some(mesos::AllocationInfo { role: Some(role.to_owned()) });
    }
    resources
}

/// The task's own addresses, or else that of its agent.
pub(super) fn container_status(
    state: &ClusterState,
    agent: &AgentId,
    own: &[String],
) -> Option<mesos::ContainerStatus> {
    let addresses = match own {
        [] => std::slice::from_ref(state.agents.get(agent)?.info.ip_address.as_ref()?),
        own => own,
    };
    let address = |address: &String| mesos::IpAddress {
        protocol: if address.contains(':') { mesos::IpProtocol::V6 } else { mesos::IpProtocol::V4 },
        ip_address: Some(address.clone()),
    };
    let network =
        mesos::NetworkInfo { ip_addresses: addresses.iter().map(address).collect(), ..Default::default() };
    Some(mesos::ContainerStatus { network_infos: vec![network], ..Default::default() })
}

/// Ports of different agents do not add up.
pub(super) fn sum<'a>(parts: impl Iterator<Item = &'a Resources>) -> Resources {
    parts.fold(Resources::default(), |sum, part| sum.plus(&Resources { ports: Default::default(), ..*part }))
}

impl Cluster {
    fn new(context: &Context, state: View) -> Self {
        let master = operator::Master {
            master_info: Some(master_info(&context.local_master, &state)),
            start_time: Some(mesos::seconds(start_time(context))),
            elected_time: None,
        };
        let (ineligible, activity) = (context.ineligible_agents(&state), context.frameworks.activity());
        let leader = context.leadership().leader.map(|leader| master_info(&leader, &state));
        Self { state, activity, master, leader, ineligible }
    }

    pub(super) fn is_disconnected(&self, agent: &AgentId) -> bool {
        matches!(
            self.ineligible.get(agent),
            Some(IneligibleReason::Closed { .. } | IneligibleReason::NotReconnected)
        )
    }

    /// Without what is offered.
    pub(super) fn agent(&self, row: &AgentRow) -> operator::Agent {
        let agent_info = mesos::agent_info(&row.info);
        operator::Agent {
            total_resources: agent_info.resources.clone(),
            agent_info,
            active: !self.is_disconnected(&row.info.id),
            deactivated: Some(self.state.drains.contains(&row.info.id)),
            version: mesos::VERSION.to_owned(),
            pid: Some(mesos::agent_pid(&row.info)),
            registered_time: Some(row.registered_at.into()),
            allocated_resources: mesos::resources_by_role(&row.used, &row.reserved_part, true),
            offered_resources: Vec::new(),
        }
    }

    pub(super) fn agents(&self) -> Vec<operator::Agent> {
        // Several frameworks may be offered the same resources, so only the latest offer of an agent counts.
        let mut offers: Vec<_> = self.activity.offers.iter().collect();
        offers.sort_by_key(|offer| offer.offered_at);
        let offers: BTreeMap<&AgentId, _> =
            offers.into_iter().map(|offer| (&offer.agent.id, offer)).collect();
        let agent = |row: &AgentRow| {
            let offer = offers.get(&row.info.id);
            let offered =
                offer.map(|offer| mesos::resources_by_role(&offer.resources, &offer.reserved_part, true));
            operator::Agent { offered_resources: offered.unwrap_or_default(), ..self.agent(row) }
        };
        self.state.agents.values().filter(|row| is_listed(row)).map(|row| agent(row)).collect()
    }

    pub(super) fn frameworks(&self) -> operator::Frameworks {
        let mut all = operator::Frameworks::default();
        let mut marathon = marathon::framework(&self.state);
        // mesos-dns makes `marathon.mesos` from it.
        marathon.framework_info.hostname = self.leader.as_ref().and_then(|leader| leader.hostname.clone());
        all.frameworks.push(marathon);
        for row in self.state.frameworks.rows.values() {
            let list =
                if row.removed.is_some() { &mut all.completed_frameworks } else { &mut all.frameworks };
            list.push(frameworks::framework(self, row));
        }
        all
    }

    /// Those of apps and jobs first.
    pub(super) fn tasks(&self) -> impl Iterator<Item = mesos::Task> {
        let state = &*self.state;
        let of_marathon = state.instances.values().filter_map(move |row| marathon::task(state, row));
        of_marathon.chain(state.frameworks.rows.values().flat_map(move |row| frameworks::tasks(state, row)))
    }

    pub(super) fn tasks_by_state(&self) -> operator::Tasks {
        let mut all = operator::Tasks::default();
        for task in self.tasks() {
            match task.state {
                TaskState::Unreachable => all.unreachable_tasks.push(task),
                state if state.is_terminal() => all.completed_tasks.push(task),
                _ => all.tasks.push(task),
            }
        }
        all
    }

    pub(super) fn executors(&self) -> Vec<operator::Executor> {
        self.state
            .frameworks
            .executors
            .values()
            .filter_map(|row| frameworks::executor(&self.state, row))
            .collect()
    }

    pub(super) fn everything(&self) -> operator::State {
        operator::State {
            get_tasks: Some(self.tasks_by_state()),
            get_executors: Some(operator::Executors { executors: self.executors() }),
            get_frameworks: Some(self.frameworks()),
            get_agents: Some(operator::Agents { agents: self.agents() }),
        }
    }

    /// What is reserved for each role on all agents.
    pub(super) fn reserved(&self) -> Reserved {
        let mut all = Reserved::new();
        self.state.agents.values().for_each(|row| role::add(&mut all, &row.info.reserved));
        all.values_mut().for_each(|part| part.ports = Default::default());
        all
    }

    /// Each role with the resources of its own tasks, without those of roles below it.
    pub(super) fn roles(&self) -> Vec<operator::Role> {
        let state = &*self.state;
        let (frameworks, reserved) = (self.frameworks().frameworks, self.reserved());
        let mut members: BTreeMap<&str, BTreeSet<Id>> = BTreeMap::new();
        for name in reserved.keys().chain(state.quotas.iter().map(|(name, _)| name)) {
            members.entry(name).or_default();
        }
        for info in frameworks.iter().map(|framework| &framework.framework_info) {
            let only = (!info.has_capability(mesos::CapabilityType::MultiRole))
                .then(|| info.role.as_deref().unwrap_or(ANY_ROLE));
            for name in info.roles.iter().map(String::as_str).chain(only) {
                members.entry(name).or_default().extend(info.id.clone());
            }
        }
        let mut used: BTreeMap<&str, Resources> = BTreeMap::new();
        for row in state.instances.values() {
            if let Some(task) =
                row.task.as_ref().filter(|task| task.is_live() && task.unreachable_since.is_none())
            {
                let used = used.entry(state.role_of(row)).or_default();
                *used = sum([&*used, &task.resources].into_iter());
            }
        }
        let role = |(name, frameworks): (&str, BTreeSet<Id>)| operator::Role {
            name: name.to_owned(),
            weight: state.role_weight(name).to_f64(),
            frameworks: frameworks.into_iter().collect(),
            resources: used.get(name).map(mesos::resources).unwrap_or_default(),
        };
        members.into_iter().map(role).collect()
    }

    pub(super) fn weights(&self) -> Vec<mesos::operator::WeightInfo> {
        let quotas = self.state.quotas.iter();
        quotas
            .map(|(role, quota)| operator::WeightInfo {
                role: Some(role.clone()),
                weight: quota.weight.to_f64(),
            })
            .collect()
    }

    /// Those with a limit.
    pub(super) fn quotas(&self) -> Vec<operator::QuotaConfig> {
        let configs = self.state.quotas.iter().map(|(role, quota)| {
            let limit = |kind: ResourceKind| {
                Some((kind.as_str().to_owned(), mesos::Scalar { value: quota.limit(kind)?.to_f64() }))
            };
            let limits = ResourceKind::ALL.into_iter().filter_map(limit).collect();
            operator::QuotaConfig { role: role.clone(), guarantees: BTreeMap::new(), limits }
        });
        configs.filter(|config| !config.limits.is_empty()).collect()
    }
}
