//! Decodes networks and ports, including their legacy fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::super::reader::{Fields, Item, Problems, integer_at};
use super::container::{self, ContainerDraft, LegacyNetwork, PORT_MAX};
use platformd_core::domain::{
    Container, ContainerKind, Network, PortDefinition, PortMapping, PortProtocol, RunSpec,
};

/// Network name that means bridge networking in `ipAddress`.
const BRIDGE_NAME: &str = "mesos-bridge";
const NETWORK_NAME_CHARS_MAX: usize = 63;
/// Docker's own network, for container networks without a name. Marathon has `--default_network_name` for them.
const DEFAULT_NETWORK: &str = "bridge";

/// Fields that depend on each other, with legacy forms converted.
pub(super) struct NetworkSettings {
    pub(super) container: Option<Container>,
    pub(super) networks: Vec<Network>,
    pub(super) port_definitions: Vec<PortDefinition>,
    pub(super) require_ports: bool,
}

/// The legacy field `ipAddress`.
struct IpAddress {
    network_name: Option<String>,
    labels: BTreeMap<String, String>,
    discovery: Option<Vec<PortMapping>>,
}

pub(super) fn read(fields: &mut Fields) -> NetworkSettings {
    let draft = container::read(fields);
    let networks = read_networks(fields);
    let ip_address = read_ip_address(fields);
    let definitions = read_definitions(fields, ip_address.is_some());
    let require_ports = fields.flag("requirePorts").unwrap_or_default();
    reject_docker_discovery(fields, draft.as_ref(), ip_address.as_ref());

    let networks = choose_networks(fields, networks, draft.as_ref(), ip_address.as_ref());
    if networks.contains(&Network::Host) {
        // Like Marathon, ignores port mappings with host networking.
        let container = draft.map(|draft| draft.container);
        let port_definitions = definitions.unwrap_or_else(|| vec![default_definition()]);
        return NetworkSettings { container, networks, port_definitions, require_ports };
    }
    let container = with_mappings(draft, ip_address, &networks);
    NetworkSettings {
        container: Some(container),
        networks,
        port_definitions: Vec::new(),
        require_ports: false,
    }
}

/// In DC/OS, only the cluster reaches a port without a host port. A bridge needs one, so that is private.
pub(super) fn publish_within_cluster(spec: &mut RunSpec) {
    let is_dcos = spec.networks.iter().any(Network::is_dcos);
    let mappings = spec.container.iter_mut().filter(|_| is_dcos).flat_map(|it| &mut it.port_mappings);
    for (index, mapping) in mappings.enumerate() {
        // Proxies serve a UDP port only if a label asks for it.
        if mapping.host_port.is_none() && mapping.transport != PortProtocol::Udp {
            mapping.host_port = Some(0);
            spec.labels.entry(format!("PLATFORMD_{index}_PRIVATE")).or_insert_with(|| "true".to_owned());
        }
    }
}

/// Adds port mappings to the container. Creates a container if there is none, since only
/// host networking works without one.
fn with_mappings(
    draft: Option<ContainerDraft>,
    ip_address: Option<IpAddress>,
    networks: &[Network],
) -> Container {
    let (mut container, mappings) = match draft {
        Some(draft) => (draft.container, draft.mappings),
        None => (Container { kind: ContainerKind::Mesos, ..Container::default() }, None),
    };
    let discovered = ip_address.and_then(|ip_address| ip_address.discovery);
    let is_project = networks.iter().any(|network| matches!(network, Network::Project { .. }));
    let default = || if is_project { Vec::new() } else { vec![container::default_mapping()] };
    let mut mappings = mappings.or(discovered).unwrap_or_else(default);
    if is_project || networks.contains(&Network::Bridge) {
        for mapping in &mut mappings {
            mapping.host_port.get_or_insert(0);
        }
    }
    container.port_mappings = mappings;
    container
}

/// `None` if there are none.
pub(crate) fn read_networks(fields: &mut Fields) -> Option<Vec<Network>> {
    let items = fields.list("networks")?;
    let networks: Vec<Network> =
        items.iter().filter_map(|item| read_network(item, fields.problems())).collect();
    (!networks.is_empty()).then_some(networks)
}

fn read_network(item: &Item, problems: &Problems) -> Option<Network> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    // The error for another mode is Marathon's, and lists only its modes.
    let mode = if inner.value("mode").is_some_and(|mode| mode == "project") {
        Some("project")
    } else {
        inner.choice("mode", &["host", "container/bridge", "container"].map(|mode| (mode, mode)))
    };
    // The default applies only to a missing mode. If the mode is invalid, `choice` has already reported it.
    let mode = mode.unwrap_or(if inner.value("mode").is_some() { "invalid" } else { "container" });
    let name = read_network_name(&mut inner, "name");
    let labels = inner.text_map("labels").unwrap_or_default();
    if mode != "project" {
        inner.ignored_list("aliases");
        inner.ignored_list("segments");
        // Ignoring it would leave open what was meant to be closed.
        if inner.flag("internal") == Some(true) {
            inner.violation("internal", "needs the mode project");
        }
    }
    let network = match (mode, name) {
        ("host", None) if labels.is_empty() => Some(Network::Host),
        ("host", _) => {
            problems.violation(inner.path(), "Host networks may not have names or labels");
            Some(Network::Host)
        }
        ("container/bridge", None) if labels.is_empty() => Some(Network::Bridge),
        ("container/bridge", None) => {
            inner.violation(
                "labels",
                "labels of bridge networks are not supported by this version yet; remove them",
            );
            Some(Network::Bridge)
        }
        ("container/bridge", Some(_)) => {
            inner.violation("name", "Bridge networks may not have names");
            Some(Network::Bridge)
        }
        ("project", name) => {
            if name.is_some() || !labels.is_empty() {
                problems
                    .violation(inner.path(), "the project's network has no name or labels; use 'aliases'");
            }
            let membership = platformd_core::domain::Membership {
                segments: inner.texts("segments").into_iter().flatten().collect(),
                is_internal: inner.flag("internal").unwrap_or_default(),
            };
            Some(Network::Project { aliases: inner.texts("aliases").unwrap_or_default(), membership })
        }
        ("container", Some(name)) => Some(Network::Named { name, labels }),
        ("container", None) => Some(default_network(problems, inner.path(), labels)),
        _ => None,
    };
    inner.finish();
    network
}

fn default_network(problems: &Problems, path: &str, labels: BTreeMap<String, String>) -> Network {
    problems.warn("Docker's network 'bridge' is used, since no name is given in", path);
    Network::Named { name: DEFAULT_NETWORK.to_owned(), labels }
}

/// Accepts the names that Docker does. A stored definition may have any name, which it got from `ipAddress`.
fn read_network_name(fields: &mut Fields, field: &'static str) -> Option<String> {
    let name = fields.text(field)?;
    let is_valid = name.len() <= NETWORK_NAME_CHARS_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
    if !is_valid && !fields.problems().is_stored() {
        fields.json_error(field, "error.pattern");
        fields.json_error(
            field,
            "expected at most 63 letters, digits, '_', '.' and '-', the first a letter or digit",
        );
    }
    Some(name)
}

fn read_ip_address(fields: &mut Fields) -> Option<IpAddress> {
    let mut inner = fields.object("ipAddress")?;
    let network_name = read_network_name(&mut inner, "networkName");
    let labels = inner.text_map("labels").unwrap_or_default();
    inner.ignored_list("groups");
    let discovery = inner.object("discovery").and_then(|mut discovery| {
        let ports = discovery.list("ports");
        let problems = discovery.problems();
        discovery.finish();
        Some(ports?.iter().filter_map(|item| container::read_discovery(item, problems)).collect())
    });
    inner.finish();
    Some(IpAddress { network_name, labels, discovery })
}

/// From `portDefinitions` or the legacy field `ports`.
fn read_definitions(fields: &mut Fields, has_ip_address: bool) -> Option<Vec<PortDefinition>> {
    let definitions = fields.list("portDefinitions").map(|items| {
        items.iter().filter_map(|item| read_definition(item, fields.problems())).collect::<Vec<_>>()
    });
    let ports = read_ports(fields);
    let has_ports = definitions.as_ref().is_some_and(|list: &Vec<_>| !list.is_empty())
        || ports.as_ref().is_some_and(|ports| !ports.is_empty());
    if has_ip_address && has_ports {
        fields.problems().violation(fields.path(), "cannot specify both an IP address and port");
    }
    let Some(definitions) = definitions else { return ports.map(|ports| definitions_of(&ports)) };
    let numbers = definitions.iter().map(|definition| definition.port);
    let differ = ports.is_some_and(|ports| !numbers.eq(ports));
    // Responses contain both fields, and clients may send them back with only one changed. `portDefinitions`
    // wins then.
    if differ && !is_round_trip(fields) {
        fields.problems().violation(fields.path(), "cannot specify both ports and port definitions");
    }
    Some(definitions)
}

fn is_round_trip(fields: &mut Fields) -> bool {
    fields.value("version").or(fields.value("versionInfo")).is_some()
}

fn read_ports(fields: &mut Fields) -> Option<Vec<u16>> {
    let items = fields.list("ports")?;
    let read_port = |item: &Item| integer_at(item.value, &item.path, (0, PORT_MAX), fields.problems());
    let ports: Vec<u16> =
        items.iter().filter_map(read_port).filter_map(|port| u16::try_from(port).ok()).collect();
    let mut seen = BTreeSet::new();
    if !ports.iter().filter(|port| **port != 0).all(|port| seen.insert(*port)) {
        fields.violation("ports", "ports must be unique");
    }
    Some(ports)
}

fn read_definition(item: &Item, problems: &Problems) -> Option<PortDefinition> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let definition = PortDefinition {
        port: container::port(&mut inner, "port").unwrap_or_default(),
        transport: container::transport(&mut inner),
        name: inner.text("name"),
        labels: inner.text_map("labels").unwrap_or_default(),
    };
    inner.finish();
    Some(definition)
}

fn definitions_of(ports: &[u16]) -> Vec<PortDefinition> {
    ports.iter().map(|port| PortDefinition { port: *port, ..PortDefinition::default() }).collect()
}

/// The port of an app that does not define any.
fn default_definition() -> PortDefinition {
    PortDefinition { name: Some("default".to_owned()), ..PortDefinition::default() }
}

/// Marathon 1.4 ignored `networks`, and later versions refused it beside a legacy field. So that field decides the mode.
fn choose_networks(
    fields: &Fields,
    networks: Option<Vec<Network>>,
    draft: Option<&ContainerDraft>,
    ip_address: Option<&IpAddress>,
) -> Vec<Network> {
    let Some(networks) = networks else { return vec![legacy_network(fields, draft, ip_address)] };
    let mode = draft.and_then(|draft| draft.network);
    if mode.is_none() && ip_address.is_none() {
        return networks;
    }
    let legacy = if mode.is_some() { "container/docker/network" } else { "ipAddress" };
    let legacy_name = ip_address.and_then(|ip_address| ip_address.network_name.as_deref());
    let agrees = |network: &Network| match (network, mode) {
        (Network::Host, Some(LegacyNetwork::Host)) | (Network::Bridge, Some(LegacyNetwork::Bridge)) => true,
        (Network::Named { name, .. }, Some(LegacyNetwork::User) | None) => {
            legacy_name.is_none_or(|it| it == name)
        }
        _ => false,
    };
    if networks.iter().all(agrees) {
        fields.problems().warn("no effect beside 'networks':", &fields.path_of(legacy));
        return networks;
    }
    let what = format!("ignored, since it contradicts '{}':", legacy.replace('/', "."));
    fields.problems().warn(&what, &fields.path_of("networks"));
    vec![legacy_network(fields, draft, ip_address)]
}

fn reject_docker_discovery(fields: &Fields, draft: Option<&ContainerDraft>, ip_address: Option<&IpAddress>) {
    let is_docker = draft.is_some_and(|draft| draft.container.kind == ContainerKind::Docker);
    let has_discovery_ports =
        ip_address.and_then(|ip| ip.discovery.as_ref()).is_some_and(|ports| !ports.is_empty());
    if is_docker && has_discovery_ports {
        fields.violation("ipAddress/discovery", "ipAddress/discovery is not allowed for Docker containers");
    }
}

/// The network according to legacy fields. Default is host networking.
fn legacy_network(
    fields: &Fields,
    draft: Option<&ContainerDraft>,
    ip_address: Option<&IpAddress>,
) -> Network {
    match (draft.and_then(|draft| draft.network), ip_address) {
        (Some(LegacyNetwork::Host), _) | (None, None) => Network::Host,
        (Some(LegacyNetwork::Bridge), _) => Network::Bridge,
        (Some(LegacyNetwork::None), _) => {
            fields.violation("container/docker/network", "network NONE is not supported; use HOST or BRIDGE");
            Network::Host
        }
        (Some(LegacyNetwork::User) | None, ip_address) => {
            let name = ip_address.and_then(|ip_address| ip_address.network_name.clone());
            let labels = ip_address.map(|ip_address| ip_address.labels.clone()).unwrap_or_default();
            match name {
                Some(name) if name == BRIDGE_NAME => Network::Bridge,
                Some(name) => Network::Named { name, labels },
                None => default_network(fields.problems(), &fields.path_of("ipAddress/networkName"), labels),
            }
        }
    }
}

/// The port numbers in a list of ports or port definitions.
pub(super) fn port_numbers(list: &Value) -> Option<Vec<u64>> {
    let number = |item: &Value| match item {
        Value::Object(map) => map.get("port").map_or(Some(0), Value::as_u64),
        _ => item.as_u64(),
    };
    list.as_array()?.iter().map(number).collect()
}
