//! Decodes the containers of a pod.

use std::collections::BTreeMap;

use super::super::app::definition::{AMOUNT_MAX, read_gpus};
use super::super::app::{health, inputs};
use super::super::reader::{Fields, Item, Problems};
use super::decode::read_seconds;
use platformd_core::domain::{
    Container, ContainerKind, ContainerSpec, DockerImage, HealthCheck, HealthProtocol, Network,
    PortDefinition, PortMapping, PortProtocol, Process, RunSpec, Scalar, VolumeMount,
};

const PORT_MAX: u32 = u16::MAX as u32;

pub(super) fn read(item: &Item, networks: &[Network], problems: &Problems) -> Option<ContainerSpec> {
    let mut fields = Fields::open(item.value, item.path.clone(), problems)?;
    let name = fields.non_empty_text("name");
    let name = fields.required("name", name);
    let image = read_image(&mut fields);
    let mut spec = RunSpec {
        networks: networks.to_vec(),
        user: fields.non_empty_text("user"),
        labels: fields.text_map("labels").unwrap_or_default(),
        limits: inputs::read_limits(&mut fields).unwrap_or_default(),
        tty: fields.flag("tty").unwrap_or_default(),
        ..RunSpec::default()
    };
    match read_exec(&mut fields, image.is_some()) {
        Some(Process::Shell(command)) => spec.cmd = Some(command),
        Some(Process::Args(args)) => spec.args = args,
        Some(Process::Image) | None => {}
    }
    read_resources(&mut fields, &mut spec);
    inputs::read_env(&mut fields, "environment", &mut spec);
    for variable in std::mem::take(&mut spec.env_keys).into_keys() {
        let path = format!("environment/{variable}");
        fields.violation(&path, "'kv' is only supported in the pod's environment, not in a container's");
    }
    let artifacts = fields.list("artifacts").unwrap_or_default();
    spec.fetch = artifacts.iter().filter_map(|item| inputs::read_artifact(item, &fields)).collect();
    if let Some(mut lifecycle) = fields.object("lifecycle") {
        spec.kill_grace = read_seconds(&mut lifecycle, "killGracePeriodSeconds");
        lifecycle.finish();
    }
    fields.unsupported("linuxInfo", "seccomp and IPC settings");
    let (port_mappings, protocols) = read_endpoints(&mut fields, networks);
    if spec.is_host_network() {
        let definition = |port: PortMapping| PortDefinition {
            port: port.host_port.unwrap_or(0),
            transport: port.transport,
            name: port.name,
            labels: port.labels,
        };
        spec.port_definitions = port_mappings.into_iter().map(definition).collect();
        spec.require_ports = true;
        let container = Container { kind: ContainerKind::Mesos, docker: image, ..Container::default() };
        spec.container = container.docker.is_some().then_some(container);
    } else {
        let (kind, volumes) = (ContainerKind::Mesos, Vec::new());
        spec.container = Some(Container { kind, docker: image, volumes, port_mappings });
    }
    let mounts = fields.list("volumeMounts").unwrap_or_default();
    let mounts = mounts.iter().filter_map(|item| read_mount(item, problems)).collect();
    let is_init = fields.flag("init").unwrap_or_default();
    let mut container = ContainerSpec { name: name.unwrap_or_default(), spec, mounts, protocols, is_init };
    container.spec.health_checks = read_health_check(&mut fields, &container).into_iter().collect();
    fields.finish();
    Some(container)
}

fn read_image(fields: &mut Fields) -> Option<DockerImage> {
    let mut inner = fields.object("image")?;
    let kind = inner.text("kind");
    let kind = inner.required("kind", kind);
    if kind.is_some_and(|kind| !kind.eq_ignore_ascii_case("docker")) {
        inner.violation("kind", "only DOCKER images are supported by this version yet");
    }
    let image = inner.one_line("id");
    let image = inner.required("id", image);
    let force_pull = inner.flag("forcePull").unwrap_or_default();
    let pull_secret = inner.object("pullConfig").and_then(|mut config| {
        let secret = config.non_empty_text("secret");
        let secret = config.required("secret", secret);
        config.finish();
        secret
    });
    inner.unsupported("labels", "labels of images");
    inner.finish();
    Some(DockerImage { image: image?, force_pull, pull_secret, ..DockerImage::default() })
}

fn read_exec(fields: &mut Fields, has_image: bool) -> Option<Process> {
    let mut inner = fields.object("exec")?;
    let process = read_command(&mut inner);
    let is_overridden = inner.flag("overrideEntrypoint");
    let message = match &process {
        Some(Process::Shell(_)) if is_overridden == Some(false) => "must be true with 'command.shell'",
        Some(Process::Args(_)) if is_overridden == Some(true) && has_image => {
            "is not supported with 'command.argv' by this version yet; use 'command.shell'"
        }
        _ => "",
    };
    if !message.is_empty() {
        inner.violation("overrideEntrypoint", message);
    }
    inner.finish();
    process
}

/// Reads `command`, either a shell command or an argument vector.
fn read_command(exec: &mut Fields) -> Option<Process> {
    let command = exec.object("command");
    let mut inner = exec.required("command", command)?;
    let shell = inner.non_empty_text("shell");
    let argv = inner.texts("argv").filter(|argv| !argv.is_empty());
    let process = match (shell, argv) {
        (Some(shell), None) => Some(Process::Shell(shell)),
        (None, Some(argv)) => Some(Process::Args(argv)),
        _ => None,
    };
    if process.is_none() {
        inner.problems().violation(inner.path(), "must have either 'shell' or 'argv'");
    }
    inner.finish();
    process
}

fn read_resources(fields: &mut Fields, spec: &mut RunSpec) {
    let resources = fields.object("resources");
    let Some(mut inner) = fields.required("resources", resources) else { return };
    let mut amount = |name, min| inner.number(name, min, AMOUNT_MAX).and_then(Scalar::from_f64);
    spec.cpus = amount("cpus", 0.001).unwrap_or(spec.cpus);
    spec.mem = amount("mem", 0.0).unwrap_or(spec.mem);
    spec.disk = amount("disk", 0.0).unwrap_or(spec.disk);
    spec.gpus = read_gpus(&mut inner);
    inner.finish();
}

type Endpoints = (Vec<PortMapping>, BTreeMap<String, Vec<String>>);

/// Returns the port mappings, and the protocols of each endpoint as the client wrote them.
fn read_endpoints(fields: &mut Fields, networks: &[Network]) -> Endpoints {
    let (mut ports, mut protocols) = (Vec::new(), BTreeMap::new());
    for item in fields.list("endpoints").unwrap_or_default() {
        let Some(mut inner) = Fields::open(item.value, item.path.clone(), fields.problems()) else {
            continue;
        };
        let name = inner.non_empty_text("name");
        let name = inner.required("name", name).unwrap_or_default();
        let given_protocols = inner.texts("protocol").unwrap_or_default();
        let container_port = inner.integer("containerPort", 1, PORT_MAX);
        let host_port = inner.integer("hostPort", 0, PORT_MAX).and_then(|port| u16::try_from(port).ok());
        let is_host = networks.contains(&Network::Host);
        if is_host && container_port.is_some() {
            inner.violation("containerPort", "is not allowed when using host-mode networking");
        }
        if !is_host && inner.value("containerPort").is_none() {
            inner.violation("containerPort", "is required when using container-mode networking");
        }
        let is_named = networks.iter().any(|network| matches!(network, Network::Named { .. }));
        ports.push(PortMapping {
            container_port: container_port.and_then(|port| u16::try_from(port).ok()).unwrap_or(0),
            host_port: host_port.or((!is_named).then_some(0)),
            service_port: 0,
            transport: transport(&given_protocols),
            name: Some(name.clone()),
            labels: inner.text_map("labels").unwrap_or_default(),
            network_names: inner.texts("networkNames").unwrap_or_default(),
        });
        if !given_protocols.is_empty() {
            protocols.insert(name, given_protocols);
        }
        inner.finish();
    }
    (ports, protocols)
}

/// All protocols but UDP use TCP.
fn transport(protocols: &[String]) -> PortProtocol {
    let is_udp = |protocol: &&String| protocol.eq_ignore_ascii_case("udp");
    match protocols.iter().filter(is_udp).count() {
        0 => PortProtocol::Tcp,
        udp if udp == protocols.len() => PortProtocol::Udp,
        _ => PortProtocol::UdpTcp,
    }
}

fn read_mount(item: &Item, problems: &Problems) -> Option<VolumeMount> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let volume = inner.non_empty_text("name");
    let volume = inner.required("name", volume);
    let path = inner.non_empty_text("mountPath");
    let path = inner.required("mountPath", path);
    let read_only = inner.flag("readOnly").unwrap_or_default();
    inner.finish();
    Some(VolumeMount { volume: volume?, path: path?, read_only })
}

fn read_health_check(fields: &mut Fields, container: &ContainerSpec) -> Option<HealthCheck> {
    let mut inner = fields.object("healthCheck")?;
    let (http, tcp, exec) = (inner.object("http"), inner.object("tcp"), inner.object("exec"));
    let check = match (http, tcp, exec) {
        (Some(mut http), None, None) => {
            let path = http.text("path");
            let is_https = http.choice("scheme", &[("HTTP", false), ("HTTPS", true)]);
            let port_index = read_endpoint_index(&mut http, container);
            http.finish();
            let is_https = is_https.unwrap_or_default();
            let protocol = if is_https { HealthProtocol::MesosHttps } else { HealthProtocol::MesosHttp };
            HealthCheck { path, port_index, ..health::read_timing(&mut inner, protocol) }
        }
        (None, Some(mut tcp), None) => {
            let port_index = read_endpoint_index(&mut tcp, container);
            tcp.finish();
            HealthCheck { port_index, ..health::read_timing(&mut inner, HealthProtocol::MesosTcp) }
        }
        (None, None, Some(mut exec)) => {
            let command = match read_command(&mut exec) {
                Some(Process::Shell(command)) => Some(command),
                Some(_) => {
                    exec.violation("command/argv", "is not supported by this version yet; use 'shell'");
                    None
                }
                None => None,
            };
            exec.finish();
            HealthCheck { command, ..health::read_timing(&mut inner, HealthProtocol::Command) }
        }
        _ => {
            inner.problems().violation(inner.path(), "must have exactly one of http, tcp and exec");
            return None;
        }
    };
    inner.finish();
    Some(check)
}

/// The position of an endpoint in the host ports of its container.
fn read_endpoint_index(check: &mut Fields, container: &ContainerSpec) -> Option<u32> {
    let name = check.non_empty_text("endpoint");
    let name = check.required("endpoint", name)?;
    let position = container.host_port_names().iter().position(|known| *known == name);
    if position.is_none() {
        check.violation("endpoint", "must be an endpoint of this container that has a host port");
    }
    u32::try_from(position?).ok()
}
