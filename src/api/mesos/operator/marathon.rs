//! Apps, pods and jobs as the tasks of one framework, named as Marathon and Metronome named them.

use std::collections::BTreeSet;

use super::cluster::{allocated, container_status};
use platformd_core::domain::{ANY_ROLE, ClusterId, Owner, Port, PortProtocol, Resources, RunSpec};
use platformd_core::mesos::{self, CapabilityType, Id, Labels, TaskState, operator};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// The same as in `/v2/info`.
pub(super) fn id(state: &ClusterState) -> Id {
    Id::new(state.cluster.as_ref().map_or("marathon", ClusterId::as_str))
}

fn is_own(row: &InstanceRow) -> bool {
    match row.owner() {
        Owner::App(_) | Owner::Run(_) => !row.expunged,
        Owner::Framework(_) => false,
    }
}

/// Visits all instances.
pub(super) fn framework(state: &ClusterState) -> operator::Framework {
    let mut roles = BTreeSet::from([ANY_ROLE]);
    let mut used = Resources::default();
    for row in state.instances.values().filter(|row| is_own(row)) {
        if let Some(task) =
            row.task.as_ref().filter(|task| task.is_live() && task.unreachable_since.is_none())
        {
            roles.insert(state.role_of(row));
            used = used.plus(&Resources { ports: Default::default(), ..task.resources });
        }
    }
    let capabilities =
        [CapabilityType::MultiRole, CapabilityType::PartitionAware, CapabilityType::TaskKillingState];
    let framework_info = mesos::FrameworkInfo {
        id: Some(id(state)),
        name: "marathon".to_owned(),
        checkpoint: true,
        roles: roles.into_iter().map(str::to_owned).collect(),
        capabilities: capabilities.map(|capability| mesos::Capability { r#type: Some(capability) }).into(),
        ..Default::default()
    };
    let allocated_resources = mesos::resources(&used);
    operator::Framework {
        framework_info,
        active: true,
        connected: true,
        allocated_resources,
        ..Default::default()
    }
}

/// The latest task of an instance. `None` if it has none, or belongs to another framework.
pub(super) fn task(state: &ClusterState, row: &InstanceRow) -> Option<mesos::Task> {
    let task = row.task.as_ref().filter(|_| is_own(row))?;
    let spec = state.app_version_of(row).map(|version| &version.spec);
    let name = mesos::marathon_task_name(row.app.as_str());
    let (task_state, at) = match task.unreachable_since.filter(|_| task.is_live()) {
        Some(since) => (TaskState::Unreachable, since),
        None => (task.status.state.into(), task.status.at),
    };
    let status = mesos::TaskStatus {
        task_id: Id::new(&task.id),
        state: task_state,
        agent_id: Some(Id::new(&task.agent)),
        timestamp: Some(mesos::seconds(at)),
        healthy: task.is_healthy(),
        container_status: container_status(state, &task.agent, &task.status.ip_addresses),
        ..Default::default()
    };
    Some(mesos::Task {
        task_id: Id::new(&task.id),
        framework_id: id(state),
        executor_id: None,
        agent_id: Id::new(&task.agent),
        state: task_state,
        resources: allocated(&task.resources, state.role_of(row)),
        statuses: vec![status],
        labels: spec.and_then(|spec| Labels::of(&spec.labels)),
        discovery: spec.map(|spec| discovery(&name, spec, task)),
        container: spec.and_then(|spec| container(spec, task)),
        user: spec.and_then(|spec| spec.user.clone()),
        name,
    })
}

fn protocols(port: &Port<'_>) -> &'static [&'static str] {
    match port.transport {
        PortProtocol::Tcp => &["tcp"],
        PortProtocol::Udp => &["udp"],
        PortProtocol::UdpTcp => &["udp", "tcp"],
    }
}

fn discovery(name: &str, spec: &RunSpec, task: &TaskRow) -> mesos::DiscoveryInfo {
    let mut ports = Vec::new();
    for port in spec.ports() {
        let Some(number) = port.bound(&task.ports).or(port.container_port) else { continue };
        ports.extend(protocols(&port).iter().map(|protocol| mesos::Port {
            number: number.into(),
            name: port.name.map(str::to_owned),
            protocol: Some((*protocol).to_owned()),
            visibility: None,
            labels: Labels::of(port.labels),
        }));
    }
    mesos::DiscoveryInfo {
        name: Some(name.to_owned()),
        ports: Some(mesos::Ports { ports }),
        ..Default::default()
    }
}

fn container(spec: &RunSpec, task: &TaskRow) -> Option<mesos::ContainerInfo> {
    let image = spec.image()?.to_owned();
    let mut port_mappings = Vec::new();
    for port in spec.ports() {
        let Some((host, inside)) = port.bound(&task.ports).zip(port.container_port) else { continue };
        port_mappings.extend(protocols(&port).iter().map(|protocol| mesos::PortMapping {
            host_port: host.into(),
            container_port: u32::from(if inside == 0 { host } else { inside }),
            protocol: Some((*protocol).to_owned()),
        }));
    }
    let network =
        if spec.is_host_network() { mesos::DockerNetwork::Host } else { mesos::DockerNetwork::Bridge };
    let docker = Some(mesos::DockerInfo { image, network, port_mappings, ..Default::default() });
    Some(mesos::ContainerInfo { r#type: mesos::ContainerType::Docker, docker, ..Default::default() })
}
