//! Decodes `container`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::super::reader::{Fields, Item, Problems};
use super::volumes;
use platformd_core::domain::{Container, ContainerKind, DockerImage, PortMapping, PortProtocol};

pub(super) const PORT_MAX: u32 = u16::MAX as u32;

/// Values of the legacy field `container.docker.network`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LegacyNetwork {
    Host,
    Bridge,
    User,
    None,
}

/// A container whose legacy ports and network are not converted yet.
pub(super) struct ContainerDraft {
    /// Without port mappings.
    pub(super) container: Container,
    /// From `portMappings` or `docker.portMappings`.
    pub(super) mappings: Option<Vec<PortMapping>>,
    /// From `docker.network`.
    pub(super) network: Option<LegacyNetwork>,
}

pub(super) fn read(fields: &mut Fields) -> Option<ContainerDraft> {
    let networks = fields.value("networks").and_then(Value::as_array);
    let is_service = fields.value("labels").is_some_and(|labels| labels.get("compose.service").is_some());
    let is_project = is_service
        || networks.into_iter().flatten().any(|it| it.get("mode").is_some_and(|mode| mode == "project"));
    let mut inner = fields.object("container")?;
    let kinds = [("DOCKER", ContainerKind::Docker), ("MESOS", ContainerKind::Mesos)];
    let kind = inner.choice("type", &kinds).unwrap_or_default();
    let docker = read_docker(&mut inner, kind, is_project);
    let mappings = read_mappings(&mut inner);
    let volumes = volumes::read_all(&mut inner);
    inner.unsupported("linuxInfo", "seccomp and IPC settings");
    inner.unsupported("appc", "appc images");

    let (image, legacy_mappings, network) = docker.unwrap_or_default();
    let has_items = |list: &Option<Vec<_>>| list.as_ref().is_some_and(|list| !list.is_empty());
    if has_items(&mappings) && has_items(&legacy_mappings) {
        inner.violation("portMappings", "must not be set together with container.docker.portMappings");
    }
    let mappings = mappings.filter(|list| !list.is_empty() || legacy_mappings.is_none()).or(legacy_mappings);
    inner.finish();
    let container = Container { kind, docker: image, volumes, port_mappings: Vec::new() };
    Some(ContainerDraft { container, mappings, network })
}

/// The image, the legacy port mappings and the legacy network of `container.docker`.
type DockerFields = (Option<DockerImage>, Option<Vec<PortMapping>>, Option<LegacyNetwork>);

fn read_docker(container: &mut Fields, kind: ContainerKind, is_project: bool) -> Option<DockerFields> {
    let mut inner = container.object("docker")?;
    let image = inner.one_line("image");
    let image = inner.required("image", image);
    let force_pull = inner.flag("forcePullImage").unwrap_or_default();
    let mut privileged = inner.flag("privileged").unwrap_or_default();
    let mut parameters = read_parameters(&mut inner);
    let networks = [
        ("HOST", LegacyNetwork::Host),
        ("BRIDGE", LegacyNetwork::Bridge),
        ("USER", LegacyNetwork::User),
        ("NONE", LegacyNetwork::None),
    ];
    let network = inner.choice("network", &networks);
    let mappings = read_mappings(&mut inner);
    let pull_secret = read_pull_secret(&mut inner, is_project || kind == ContainerKind::Mesos);
    inner.unsupported("credential", "credentials of the Docker containerizer");
    if kind == ContainerKind::Mesos && (privileged || !parameters.is_empty()) {
        // Marathon ignores both for this type.
        inner.problems().warn("only type DOCKER has privileged and parameters, ignored at", inner.path());
        (privileged, parameters) = (false, Vec::new());
    }
    inner.finish();
    let docker = image.map(|image| DockerImage { image, force_pull, privileged, parameters, pull_secret });
    Some((docker, mappings, network))
}

/// The name of the secret with the registry's credentials.
fn read_pull_secret(docker: &mut Fields, is_supported: bool) -> Option<String> {
    let mut inner = docker.object("pullConfig")?;
    let secret = inner.non_empty_text("secret");
    let secret = inner.required("secret", secret);
    inner.finish();
    if !is_supported {
        let message =
            "pullConfig is not supported with Docker containerizer; set the container's type to MESOS";
        docker.violation("pullConfig", message);
    }
    secret
}

pub(crate) fn read_parameters(docker: &mut Fields) -> Vec<(String, String)> {
    let items = docker.list("parameters").unwrap_or_default();
    let read = |item: &Item| {
        let mut inner = Fields::open(item.value, item.path.clone(), docker.problems())?;
        let key = inner.non_empty_text("key");
        let key = inner.required("key", key);
        let value = inner.text("value");
        let value = inner.required("value", value);
        inner.finish();
        Some((key?, value?))
    };
    items.iter().filter_map(read).collect()
}

fn read_mappings(fields: &mut Fields) -> Option<Vec<PortMapping>> {
    let items = fields.list("portMappings")?;
    Some(items.iter().filter_map(|item| read_mapping(item, fields.problems())).collect())
}

fn read_mapping(item: &Item, problems: &Problems) -> Option<PortMapping> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let mapping = PortMapping {
        container_port: port(&mut inner, "containerPort").unwrap_or_default(),
        host_port: port(&mut inner, "hostPort"),
        service_port: port(&mut inner, "servicePort").unwrap_or_default(),
        transport: transport(&mut inner),
        name: inner.text("name"),
        labels: inner.text_map("labels").unwrap_or_default(),
        network_names: inner.texts("networkNames").unwrap_or_default(),
    };
    inner.finish();
    Some(mapping)
}

/// A port of the legacy field `ipAddress.discovery`, which has no host port.
pub(super) fn read_discovery(item: &Item, problems: &Problems) -> Option<PortMapping> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let mapping = PortMapping {
        container_port: port(&mut inner, "number").unwrap_or_default(),
        transport: transport(&mut inner),
        name: inner.text("name"),
        labels: inner.text_map("labels").unwrap_or_default(),
        ..PortMapping::default()
    };
    inner.finish();
    Some(mapping)
}

/// The port mapping of a container that does not define any.
pub(super) fn default_mapping() -> PortMapping {
    PortMapping { name: Some("default".to_owned()), labels: BTreeMap::new(), ..PortMapping::default() }
}

pub(super) fn port(fields: &mut Fields, name: &'static str) -> Option<u16> {
    fields.integer(name, 0, PORT_MAX).and_then(|port| u16::try_from(port).ok())
}

pub(super) fn transport(fields: &mut Fields) -> PortProtocol {
    use PortProtocol::{Tcp, Udp, UdpTcp};
    let protocols = [("tcp", Tcp), ("udp", Udp), ("udp,tcp", UdpTcp), ("tcp,udp", UdpTcp)];
    fields.choice("protocol", &protocols).unwrap_or_default()
}
