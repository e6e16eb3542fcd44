//! Builders of apps and agents with valid defaults.

use std::time::Duration;

use crate::domain::{
    Affinity, AgentId, AgentInfo, AppId, AttributePreference, AttributeValue, Backoff, Constraint, Container,
    ContainerKind, ContainerSpec, DeploymentId, DockerImage, HealthCheck, HealthProtocol, Incarnation,
    KillSelection, LaunchContainer, Millionths, Network, Operator, PodSpec, PortDefinition, PortMapping,
    PortRanges, Preferences, Residency, Resources, RolloutOptions, RunSpec, Scalar, SpecVersion, Spread,
    Target, TaskLostBehavior, Timestamp, UnreachableStrategy, UpgradeStrategy, ValueMatch, Volume,
};
use crate::planner::{SpecSource, change_app, fit_to_agents, plan_deployment, replaces_instances};
use crate::state::{AppChange, ClusterState, Command, GroupChanges, StartDeployment};

/// An app with one instance that runs `sleep`: 0.1 CPUs, 32 MiB, no ports, no health checks.
pub fn an_app(id: &str) -> AppBuilder {
    let spec = RunSpec {
        cmd: Some("sleep 1000".to_owned()),
        cpus: Scalar::from_thousandths(100),
        mem: Scalar::from_thousandths(32_000),
        ..RunSpec::default()
    };
    AppBuilder { id: AppId::parse(id).unwrap(), spec }
}

#[derive(Clone, Debug)]
pub struct AppBuilder {
    id: AppId,
    spec: RunSpec,
}

impl AppBuilder {
    pub fn with(mut self, change: impl FnOnce(&mut RunSpec)) -> Self {
        change(&mut self.spec);
        self
    }

    pub fn cmd(self, cmd: &str) -> Self {
        self.with(|spec| spec.cmd = Some(cmd.to_owned()))
    }

    pub fn instances(self, count: u32) -> Self {
        self.with(|spec| spec.instances = count)
    }

    pub fn priority(self, priority: i32) -> Self {
        self.with(|spec| spec.lifecycle.priority = priority)
    }

    pub fn cpus(self, cpus: f64) -> Self {
        self.with(|spec| spec.cpus = Scalar::from_f64(cpus).unwrap())
    }

    /// In MiB per instance.
    pub fn mem(self, mem: f64) -> Self {
        self.with(|spec| spec.mem = Scalar::from_f64(mem).unwrap())
    }

    /// In MiB per instance.
    pub fn disk(self, disk: f64) -> Self {
        self.with(|spec| spec.disk = Scalar::from_f64(disk).unwrap())
    }

    pub fn gpus(self, gpus: f64) -> Self {
        self.with(|spec| spec.gpus = Scalar::from_f64(gpus).unwrap())
    }

    pub fn constraint(self, field: &str, operator: &str, operand: Option<&str>) -> Self {
        let constraint = Constraint {
            field: field.to_owned(),
            operator: Operator::parse(operator).unwrap(),
            operand: operand.map(str::to_owned),
        };
        self.with(|spec| spec.constraints.push(constraint))
    }

    pub fn label(self, name: &str, value: &str) -> Self {
        self.with(|spec| drop(spec.labels.insert(name.to_owned(), value.to_owned())))
    }

    /// Names one of the ports of the host network.
    pub fn port_name(self, index: usize, name: &str) -> Self {
        self.with(|spec| {
            if let Some(port) = spec.port_definitions.get_mut(index) {
                port.name = Some(name.to_owned());
            }
        })
    }

    /// Runs one instance on every agent.
    pub fn every_agent(self) -> Self {
        self.with(|spec| spec.placement.get_or_insert_default().every_agent = true)
    }

    /// Replaces all preferences.
    pub fn preferences(self, preferences: Preferences) -> Self {
        self.with(|spec| spec.placement = Some(preferences))
    }

    /// Adds a preference for attribute values that match a regular expression.
    pub fn prefer(self, attribute: &str, pattern: &str, weight: i32) -> Self {
        let (attribute, value_match) = (attribute.to_owned(), ValueMatch::Pattern(pattern.to_owned()));
        let preference = AttributePreference { attribute, value_match, weight };
        self.with(|spec| spec.placement.get_or_insert_default().preferences.push(preference))
    }

    /// Adds an attribute to spread over, with target shares in percent.
    pub fn spread(self, attribute: &str, weight: i32, targets: &[(&str, u32)]) -> Self {
        let target =
            |(value, percent): &(&str, u32)| Target { value: (*value).to_owned(), percent: *percent };
        let targets = targets.iter().map(target).collect();
        let preference = Spread { attribute: attribute.to_owned(), weight, targets };
        self.with(|spec| spec.placement.get_or_insert_default().spread.push(preference))
    }

    /// Adds an affinity to another app, or an anti-affinity if `weight` is negative.
    pub fn near(self, app: &str, attribute: &str, weight: i32) -> Self {
        let preference =
            Affinity { app: AppId::parse(app).unwrap(), attribute: attribute.to_owned(), weight };
        self.with(|spec| spec.placement.get_or_insert_default().affinity.push(preference))
    }

    pub fn role(self, role: &str) -> Self {
        self.with(|spec| spec.role = role.to_owned())
    }

    /// Sets `acceptedResourceRoles`.
    pub fn accepts(self, roles: &[&str]) -> Self {
        self.with(|spec| spec.accepted_resource_roles = roles.iter().map(|role| (*role).to_owned()).collect())
    }

    /// Adds a TCP health check.
    pub fn health_check(self) -> Self {
        let check = HealthCheck {
            protocol: HealthProtocol::Tcp,
            path: None,
            port_index: Some(0),
            port: None,
            command: None,
            grace_period: Duration::from_secs(300),
            interval: Duration::from_secs(60),
            timeout: Duration::from_secs(20),
            max_consecutive_failures: 3,
            delay: Duration::from_secs(15),
            ignore_http_1xx: false,
            argv: Vec::new(),
            ipv6: false,
            headers: std::collections::BTreeMap::new(),
        };
        self.with(|spec| spec.health_checks.push(check))
    }

    /// Adds dynamic host ports.
    pub fn any_ports(self, count: usize) -> Self {
        self.with(|spec| spec.port_definitions.extend((0..count).map(|_| PortDefinition::default())))
    }

    /// Adds dynamic host ports with these service ports.
    pub fn service_ports(self, ports: &[u16]) -> Self {
        let definition = |port: &u16| PortDefinition { port: *port, ..PortDefinition::default() };
        self.with(|spec| spec.port_definitions.extend(ports.iter().map(definition)))
    }

    /// Adds fixed host ports.
    pub fn exact_ports(self, ports: &[u16]) -> Self {
        self.with(|spec| {
            spec.require_ports = true;
            let definition = |port: &u16| PortDefinition { port: *port, ..PortDefinition::default() };
            spec.port_definitions.extend(ports.iter().map(definition));
        })
    }

    /// Runs a Docker image on the bridge network with these host ports. 0 is a dynamic port.
    pub fn bridged(self, image: &str, host_ports: &[u16]) -> Self {
        let mapping =
            |port: &u16| PortMapping { container_port: 80, host_port: Some(*port), ..PortMapping::default() };
        self.with(|spec| {
            spec.networks = vec![Network::Bridge];
            spec.container = Some(Container {
                docker: Some(DockerImage { image: image.to_owned(), ..DockerImage::default() }),
                port_mappings: host_ports.iter().map(mapping).collect(),
                ..Container::default()
            });
        })
    }

    /// Makes it a pod with these containers.
    pub fn pod(self, containers: &[(&str, Self)]) -> Self {
        let container = |(name, app): &(&str, Self)| ContainerSpec {
            name: (*name).to_owned(),
            spec: app.spec.clone(),
            ..ContainerSpec::default()
        };
        let pod = PodSpec { containers: containers.iter().map(container).collect(), ..PodSpec::default() };
        self.with(|spec| *spec = RunSpec::of_pod(spec.clone(), pod))
    }

    /// Adds a persistent volume, with the defaults of apps that have one. `size` is in MiB.
    pub fn volume(self, size: f64) -> Self {
        self.upgrade(0.5, 0.0).never_replace().with(|spec| {
            let volume = Volume {
                container_path: "data".to_owned(),
                persistent: Some(Scalar::from_f64(size).unwrap()),
                ..Volume::default()
            };
            let container = spec.container.get_or_insert_default();
            container.kind = ContainerKind::Mesos;
            container.volumes.push(volume);
            spec.residency = Some(Residency::default());
        })
    }

    /// Relaunches instances with persistent volumes elsewhere, if their agent is lost for this time.
    pub fn relaunch_after(self, relaunch_timeout: Duration) -> Self {
        let on_task_lost = TaskLostBehavior::RelaunchAfterTimeout;
        self.with(|spec| spec.residency = Some(Residency { on_task_lost, relaunch_timeout }))
    }

    /// Adds a dependency on an app or group.
    pub fn after(self, id: &str) -> Self {
        self.with(|spec| {
            spec.dependencies.insert(id.to_owned());
        })
    }

    pub fn upgrade(self, minimum_health: f64, over_capacity: f64) -> Self {
        self.with(|spec| {
            spec.upgrade = UpgradeStrategy {
                minimum_health_capacity: Millionths::from_f64(minimum_health).unwrap(),
                maximum_over_capacity: Millionths::from_f64(over_capacity).unwrap(),
                options: spec.upgrade.options,
            };
        })
    }

    /// Sets the fields of `upgradeStrategy` that Marathon does not have.
    pub fn rollout(self, options: RolloutOptions) -> Self {
        self.with(|spec| spec.upgrade.options = options)
    }

    pub fn unreachable_after(self, inactive: Duration, expunge: Duration) -> Self {
        self.with(|spec| spec.unreachable = UnreachableStrategy::After { inactive, expunge })
    }

    /// Disables the unreachable strategy.
    pub fn never_replace(self) -> Self {
        self.with(|spec| spec.unreachable = UnreachableStrategy::Disabled)
    }

    /// Sets a launch delay that doubles with each failure.
    pub fn backoff(self, initial: Duration) -> Self {
        self.with(|spec| {
            spec.backoff = Backoff { initial, factor: Millionths(2_000_000), max: Duration::from_secs(3600) };
        })
    }

    pub fn kill(self, selection: KillSelection) -> Self {
        self.with(|spec| spec.kill_selection = selection)
    }

    pub fn id(&self) -> AppId {
        self.id.clone()
    }

    pub fn spec(self) -> RunSpec {
        self.spec
    }

    /// A forced deployment of this app.
    pub fn put(&self, state: &ClusterState, deployment: DeploymentId) -> Command {
        Self::put_together(state, deployment, std::slice::from_ref(self))
    }

    /// A forced deployment that removes this app.
    pub fn remove(&self, state: &ClusterState, deployment: DeploymentId) -> Command {
        start(state, deployment, &[(self.id.clone(), None)])
    }

    /// One forced deployment of several apps.
    pub fn put_together(state: &ClusterState, deployment: DeploymentId, apps: &[Self]) -> Command {
        let targets: Vec<_> = apps.iter().map(|app| (app.id.clone(), Some(app.spec.clone()))).collect();
        start(state, deployment, &targets)
    }
}

fn start(state: &ClusterState, id: DeploymentId, targets: &[(AppId, Option<RunSpec>)]) -> Command {
    let version = SpecVersion(state.now.max(state.last_version.0.plus(Duration::from_millis(1))));
    let (mut changes, mut planned) = (Vec::new(), Vec::new());
    for (app, spec) in targets {
        let Some(spec) = spec else {
            let expected = state.apps.get(app).map(|row| row.version);
            changes.push(AppChange {
                app: app.clone(),
                expected,
                content: None,
                same_as: None,
                images: None,
                order: None,
            });
            planned.push((app.clone(), None));
            continue;
        };
        let mut spec = spec.clone();
        fit_to_agents(state, &mut spec);
        let change = change_app(state, app, spec.clone(), version, SpecSource::Edited);
        let is_replaced = change.as_ref().is_some_and(|change| replaces_instances(state, change));
        changes.extend(change);
        planned.push((app.clone(), Some((spec, is_replaced))));
    }
    if state.level() >= crate::domain::Level::V0_5 {
        let defined = targets.iter().map(|(app, _)| app).collect();
        crate::planner::needs::assign(state, &GroupChanges::new(), &mut changes, &[].into(), &defined);
    }
    let start = StartDeployment {
        id,
        version,
        plan: plan_deployment(state, &planned, &GroupChanges::new()).unwrap(),
        changes,
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: true,
        secrets: Vec::new(),
        request: None,
        is_rollback: false,
        failed: None,
        origin: None,
    };
    Command::StartDeployment(Box::new(start))
}

/// A container on the bridge network without any options.
pub fn a_container(image: &str) -> LaunchContainer {
    LaunchContainer {
        image: image.to_owned(),
        force_pull: false,
        resolves_tag: false,
        privileged: false,
        parameters: Vec::new(),
        host_network: false,
        network: None,
        volumes: Vec::new(),
        tty: false,
        pull_secret: None,
        project: None,
        has_console: false,
        has_default_weight: false,
    }
}

/// An agent with 8 CPUs, 16 GiB of memory, 100 GB of disk, ports 31000 to 31999 and Docker.
pub fn an_agent(id: &str) -> AgentBuilder {
    let totals = Resources {
        cpus: Scalar::from_thousandths(8_000),
        mem: Scalar::from_thousandths(16_384_000),
        disk: Scalar::from_thousandths(100_000_000),
        gpus: Scalar::ZERO,
        ports: PortRanges::new([(31_000, 31_999)]),
    };
    let incarnation = Incarnation {
        boot_id: format!("boot-{id}"),
        started: Timestamp::from_millis(1),
        run: 1,
        data_dir_id: String::new(),
    };
    AgentBuilder(AgentInfo {
        id: AgentId::new(id),
        hostname: format!("{id}.local"),
        http: String::new(),
        ip_address: None,
        totals,
        reserved: Default::default(),
        attributes: crate::domain::Attributes::new(),
        incarnation,
        has_docker: true,
        has_proxy: false,
        version: String::new(),
        level: crate::domain::Level::LATEST,
        refuses_processes: false,
        firewall_problem: None,
        projects: Default::default(),
        architecture: None,
    })
}

#[derive(Clone, Debug)]
pub struct AgentBuilder(AgentInfo);

impl AgentBuilder {
    pub fn hostname(mut self, name: &str) -> Self {
        name.clone_into(&mut self.0.hostname);
        self
    }

    pub fn address(mut self, address: &str) -> Self {
        self.0.ip_address = Some(address.to_owned());
        self
    }

    pub fn cpus(mut self, cpus: f64) -> Self {
        self.0.totals.cpus = Scalar::from_f64(cpus).unwrap();
        self
    }

    /// In MiB.
    pub fn mem(mut self, mem: f64) -> Self {
        self.0.totals.mem = Scalar::from_f64(mem).unwrap();
        self
    }

    pub fn ports(mut self, from: u16, to: u16) -> Self {
        self.0.totals.ports = PortRanges::new([(from, to)]);
        self
    }

    /// Reserves CPUs, MiB of memory and ports for a role.
    pub fn reserve(mut self, role: &str, cpus: f64, mem: f64, ports: Option<(u16, u16)>) -> Self {
        let part = Resources {
            cpus: Scalar::from_f64(cpus).unwrap(),
            mem: Scalar::from_f64(mem).unwrap(),
            ports: PortRanges::new(ports),
            ..Resources::default()
        };
        self.0.reserved.insert(role.to_owned(), part);
        self
    }

    /// Adds an attribute. `value` has the syntax of `--attributes`.
    pub fn attribute(mut self, name: &str, value: &str) -> Self {
        self.0.attributes.insert(name.to_owned(), AttributeValue::parse(value));
        self
    }

    pub fn level(mut self, level: crate::domain::Level) -> Self {
        self.0.level = level;
        self
    }

    pub fn without_docker(mut self) -> Self {
        self.0.has_docker = false;
        self
    }

    pub fn with_proxy(mut self) -> Self {
        self.0.has_proxy = true;
        self
    }

    pub fn run(mut self, run: u64) -> Self {
        self.0.incarnation.run = run;
        self
    }

    pub fn info(self) -> AgentInfo {
        self.0
    }

    pub fn register(self) -> Command {
        Command::RegisterAgent {
            info: Box::new(self.0),
            held_ports: PortRanges::default(),
            identity_token: None,
        }
    }
}
