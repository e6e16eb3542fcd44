//! Turns a container of Mesos into that of an app.

use std::collections::BTreeMap;

use platformd_core::domain::{
    Container, ContainerKind, DockerImage, Network, PortMapping, PortProtocol, PortRanges, RunSpec, Volume,
};
use platformd_core::mesos::{self, ContainerInfo, ContainerType, DockerNetwork, VolumeMode};

/// The network of Mesos' own containerizer that is like Docker's bridge.
const MESOS_BRIDGE: &str = "mesos-bridge";

/// Sets the container and the network of `spec`. Returns the host ports of its mappings, which must be among `ports`.
pub(super) fn add(spec: &mut RunSpec, info: &ContainerInfo, ports: &PortRanges) -> Result<Vec<u16>, String> {
    let unsupported = [
        ("linux_info", info.linux_info.is_some()),
        ("rlimit_info", info.rlimit_info.is_some()),
        ("volumes.image", info.volumes.iter().any(|volume| volume.image.is_some())),
        ("volumes.source", info.volumes.iter().any(|volume| volume.source.is_some())),
    ];
    if let Some((name, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
        return Err(format!("'ContainerInfo.{name}' is not supported"));
    }
    let name = info.network_infos.iter().find_map(|network| network.name.clone());
    let named = |name| Network::Named { name, labels: BTreeMap::new() };
    let mut mappings: Vec<&mesos::PortMapping> =
        info.network_infos.iter().flat_map(|it| &it.port_mappings).collect();
    let (kind, docker, network) = match info.r#type {
        ContainerType::Docker => {
            let docker = info
                .docker
                .as_ref()
                .ok_or("DockerInfo 'docker' is not set for DOCKER typed ContainerInfo")?;
            let network = match docker.network {
                DockerNetwork::Host => Network::Host,
                DockerNetwork::Bridge => Network::Bridge,
                DockerNetwork::User => named(name.ok_or("The network USER needs a name in 'network_infos'")?),
                DockerNetwork::None => return Err("The network NONE is not supported; use BRIDGE".to_owned()),
            };
            mappings.extend(&docker.port_mappings);
            let image = DockerImage {
                image: docker.image.clone(),
                force_pull: docker.force_pull_image.unwrap_or(false),
                privileged: docker.privileged,
                parameters: docker.parameters.iter().map(|it| (it.key.clone(), it.value.clone())).collect(),
                pull_secret: None,
            };
            (ContainerKind::Docker, Some(image), network)
        }
        ContainerType::Mesos => {
            let image = info.mesos.as_ref().and_then(|it| it.image.as_ref()).map(image).transpose()?;
            let network =
                name.map_or(
                    Network::Host,
                    |name| if name == MESOS_BRIDGE { Network::Bridge } else { named(name) },
                );
            (ContainerKind::Mesos, image, network)
        }
    };
    if network == Network::Host && !mappings.is_empty() {
        return Err("Port mappings are only supported for bridge and user-defined networks".to_owned());
    }
    let mapped =
        mappings.into_iter().map(|mapping| port_mapping(mapping, ports)).collect::<Result<Vec<_>, _>>()?;
    let (host_ports, port_mappings) = mapped.into_iter().unzip();
    let volumes = info.volumes.iter().map(volume).collect::<Result<_, _>>()?;
    spec.container = Some(Container { kind, docker, volumes, port_mappings });
    (spec.networks, spec.tty) = (vec![network], info.tty_info.is_some());
    Ok(host_ports)
}

fn image(image: &mesos::Image) -> Result<DockerImage, String> {
    let docker = image.docker.as_ref().ok_or("Only images of the type DOCKER are supported")?;
    if docker.credential.is_some() || docker.config.is_some() {
        return Err(
            "Credentials in 'mesos.image' are not supported; log in to the registry on the agents".to_owned()
        );
    }
    Ok(DockerImage { image: docker.name.clone(), force_pull: !image.cached, ..DockerImage::default() })
}

/// Like a port of an app, it takes any host port: the framework has chosen it from an offer.
fn port_mapping(mapping: &mesos::PortMapping, ports: &PortRanges) -> Result<(u16, PortMapping), String> {
    let host_port = u16::try_from(mapping.host_port).ok().filter(|port| ports.contains(*port));
    let host_port =
        host_port.ok_or_else(|| format!("Port [{}] not included in resources", mapping.host_port))?;
    let container_port =
        u16::try_from(mapping.container_port).map_err(|_| "'container_port' must be at most 65535")?;
    let transport = match mapping.protocol.as_deref().map(str::to_ascii_lowercase).as_deref() {
        None | Some("tcp") => PortProtocol::Tcp,
        Some("udp") => PortProtocol::Udp,
        Some(_) => return Err("The protocol of a port mapping must be tcp or udp".to_owned()),
    };
    Ok((host_port, PortMapping { container_port, host_port: Some(0), transport, ..PortMapping::default() }))
}

fn volume(volume: &mesos::Volume) -> Result<Volume, String> {
    let host_path =
        volume.host_path.clone().filter(|path| !path.is_empty()).ok_or("A volume must have a 'host_path'")?;
    let (container_path, read_only) = (volume.container_path.clone(), volume.mode == VolumeMode::ReadOnly);
    Ok(Volume { container_path, host_path, read_only, ..Volume::default() })
}
