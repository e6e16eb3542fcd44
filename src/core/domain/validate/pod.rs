//! Validates pods by applying the rules for apps to the shared fields, and then to each container.

use std::collections::BTreeSet;

use super::{Violations, app, are_distinct, check_dns_label};
use crate::domain::{
    AppId, Container, ContainerKind, ContainerSpec, DockerImage, PodSpec, PodVolumeSource, PortDemand,
    RunSpec, Violation,
};

pub const CONTAINERS_MAX: usize = 32;
const VOLUMES_MAX: usize = 128;

/// Maps the JSON path of a field in an app to its path in a pod.
const SHARED_FIELDS: [(&str, &str); 7] = [
    ("/env", "/environment"),
    ("/instances", "/scaling/instances"),
    ("/constraints", "/scheduling/placement/constraints"),
    ("/acceptedResourceRoles", "/scheduling/placement/acceptedResourceRoles"),
    ("/upgradeStrategy", "/scheduling/upgrade"),
    ("/unreachableStrategy", "/scheduling/unreachableStrategy"),
    ("/backoffFactor", "/scheduling/backoff/backoffFactor"),
];

/// Maps the JSON path of a field in an app to its path in a pod's container. Other fields are checked once, for the pod.
const CONTAINER_FIELDS: [(&str, &str); 16] = [
    ("/cmd", "/exec/command/shell"),
    ("/args", "/exec/command/argv"),
    ("/user", "/user"),
    ("/env", "/environment"),
    ("/fetch", "/artifacts"),
    ("/cpus", "/resources/cpus"),
    ("/gpus", "/resources/gpus"),
    ("/resourceLimits", "/resourceLimits"),
    ("/container/docker/image", "/image/id"),
    ("/container/docker/pullConfig", "/image/pullConfig"),
    ("/container/volumes", "/volumeMounts"),
    ("/container/portMappings", "/endpoints"),
    ("/portDefinitions", "/endpoints"),
    ("/healthChecks(0)/command", "/healthCheck/exec/command"),
    ("/healthChecks(0)/path", "/healthCheck/http/path"),
    ("/healthChecks(0)", "/healthCheck"),
];

pub(super) fn violations(id: &AppId, spec: &RunSpec, pod: &PodSpec) -> Violations {
    let mut violations = Violations::default();
    for violation in app(Some(id), &shared(spec)).0 {
        let translated = with_pod_path(&violation, &SHARED_FIELDS);
        violations.0.push(translated.unwrap_or(violation));
    }
    violations.require(!pod.containers.is_empty(), "/containers", "must have at least one container");
    violations.check_count(pod.containers.len(), CONTAINERS_MAX, "/containers");
    violations.check_count(pod.volumes.len(), VOLUMES_MAX, "/volumes");
    check_volumes(pod, &mut violations);
    let names = pod.containers.iter().map(|container| container.name.as_str());
    violations.require(are_distinct(names), "/containers", "names of containers must be unique");
    check_ports(spec, &mut violations);
    for (at, container) in pod.containers.iter().take(CONTAINERS_MAX).enumerate() {
        let path = format!("/containers({at})");
        check_dns_label(Some(&container.name), &format!("{path}/name"), &mut violations);
        check_mounts(container, pod, &path, &mut violations);
        check_process(container, &path, &mut violations);
        let is_step = at + 1 < pod.containers.len()
            && container.spec.health_checks.is_empty()
            && container.spec.ports().next().is_none();
        let message =
            "is only for a container that another follows, and that has no endpoint and no health check";
        violations.require(!container.is_init || is_step, &format!("{path}/init"), message);
        let own = app(Some(id), &as_app(container, spec, pod)).0;
        let own = own.iter().filter_map(|violation| with_pod_path(violation, &CONTAINER_FIELDS));
        violations.0.extend(own.map(|violation| violation.below(&path)));
    }
    violations
}

/// An app with the pod's shared fields, and valid placeholders for the other fields.
fn shared(spec: &RunSpec) -> RunSpec {
    let docker = Some(DockerImage { image: "pod".to_owned(), ..DockerImage::default() });
    let container = Some(Container { kind: ContainerKind::Mesos, docker, ..Container::default() });
    let (port_definitions, health_checks) = (Vec::new(), Vec::new());
    RunSpec { pod: None, container, port_definitions, health_checks, ..spec.clone() }
}

fn as_app(container: &ContainerSpec, spec: &RunSpec, pod: &PodSpec) -> RunSpec {
    let mut own = container.with_volumes(pod);
    own.secrets.clone_from(&spec.secrets);
    // Ephemeral volumes are validated as host volumes, which need an absolute host path, so give them one.
    let volumes = own.container.iter_mut().flat_map(|container| &mut container.volumes);
    for volume in volumes.filter(|volume| volume.is_host() && !volume.host_path.starts_with('/')) {
        volume.host_path.insert(0, '/');
    }
    own
}

/// Translates the path of a violation from app to pod. `None` if `fields` does not contain the path.
fn with_pod_path(violation: &Violation, fields: &[(&str, &str)]) -> Option<Violation> {
    let path = fields.iter().find_map(|(of_app, of_pod)| {
        let rest = violation.path.strip_prefix(of_app)?;
        (rest.is_empty() || rest.starts_with(['/', '('])).then(|| format!("{of_pod}{rest}"))
    })?;
    Some(Violation::new(path.replace("/containerPath", "/mountPath"), violation.message.clone()))
}

fn check_volumes(pod: &PodSpec, violations: &mut Violations) {
    let names = pod.volumes.iter().map(|volume| volume.name.as_str());
    violations.require(are_distinct(names), "/volumes", "names of volumes must be unique");
    let mounts = pod.containers.iter().flat_map(|container| &container.mounts);
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.volume.as_str()).collect();
    for (at, volume) in pod.volumes.iter().enumerate() {
        let path = format!("/volumes({at})");
        check_dns_label(Some(&volume.name), &format!("{path}/name"), violations);
        if let PodVolumeSource::Host(host) = &volume.source {
            let message = "must be an absolute path; omit it for a directory that the containers share";
            violations.require(host.starts_with('/'), &format!("{path}/host"), message);
        }
        let is_mounted = mounted.contains(volume.name.as_str());
        violations.require(is_mounted, &path, "volume must be referenced by at least one container");
    }
}

fn check_mounts(container: &ContainerSpec, pod: &PodSpec, path: &str, violations: &mut Violations) {
    violations.check_count(container.mounts.len(), VOLUMES_MAX, &format!("{path}/volumeMounts"));
    for (at, mount) in container.mounts.iter().enumerate() {
        let is_known = pod.volumes.iter().any(|volume| volume.name == mount.volume);
        let message = "names no volume of the pod; define it in 'volumes'";
        violations.require(is_known, &format!("{path}/volumeMounts({at})/name"), message);
    }
}

fn check_process(container: &ContainerSpec, path: &str, violations: &mut Violations) {
    let spec = &container.spec;
    let has_process = spec.cmd.is_some() || !spec.args.is_empty() || spec.image().is_some();
    violations.require(has_process, path, "must have a command in 'exec', an 'image', or both");
    let message = "is required with this network; a container without an image uses the host's";
    violations.require(spec.is_host_network() || spec.image().is_some(), &format!("{path}/image"), message);
}

/// The containers share one network, so their ports must be unique across the pod.
fn check_ports(spec: &RunSpec, violations: &mut Violations) {
    let path = "/containers";
    let mappings = || spec.container.iter().flat_map(|container| &container.port_mappings);
    let names = spec.port_definitions.iter().map(|port| port.name.as_ref());
    let names = names.chain(mappings().map(|port| port.name.as_ref()));
    violations.require(are_distinct(names), path, "names of endpoints must be unique in the pod");
    let container_ports = mappings().map(|port| port.container_port);
    violations.require(are_distinct(container_ports), path, "container ports must be unique in the pod");
    let host_ports = spec.port_demands().into_iter().filter_map(|demand| match demand {
        PortDemand::Exactly(port) => Some(port),
        PortDemand::Any => None,
    });
    violations.require(are_distinct(host_ports), path, "host ports must be unique in the pod");
}
