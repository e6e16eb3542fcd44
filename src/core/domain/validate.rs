//! Validates app definitions.
//!
//! The rules are Marathon's, the size limits are platformd's. Features that are not
//! supported yet are rejected, never ignored (docs/reference/marathon.md).

mod front_door;
mod inputs;
mod parameters;
mod pod;
mod port_labels;
pub mod project;
mod size;

use std::collections::{BTreeMap, BTreeSet};

pub use self::inputs::{ARTIFACTS_MAX, SECRETS_MAX};
pub use self::parameters::docker_parameters;
pub use self::pod::CONTAINERS_MAX;
pub use self::port_labels::port_labels;
pub use self::size::{costly_pattern, too_large};
use super::agent_limits::{ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX};
use super::readiness_check;
use super::violation::Violations;
use super::{
    ANY_ROLE, AppId, Constraint, ContainerKind, HealthCheck, HealthProtocol, Millionths, Network, Operator,
    Pattern, RunSpec, Scalar, UnreachableStrategy, Violation,
};

/// Maximum number of instances per app. Every master keeps all instances in memory.
pub const INSTANCES_MAX: u32 = 100_000;
/// Maximum number of environment variables per app. The kernel limits environment and arguments to about 2 MiB.
pub const ENV_ENTRIES_MAX: usize = 2048;
pub const LABELS_MAX: usize = 1024;
pub const ARGS_MAX: usize = 4096;
/// Maximum number of ports per app. Every instance uses that many ports of its agent.
pub const PORTS_MAX: usize = 256;
pub const HEALTH_CHECKS_MAX: usize = 32;
pub const VOLUMES_MAX: usize = 128;
pub const DEPENDENCIES_MAX: usize = 1024;
/// Maximum number of characters of an invalid value that an error message quotes.
const SHOWN_CHARS_MAX: usize = 100;
pub const CONSTRAINTS_MAX: usize = 64;
/// Longest command, argument or variable. The kernel accepts no string of 128 KiB or more.
pub const TEXT_BYTES_MAX: usize = 128 * 1024 - 1;
/// Largest encoded definition. Every master keeps all versions in memory.
pub const SPEC_BYTES_MAX: usize = 512 * 1024;

/// Maximum number of violations that are reported for a definition.
const VIOLATIONS_MAX: usize = 100;

/// Label that limits an app to one instance.
const SINGLE_INSTANCE: &str = "MARATHON_SINGLE_INSTANCE_APP";

/// The violations in the definition of app or pod `id`.
pub fn run_spec(id: &AppId, spec: &RunSpec) -> Vec<Violation> {
    within_limits(spec, || match &spec.pod {
        Some(pod) => {
            let mut violations = pod::violations(id, spec, pod);
            project::check(None, spec, &mut violations);
            violations
        }
        None => app(Some(id), spec),
    })
}

/// The violations in what a job runs.
pub fn job(spec: &RunSpec) -> Vec<Violation> {
    within_limits(spec, || app(None, spec))
}

/// Runs `check` unless the definition is too large, and limits the number of violations.
fn within_limits(spec: &RunSpec, check: impl FnOnce() -> Violations) -> Vec<Violation> {
    if let Some(violation) = size::encoded_size(spec) {
        return vec![violation];
    }
    let mut violations = check();
    violations.0.truncate(VIOLATIONS_MAX);
    violations.0
}

/// A job has no `id` among the apps, and neither a role nor references to apps.
fn app(id: Option<&AppId>, spec: &RunSpec) -> Violations {
    let mut violations = Violations::default();
    check_process(spec, &mut violations);
    check_sizes(spec, &mut violations);
    check_amounts(spec, &mut violations);
    inputs::check_artifacts(spec, &mut violations);
    inputs::check_secrets(spec, &mut violations);
    inputs::check_env_keys(spec, &mut violations);
    inputs::check_hidden_values(spec, &mut violations);
    inputs::check_file_keys(spec, &mut violations);
    inputs::check_limits(spec, &mut violations);
    inputs::check_residency(spec, &mut violations);
    project::check(id, spec, &mut violations);
    check_roles(id, spec, &mut violations);
    check_container(spec, &mut violations);
    check_ports(spec, &mut violations);
    for (at, check) in spec.health_checks.iter().enumerate() {
        check_health_check(spec, check, &format!("/healthChecks({at})"), &mut violations);
    }
    check_health_check_count(spec, &mut violations);
    violations.0.extend(readiness_check::violations(spec));
    check_policies(spec, &mut violations);
    check_labels(spec, &mut violations);
    check_constraints(spec, &mut violations);
    violations
        .0
        .extend(spec.placement.iter().zip(id).flat_map(|(preferences, id)| preferences.violations(id)));
    violations.0.extend(super::every_agent::violations(spec));
    if id.is_some_and(|id| spec.dependencies.contains(id.as_str())) {
        violations.add("/", "Dependency graph has cyclic dependencies.");
    }
    violations
}

/// Rejects an update that changes the persistent volumes of an app.
pub fn forbidden_change(old: &RunSpec, new: &RunSpec) -> Option<Violation> {
    let message = "Persistent volumes can not be changed! Delete the app without --purge and deploy it again; it takes its data back";
    let is_allowed = !old.is_resident() || old.persistent_volumes().eq(new.persistent_volumes());
    (!is_allowed).then(|| Violation::new("/container/volumes", message))
}

impl Violations {
    /// Checks a string that is passed to the kernel, which would cut it at a NUL.
    fn check_text(&mut self, text: &str, path: &str) {
        if text.len() > TEXT_BYTES_MAX {
            self.add(path, format!("must not be longer than {TEXT_BYTES_MAX} bytes, is {}", text.len()));
        }
        self.require(!text.contains('\0'), path, "must not contain a NUL character");
    }
}

fn check_process(spec: &RunSpec, violations: &mut Violations) {
    let has_cmd = spec.cmd.is_some();
    let has_args = !spec.args.is_empty();
    if (has_cmd && has_args) || !(has_cmd || has_args || spec.image().is_some()) {
        violations
            .add("/", "AppDefinition must either contain one of 'cmd' or 'args', and/or a 'container'.");
    }
    violations.check_text(spec.cmd.as_deref().unwrap_or_default(), "/cmd");
    for (at, arg) in spec.args.iter().enumerate() {
        violations.check_text(arg, &format!("/args({at})"));
    }
    if let Some(user) = &spec.user {
        violations.require(!user.is_empty(), "/user", "must not be empty");
        violations.check_text(user, "/user");
    }
    for (name, value) in &spec.env {
        let path = format!("/env/{name}");
        let is_name = !name.is_empty() && !name.contains(['=', '\0']);
        violations.require(is_name, &path, "a variable's name must not be empty nor contain '=' or NUL");
        violations.check_text(value, &path);
    }
    if !matches!(spec.executor.as_str(), "" | "//cmd") {
        violations.add(
            "/executor",
            "custom executors are not supported by this version yet; use \"//cmd\" or \"\"",
        );
    }
}

fn check_sizes(spec: &RunSpec, violations: &mut Violations) {
    violations.check_count(spec.env.len(), ENV_ENTRIES_MAX, "/env");
    violations.check_count(spec.labels.len(), LABELS_MAX, "/labels");
    violations.check_count(spec.args.len(), ARGS_MAX, "/args");
    violations.check_count(spec.port_definitions.len(), PORTS_MAX, "/portDefinitions");
    violations.check_count(spec.health_checks.len(), HEALTH_CHECKS_MAX, "/healthChecks");
    violations.check_count(spec.dependencies.len(), DEPENDENCIES_MAX, "/dependencies");
    violations.check_count(spec.constraints.len(), CONSTRAINTS_MAX, "/constraints");
    if let Some(container) = &spec.container {
        violations.check_count(container.volumes.len(), VOLUMES_MAX, "/container/volumes");
        violations.check_count(container.port_mappings.len(), PORTS_MAX, "/container/portMappings");
        let parameters = container.docker.as_ref().map_or(0, |docker| docker.parameters.len());
        violations.check_count(parameters, ARGS_MAX, "/container/docker/parameters");
    }
}

fn check_amounts(spec: &RunSpec, violations: &mut Violations) {
    if spec.instances > INSTANCES_MAX {
        violations.add("/instances", format!("must not be more than {INSTANCES_MAX}"));
    }
    violations.require(spec.cpus > Scalar::ZERO, "/cpus", "must be at least 0.001");
    let is_docker = spec.container.as_ref().is_some_and(|inner| inner.kind == ContainerKind::Docker);
    let gpus_fit = spec.gpus == Scalar::ZERO || !is_docker;
    violations.require(gpus_fit, "/gpus", "GPU resources only work with the Mesos containerizer");
}

/// The role of an app must be `*` or the name of its top-level group.
fn check_roles(id: Option<&AppId>, spec: &RunSpec, violations: &mut Violations) {
    let role = spec.role.as_str();
    let group = id.and_then(top_level_group);
    if role != ANY_ROLE && Some(role) != group {
        let known: Vec<&str> = std::iter::once(ANY_ROLE).chain(group).collect();
        violations.add("/role", format!("is not one of ({})", known.join(",")));
    }
    let accepted = &spec.accepted_resource_roles;
    if let Some(other) = accepted.iter().find(|other| *other != ANY_ROLE && *other != role) {
        let (role, other) = (shortened(role), shortened(other));
        let message = format!(
            "acceptedResourceRoles can only contain * and {role}; remove '{other}', or make it the 'role'"
        );
        violations.add("/acceptedResourceRoles", message);
    }
    let has_no_duplicates = are_distinct(accepted.iter().map(String::as_str));
    violations.require(has_no_duplicates, "/acceptedResourceRoles", "must name each role once");
}

/// The first segment of the path, or `None` for an app without a group.
fn top_level_group(id: &AppId) -> Option<&str> {
    let (group, _) = id.as_str().strip_prefix('/')?.split_once('/')?;
    Some(group)
}

fn check_container(spec: &RunSpec, violations: &mut Violations) {
    if let Some(container) = &spec.container {
        let needs_image = container.kind == ContainerKind::Docker;
        let has_image = container.docker.is_some();
        violations.require(!needs_image || has_image, "/container/docker", "not defined");
        let image = container.docker.as_ref().map(|docker| docker.image.as_str());
        violations.require(image != Some(""), "/container/docker/image", "must not be empty");
        violations.check_text(image.unwrap_or_default(), "/container/docker/image");
        if !has_image {
            inputs::check_process_volumes(&container.volumes, violations);
        }
        for (at, volume) in container.volumes.iter().enumerate() {
            violations.check_text(&volume.container_path, &format!("/container/volumes({at})/containerPath"));
            violations.check_text(&volume.host_path, &format!("/container/volumes({at})/hostPath"));
        }
    }
    check_networks(spec, violations);
}

fn check_networks(spec: &RunSpec, violations: &mut Violations) {
    let named = |network: &Network| matches!(network, Network::Named { .. });
    for (at, network) in spec.networks.iter().enumerate() {
        if spec.networks.iter().take(at).any(|earlier| earlier == network) {
            violations.add("/networks", "Duplicate networks are not allowed");
        }
    }
    if spec.networks.iter().filter(|network| named(network)).count() > 1 {
        let message = "may only specify a single container network when using the Docker container engine";
        violations.add("/networks", message);
    }
    let differs = |network: &Network| Some(network) != spec.networks.first();
    let is_mixed = spec.networks.iter().any(differs) && !spec.networks.iter().all(named);
    violations.require(
        !is_mixed,
        "/networks",
        "must be either one host, or one bridge, or container networks",
    );
    if !spec.is_host_network() && spec.image().is_none() {
        let message = "only host networking works without an image; name one in container.docker.image";
        violations.add("/networks", message);
    }
}

fn check_ports(spec: &RunSpec, violations: &mut Violations) {
    let definitions = &spec.port_definitions;
    let numbers = definitions.iter().map(|definition| definition.port).filter(|port| *port != 0);
    violations.require(are_distinct(numbers), "/portDefinitions", "Ports must be unique.");
    let names = definitions.iter().filter_map(|definition| definition.name.as_deref());
    violations.require(are_distinct(names), "/portDefinitions", "Port names must be unique.");
    for (at, definition) in definitions.iter().enumerate() {
        check_dns_label(definition.name.as_deref(), &format!("/portDefinitions({at})/name"), violations);
    }
    let Some(container) = &spec.container else { return };
    let mappings = &container.port_mappings;
    let names = mappings.iter().filter_map(|mapping| mapping.name.as_deref());
    violations.require(are_distinct(names), "/container/portMappings", "Port names must be unique.");
    let host_ports = mappings.iter().filter_map(|mapping| mapping.host_port).filter(|port| *port != 0);
    violations.require(are_distinct(host_ports), "/container/portMappings", "Host ports must be unique.");
    let networks: BTreeSet<&str> = spec
        .networks
        .iter()
        .filter_map(|network| match network {
            Network::Named { name, .. } => Some(name.as_str()),
            _ => None,
        })
        .collect();
    for (at, mapping) in mappings.iter().enumerate() {
        let path = format!("/container/portMappings({at})");
        check_dns_label(mapping.name.as_deref(), &format!("{path}/name"), violations);
        if !mapping.network_names.iter().all(|name| networks.contains(name.as_str())) {
            let known: Vec<&str> = networks.iter().copied().collect();
            violations.add(format!("{path}/networkNames"), format!("is not one of ({})", known.join(",")));
        }
    }
}

/// `^[a-z0-9]([-a-z0-9]*[a-z0-9])?$`.
fn check_dns_label(name: Option<&str>, path: &str, violations: &mut Violations) {
    let Some(name) = name else { return };
    let is_good = !name.is_empty()
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-');
    violations.require(is_good, path, "must match lower case letters, digits and inner hyphens");
}

fn are_distinct<T: Ord>(values: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    values.into_iter().all(|value| seen.insert(value))
}

fn check_health_check(spec: &RunSpec, check: &HealthCheck, path: &str, violations: &mut Violations) {
    let is_mesos = matches!(
        check.protocol,
        HealthProtocol::MesosHttp | HealthProtocol::MesosHttps | HealthProtocol::MesosTcp
    );
    let is_command = check.protocol == HealthProtocol::Command;
    violations.require(
        if check.runs_without_shell() {
            spec.image().is_some()
        } else {
            is_command == check.command.is_some() && check.argv.is_empty()
        },
        &format!("{path}/command"),
        "is required with protocol COMMAND, and not allowed with others",
    );
    violations.check_text(check.command.as_deref().unwrap_or_default(), &format!("{path}/command"));
    violations.check_count(check.argv.len(), ARGS_MAX, &format!("{path}/command/argv"));
    check.argv.iter().for_each(|word| violations.check_text(word, &format!("{path}/command/argv")));
    if !is_command && check.port.is_none() {
        let index = usize::try_from(check.port_index.unwrap_or(0)).unwrap_or(usize::MAX);
        let message = "Health check port indices must address an element of the ports array or container port mappings.";
        violations.require(index < spec.service_ports().len(), path, message);
    }
    let http_path = check.path.as_deref().unwrap_or_default();
    let is_sendable = !http_path.bytes().any(|b| b.is_ascii_control() || b == b' ');
    violations.require(is_sendable, &format!("{path}/path"), "must not contain spaces or control characters");
    violations.require(!check.interval.is_zero(), &format!("{path}/intervalSeconds"), "must be at least 1");
    violations.require(!check.timeout.is_zero(), &format!("{path}/timeoutSeconds"), "must be at least 1");
    let is_docker = spec.container.as_ref().is_some_and(|inner| inner.kind == ContainerKind::Docker);
    violations.require(
        !check.ipv6 || (is_docker && is_mesos),
        path,
        "IPv6 can only be used for container type DOCKER and Mesos http/https/tcp health checks",
    );
}

fn check_health_check_count(spec: &RunSpec, violations: &mut Violations) {
    let is_mesos = |check: &&HealthCheck| check.protocol.as_str().starts_with("MESOS_");
    violations.require(
        spec.health_checks.iter().filter(is_mesos).count() <= 1,
        "/healthChecks",
        "AppDefinition can contain at most one Mesos health check",
    );
}

fn check_policies(spec: &RunSpec, violations: &mut Violations) {
    let upgrade = spec.upgrade;
    let shares = [
        (upgrade.minimum_health_capacity, "/upgradeStrategy/minimumHealthCapacity"),
        (upgrade.maximum_over_capacity, "/upgradeStrategy/maximumOverCapacity"),
    ];
    for (share, path) in shares {
        violations.require(share <= Millionths::ONE, path, "must be between 0 and 1");
    }
    let deadline = upgrade.options.deadline;
    violations.require(
        deadline.is_none_or(|deadline| !deadline.is_zero()),
        "/upgradeStrategy/deadlineSeconds",
        "must be at least 1",
    );
    violations.require(spec.backoff.factor >= Millionths::ONE, "/backoffFactor", "must be at least 1");
    if let UnreachableStrategy::After { inactive, expunge } = spec.unreachable
        && inactive > expunge
    {
        let (inactive, expunge) = (inactive.as_secs(), expunge.as_secs());
        violations.add(
            "/unreachableStrategy",
            format!(
                "inactiveAfterSeconds ({inactive}) must be less or equal to expungeAfterSeconds, which is {expunge}"
            ),
        );
    }
}

/// Checks labels that have a meaning in Marathon.
fn check_labels(spec: &RunSpec, violations: &mut Violations) {
    let labels: &BTreeMap<String, String> = &spec.labels;
    if labels.get(SINGLE_INSTANCE).is_some_and(|value| value == "true") {
        violations.require(
            spec.instances <= 1,
            "/instances",
            "Single instance app may only have one instance",
        );
        let zero = Millionths(0);
        let upgrade = spec.upgrade;
        let stops_before_start =
            upgrade.minimum_health_capacity == zero && upgrade.maximum_over_capacity == zero;
        let message = "a single instance app needs minimumHealthCapacity 0 and maximumOverCapacity 0";
        violations.require(stops_before_start, "/upgradeStrategy", message);
    }
    if let Some(version) = labels.get("DCOS_MIGRATION_API_VERSION") {
        violations.require(version == "v1", "/labels/DCOS_MIGRATION_API_VERSION", "must be v1");
        for needed in ["DCOS_PACKAGE_FRAMEWORK_NAME", "DCOS_MIGRATION_API_PATH"] {
            let path = format!("/labels/{needed}");
            violations.require(
                labels.contains_key(needed),
                &path,
                "must be given with DCOS_MIGRATION_API_VERSION",
            );
        }
    }
}

fn check_constraints(spec: &RunSpec, violations: &mut Violations) {
    // Ignores constraints beyond the limit, since each may contain a pattern to compile.
    for (at, constraint) in spec.constraints.iter().take(CONSTRAINTS_MAX).enumerate() {
        if let Some(message) = constraint_error(constraint) {
            violations.add(format!("/constraints({at})"), message);
        }
    }
}

/// Returns an error message if the constraint is invalid.
fn constraint_error(constraint: &Constraint) -> Option<String> {
    if constraint.field.is_empty() {
        return Some("illegal constraint specification".to_owned());
    }
    if constraint.field.len() > ATTRIBUTE_NAME_BYTES_MAX {
        return Some(format!(
            "'{}' is longer than {ATTRIBUTE_NAME_BYTES_MAX} bytes; no agent has an attribute of that name",
            shortened(&constraint.field)
        ));
    }
    let operand = constraint.operand.as_deref();
    // Patterns have their own limit.
    if !constraint.operator.takes_pattern()
        && operand.is_some_and(|value| value.len() > ATTRIBUTE_VALUE_BYTES_MAX)
    {
        return Some(format!(
            "'{}' is longer than {ATTRIBUTE_VALUE_BYTES_MAX} bytes; no agent has such a value",
            shortened(operand.unwrap_or_default())
        ));
    }
    let is_int = |text: &str| text.parse::<i32>().is_ok();
    let (holds, message) = match constraint.operator {
        Operator::Unique => (operand.is_none(), "UNIQUE does not accept a value"),
        Operator::Cluster => (true, ""),
        Operator::Like | Operator::Unlike => match operand.map(Pattern::parse) {
            Some(Ok(_)) => (true, ""),
            Some(Err(error)) => return Some(format!("'{}' {error}", shortened(operand.unwrap_or_default()))),
            None => (false, "LIKE and UNLIKE require a non-empty, regular expression value"),
        },
        Operator::GroupBy => {
            (operand.is_none_or(is_int), "GROUP BY must define an integer value or else no value at all")
        }
        Operator::MaxPer => (operand.is_some_and(is_int), "MAX_PER requires an integer value"),
        Operator::Is => (
            operand.unwrap_or_default().bytes().all(|b| b.is_ascii_alphanumeric() || b"_/.-".contains(&b)),
            "IS only supports Mesos text and float values (see http://mesos.apache.org/documentation/latest/attributes-resources/)",
        ),
    };
    (!holds).then(|| message.to_owned())
}

/// The beginning of a value, for an error message.
fn shortened(text: &str) -> String {
    let start: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    if start.len() < text.len() { format!("{start}...") } else { start }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Container, DockerImage, PortMapping};

    #[test]
    fn skips_compiling_patterns_beyond_constraint_limit() {
        let hard = |at: usize| Constraint {
            field: "rack".to_owned(),
            operator: Operator::Like,
            operand: Some(format!(r"(?:\pL{{50}}){{8}}{at}")),
        };
        let spec = RunSpec { constraints: (0..100_000).map(hard).collect(), ..RunSpec::default() };
        let mut violations = Violations::default();
        check_constraints(&spec, &mut violations);
        assert_eq!(violations.0.len(), CONSTRAINTS_MAX);
        let long = Constraint { operand: Some("(".repeat(4_000)), ..hard(0) };
        assert!(constraint_error(&long).unwrap().len() < 200);
    }

    #[test]
    fn limits_constraint_length_to_agent_attribute_length() {
        let rule = |field: usize, operator, operand: usize| Constraint {
            field: "f".repeat(field),
            operator,
            operand: Some("v".repeat(operand)),
        };
        let (name, value) = (ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX);
        assert_eq!(constraint_error(&rule(name, Operator::Is, value)), None);
        assert_eq!(constraint_error(&rule(name, Operator::Like, value + 1)), None);
        for wrong in [rule(name + 1, Operator::Is, 1), rule(500_000, Operator::Like, 1)] {
            assert!(constraint_error(&wrong).is_some_and(|it| it.contains("no agent has") && it.len() < 200));
        }
        for wrong in [rule(1, Operator::Is, value + 1), rule(1, Operator::Cluster, 500_000)] {
            assert!(constraint_error(&wrong).is_some_and(|it| it.contains("such a value") && it.len() < 200));
        }
    }

    fn spec() -> RunSpec {
        RunSpec { cmd: Some("sleep 100".to_owned()), ..RunSpec::default() }
    }

    /// Checks the paths of all violations in a valid spec after `change`.
    #[track_caller]
    fn check(change: impl FnOnce(&mut RunSpec), paths: &[&str]) {
        let mut spec = spec();
        change(&mut spec);
        let violations = run_spec(&AppId::parse("/web").unwrap(), &spec);
        let found: Vec<&str> = violations.iter().map(|violation| violation.path.as_str()).collect();
        assert_eq!(found, paths, "{violations:?}");
    }

    fn image() -> Option<Container> {
        let docker = Some(DockerImage { image: "web:1".to_owned(), ..DockerImage::default() });
        Some(Container { docker, ..Container::default() })
    }

    #[test]
    fn requires_cmd_or_args_or_container() {
        check(|_| {}, &[]);
        check(|spec| spec.cmd = None, &["/"]);
        check(|spec| spec.args = vec!["x".to_owned()], &["/"]);
        check(|spec| (spec.cmd, spec.container) = (None, image()), &[]);
    }

    #[test]
    fn rejects_strings_invalid_for_exec() {
        check(|spec| spec.cmd = Some("a\0b".to_owned()), &["/cmd"]);
        check(|spec| spec.user = Some(String::new()), &["/user"]);
        check(|spec| spec.env = [("A=B".to_owned(), "x".to_owned())].into(), &["/env/A=B"]);
        check(|spec| spec.env = [(String::new(), "x".to_owned())].into(), &["/env/"]);
        check(|spec| spec.env = [("A".to_owned(), "x".repeat(TEXT_BYTES_MAX + 1))].into(), &["/env/A"]);
    }

    #[test]
    fn rejects_gpus_with_docker_containers() {
        let one = Scalar::from_thousandths(1000);
        check(|spec| spec.gpus = one, &[]);
        check(|spec| (spec.gpus, spec.container) = (one, image()), &["/gpus"]);
    }

    #[test]
    fn rejects_networks_without_matching_container() {
        check(|spec| spec.networks = vec![Network::Bridge], &["/networks"]);
        check(|spec| (spec.networks, spec.container) = (vec![Network::Bridge], image()), &[]);
        let mixed = || vec![Network::Host, Network::Bridge];
        check(|spec| (spec.networks, spec.container) = (mixed(), image()), &["/networks"]);
    }

    #[test]
    fn rejects_conflicting_port_mappings() {
        let mapping = |host_port, name: &str| PortMapping {
            host_port: Some(host_port),
            name: Some(name.to_owned()),
            ..PortMapping::default()
        };
        let bridged = |spec: &mut RunSpec, mappings: Vec<PortMapping>| {
            spec.networks = vec![Network::Bridge];
            spec.container = image().map(|inner| Container { port_mappings: mappings, ..inner });
        };
        check(|spec| bridged(spec, vec![mapping(0, "a"), mapping(0, "b")]), &[]);
        let at = "/container/portMappings";
        check(|spec| bridged(spec, vec![mapping(80, "a"), mapping(80, "b")]), &[at]);
        check(|spec| bridged(spec, vec![mapping(80, "a"), mapping(81, "a")]), &[at]);
        check(|spec| bridged(spec, vec![mapping(80, "A")]), &["/container/portMappings(0)/name"]);
        let unknown = PortMapping { network_names: vec!["x".to_owned()], ..PortMapping::default() };
        check(|spec| bridged(spec, vec![unknown]), &["/container/portMappings(0)/networkNames"]);
    }

    #[test]
    fn restricts_role_to_default_or_top_level_group() {
        #[track_caller]
        fn check(id: &str, role: &str, accepted: &[&str], wanted: &[&str]) {
            let accepted_resource_roles = accepted.iter().map(|role| (*role).to_owned()).collect();
            let spec = RunSpec { role: role.to_owned(), accepted_resource_roles, ..spec() };
            let violations = run_spec(&AppId::parse(id).unwrap(), &spec);
            let found: Vec<String> = violations.iter().map(ToString::to_string).collect();
            assert_eq!(found.len(), wanted.len(), "{found:?}");
            assert!(found.iter().zip(wanted).all(|(found, wanted)| found.contains(wanted)), "{found:?}");
        }
        check("/db/one", "db", &[], &[]);
        check("/db/deep/one", "db", &["db", "*"], &[]);
        check("/db/one", "*", &["*"], &[]);
        check("/db/one", "ml", &[], &["is not one of (*,db)"]);
        check("/db", "db", &[], &["is not one of (*)"]);
        check("/db/one", "*", &["db"], &["acceptedResourceRoles can only contain * and *"]);
        check("/db/one", "db", &["*", "ml"], &["acceptedResourceRoles can only contain * and db"]);
        check("/db/one", "db", &["db", "db"], &["must name each role once"]);
    }

    #[test]
    fn rejects_dependency_on_itself() {
        check(|spec| spec.dependencies = ["/web".to_owned()].into(), &["/"]);
        check(|spec| spec.dependencies = ["/db".to_owned()].into(), &[]);
    }
}
