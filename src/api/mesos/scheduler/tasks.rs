//! Turns a task of Mesos, and its executor, into what an app would run. Errors are the messages of `TASK_ERROR`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::container;
use platformd_core::domain::framework::{
    ENCODED_BYTES_MAX, ExecutorDefinition, TaskDefinition, UpdateReason, id_error,
};
use platformd_core::domain::validate::PORTS_MAX;
use platformd_core::domain::{
    ANY_ROLE, AgentId, AppVersion, Artifact, FileContent, HealthCheck, HealthProtocol, Limit, PortRanges,
    ResourceLimits, Resources, RunSpec, Scalar, SpecVersion,
};
use platformd_core::mesos::{
    self, CheckType, CommandInfo, ContainerInfo, Encoding, ExecutorInfo, ExecutorType, IpProtocol, Message,
    Nanoseconds, Resource, TaskInfo, VariableType,
};
use platformd_core::state::frameworks::FrameworkRow;
use platformd_master::frameworks::TaskRequest;

/// Time between the SHUTDOWN of an executor and its end. Source: Mesos.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Longer times count as this one.
const TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Checks are not run more often.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Consecutive tasks share their version if it is equal.
pub(super) fn requests(framework: &FrameworkRow, tasks: &[TaskInfo]) -> impl Iterator<Item = TaskRequest> {
    let mut previous: Option<Arc<AppVersion>> = None;
    tasks.iter().map(move |task| request(framework, task, &mut previous))
}

fn request(framework: &FrameworkRow, task: &TaskInfo, previous: &mut Option<Arc<AppVersion>>) -> TaskRequest {
    let mut roles = BTreeSet::new();
    let definitions = definitions(framework, task, &mut roles, previous).map(Box::new);
    let definitions = definitions.map_err(|message| (UpdateReason::TaskInvalid, message));
    TaskRequest {
        id: task.task_id.value.clone(),
        agent: AgentId::new(task.agent_id.value.as_str()),
        roles,
        definitions,
    }
}

pub(super) fn refuse_in_group(task: &TaskInfo) -> TaskRequest {
    let message = "Task groups are not supported; launch each task with LAUNCH".to_owned();
    TaskRequest {
        id: task.task_id.value.clone(),
        agent: AgentId::new(task.agent_id.value.as_str()),
        roles: BTreeSet::new(),
        definitions: Err((UpdateReason::TaskGroupInvalid, message)),
    }
}

fn definitions(
    framework: &FrameworkRow,
    task: &TaskInfo,
    roles: &mut BTreeSet<String>,
    previous: &mut Option<Arc<AppVersion>>,
) -> Result<(TaskDefinition, Option<Arc<ExecutorDefinition>>), String> {
    if let Some(error) = id_error(&task.task_id.value) {
        return Err(format!("Task ID is not valid: {error}"));
    }
    let kill_grace = duration(
        task.kill_policy.as_ref().and_then(|it| it.grace_period.as_ref()),
        "kill_policy.grace_period",
    )?;
    let completion_time_max = duration(task.max_completion_time.as_ref(), "max_completion_time")?;
    let check = task.health_check.as_deref().map(health_check).transpose();
    let check = check.map_err(|error| format!("Task uses invalid health check: {error}"))?;
    let resources =
        resources(&task.resources, roles).map_err(|error| format!("Task uses invalid resources: {error}"))?;
    if resources == Resources::default() {
        return Err("Task uses no resources".to_owned());
    }
    let limits = limits(task, &resources)?;
    let ((spec, ports), executor) = match (&task.command, &task.executor) {
        (Some(_), None) if task.check.is_some() => {
            return Err("'check' is not supported; use 'health_check'".to_owned());
        }
        (Some(command), None) => {
            let (spec, ports) = run_spec(framework, command, task.container.as_deref(), &resources)?;
            (
                (RunSpec { health_checks: check.into_iter().collect(), kill_grace, limits, ..spec }, ports),
                None,
            )
        }
        (None, Some(executor)) => {
            let spec = RunSpec { kill_grace, ..with_amounts(&resources) };
            ((spec, resources.ports.iter().collect()), Some(executor_definition(framework, executor, roles)?))
        }
        _ => {
            return Err(
                "Task should have at least one (but not both) of CommandInfo or ExecutorInfo present"
                    .to_owned(),
            );
        }
    };
    previous.take_if(|previous| previous.spec != spec);
    let definition = TaskDefinition {
        id: task.task_id.value.clone(),
        name: task.name.clone(),
        executor_id: executor.as_ref().map(|executor| executor.id.clone()),
        resources,
        ports,
        version: Arc::clone(previous.get_or_insert_with(|| Arc::new(version(framework, spec)))),
        completion_time_max,
        encoded: encode(task, "TaskInfo")?,
    };
    Ok((definition, executor.map(Arc::new)))
}

fn executor_definition(
    framework: &FrameworkRow,
    executor: &ExecutorInfo,
    roles: &mut BTreeSet<String>,
) -> Result<ExecutorDefinition, String> {
    if let Some(error) = id_error(&executor.executor_id.value) {
        return Err(format!("Executor ID is not valid: {error}"));
    }
    if executor.framework_id.as_ref().is_some_and(|id| id.value != framework.id.as_str()) {
        return Err(format!("ExecutorInfo has an invalid FrameworkID (Expected: {})", framework.id));
    }
    let command = executor.command.as_ref().filter(|_| executor.r#type != Some(ExecutorType::Default));
    let command =
        command.ok_or("'ExecutorInfo.command' must be set, and 'ExecutorInfo.type' must be 'CUSTOM'")?;
    let resources = resources(&executor.resources, roles)
        .map_err(|error| format!("Executor uses invalid resources: {error}"))?;
    let grace = duration(executor.shutdown_grace_period.as_ref(), "shutdown_grace_period")?;
    let (spec, ports) = run_spec(framework, command, executor.container.as_ref(), &resources)?;
    // Its tasks run inside it, and come and go.
    let limits = ResourceLimits { cpus: None, mem: Some(Limit::Unlimited) };
    let spec = RunSpec { kill_grace: Some(grace.unwrap_or(SHUTDOWN_GRACE)), limits, ..spec };
    let complete = ExecutorInfo { framework_id: Some(mesos::Id::new(&framework.id)), ..executor.clone() };
    let (id, encoded) = (executor.executor_id.value.clone(), encode(&complete, "ExecutorInfo")?);
    Ok(ExecutorDefinition { id, resources, ports, version: version(framework, spec), encoded })
}

fn encode(message: &impl Message, name: &str) -> Result<FileContent, String> {
    let bytes = Encoding::Protobuf.encode(message);
    if bytes.len() > ENCODED_BYTES_MAX {
        return Err(format!(
            "{name} has {} bytes; at most {ENCODED_BYTES_MAX} are allowed. Use 'uris' for data",
            bytes.len()
        ));
    }
    Ok(FileContent::new(&bytes))
}

fn version(framework: &FrameworkRow, spec: RunSpec) -> AppVersion {
    let version = SpecVersion::default();
    AppVersion {
        app: framework.owner.clone(),
        spec,
        last_scaling: version,
        last_config_change: version,
        keys_index: 0,
    }
}

pub(super) fn duration(time: Option<&Nanoseconds>, name: &str) -> Result<Option<Duration>, String> {
    let nanoseconds = time.map(|time| u64::try_from(time.nanoseconds)).transpose();
    let nanoseconds = nanoseconds.map_err(|_| format!("'{name}' must be non-negative"))?;
    Ok(nanoseconds.map(|nanoseconds| Duration::from_nanos(nanoseconds).min(TIME_MAX)))
}

/// Adds the roles that the resources name to `roles`. Whether they are reserved does not matter: the role's reservation is
/// used first.
fn resources(list: &[Resource], roles: &mut BTreeSet<String>) -> Result<Resources, String> {
    let mut sum = Resources::default();
    let mut ports = Vec::new();
    for resource in list {
        let name = &resource.name;
        if resource.disk.is_some()
            || resource.revocable.is_some()
            || resource.shared.is_some()
            || resource.provider_id.is_some()
        {
            return Err(format!(
                "'{name}' is a volume, revocable, shared or of a provider, which is not supported"
            ));
        }
        let allocated = resource.allocation_info.iter().filter_map(|info| info.role.as_ref());
        let reserved = resource.reservations.iter().filter_map(|reservation| reservation.role.as_ref());
        roles.extend(
            allocated.chain(reserved).chain(&resource.role).filter(|role| *role != ANY_ROLE).cloned(),
        );
        let amount = match name.as_str() {
            "cpus" => &mut sum.cpus,
            "mem" => &mut sum.mem,
            "disk" => &mut sum.disk,
            "gpus" => &mut sum.gpus,
            "ports" => {
                for range in &resource.ranges.as_ref().ok_or("'ports' must have 'ranges'")?.range {
                    let ends = u16::try_from(range.begin).ok().zip(u16::try_from(range.end).ok());
                    ports.push(
                        ends.filter(|(begin, end)| begin <= end).ok_or("'ports' has an invalid range")?,
                    );
                }
                continue;
            }
            _ => return Err(format!("'{name}' is not offered; there are cpus, mem, disk, gpus and ports")),
        };
        let value = resource.scalar.as_ref().and_then(|scalar| Scalar::from_f64(scalar.value));
        *amount =
            amount.plus(value.ok_or_else(|| format!("'{name}' must have a 'scalar' that is not negative"))?);
    }
    sum.ports = PortRanges::new(ports);
    if usize::try_from(sum.ports.count()).is_ok_and(|count| count <= PORTS_MAX) {
        Ok(sum)
    } else {
        Err(format!("'ports' must not have more than {PORTS_MAX} ports"))
    }
}

fn limits(task: &TaskInfo, requested: &Resources) -> Result<ResourceLimits, String> {
    let mut limits = ResourceLimits::default();
    for (name, value) in &task.limits {
        let (limit, request) = match name.as_str() {
            "cpus" => (&mut limits.cpus, requested.cpus),
            "mem" => (&mut limits.mem, requested.mem),
            _ => return Err("Only cpus and mem may be included in a task's resource limits".to_owned()),
        };
        *limit = Some(match Scalar::from_f64(value.value).filter(|amount| *amount >= request) {
            Some(amount) => Limit::Amount(amount),
            None if value.value == f64::INFINITY => Limit::Unlimited,
            None => {
                return Err(format!("The {name} limit must be greater than or equal to the {name} request"));
            }
        });
    }
    Ok(limits)
}

fn with_amounts(resources: &Resources) -> RunSpec {
    RunSpec {
        cpus: resources.cpus,
        mem: resources.mem,
        disk: resources.disk,
        gpus: resources.gpus,
        ..RunSpec::default()
    }
}

/// Also returns the host ports, in the order of the definition.
fn run_spec(
    framework: &FrameworkRow,
    command: &CommandInfo,
    container: Option<&ContainerInfo>,
    resources: &Resources,
) -> Result<(RunSpec, Vec<u16>), String> {
    let mut spec = with_amounts(resources);
    let mut ports =
        container.map(|it| container::add(&mut spec, it, &resources.ports)).transpose()?.unwrap_or_default();
    ports.extend(resources.ports.minus(&PortRanges::of(ports.iter().copied())).iter());
    match (&command.value, command.shell) {
        (Some(line), true) => spec.cmd = Some(line.clone()),
        (None, true) => return Err("'CommandInfo.value' must be set for a shell command".to_owned()),
        // In Mesos' Docker containerizer, the entrypoint stays, and the words replace the image's command.
        (value, false) if spec.docker_image().is_some() => {
            spec.args = value.iter().filter(|it| !it.is_empty()).chain(&command.arguments).cloned().collect();
        }
        (None, false) if spec.image().is_some() => spec.args.clone_from(&command.arguments),
        (None, false) => return Err("'CommandInfo.value' must name the program".to_owned()),
        // With an image, `args` would follow its entrypoint instead of replacing it.
        (Some(_), false) if spec.image().is_some() => spec.cmd = shell_line(command),
        (Some(program), false) => {
            spec.args = [program].into_iter().chain(command.arguments.iter().skip(1)).cloned().collect();
        }
    }
    spec.user =
        command.user.clone().or_else(|| Some(framework.info.user.clone())).filter(|user| !user.is_empty());
    for variable in command.environment.iter().flat_map(|environment| &environment.variables) {
        let value = variable
            .value
            .as_ref()
            .filter(|_| variable.r#type != VariableType::Secret && variable.secret.is_none());
        let value = value.ok_or_else(|| {
            format!("Environment variable '{}' must have a value; secrets are not supported", variable.name)
        })?;
        spec.env.insert(variable.name.clone(), value.clone());
    }
    let artifact = |uri: &mesos::Uri| {
        let executable = uri.executable.unwrap_or(false);
        let (extract, cache) = (uri.extract && !executable, uri.cache.unwrap_or(false));
        Artifact { uri: uri.value.clone(), extract, executable, cache, dest_path: uri.output_file.clone() }
    };
    spec.fetch = command.uris.iter().map(artifact).collect();
    Ok((spec, ports))
}

/// The first argument is the program's own name.
fn shell_line(command: &CommandInfo) -> Option<String> {
    let value = command.value.as_ref()?;
    if command.shell {
        return Some(value.clone());
    }
    let words = [value].into_iter().chain(command.arguments.iter().skip(1));
    Some(words.fold("exec".to_owned(), |line, word| format!("{line} {}", quoted(word))))
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Omits variables without a value, and names that a shell cannot export.
fn check_line(command: &CommandInfo) -> Option<String> {
    let is_name = |name: &str| {
        name.starts_with(|first: char| !first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let variables = command.environment.iter().flat_map(|it| &it.variables).filter(|it| is_name(&it.name));
    let exports =
        variables.filter_map(|it| Some(format!("export {}={}; ", it.name, quoted(it.value.as_ref()?))));
    Some(exports.chain([shell_line(command)?]).collect())
}

fn health_check(check: &mesos::HealthCheck) -> Result<HealthCheck, String> {
    let seconds = |value: f64, name: &str| {
        let time =
            (value >= 0.0).then(|| Duration::try_from_secs_f64(value).unwrap_or(TIME_MAX).min(TIME_MAX));
        time.ok_or_else(|| format!("Expecting '{name}' to be non-negative"))
    };
    let port = |port: u32| {
        u16::try_from(port).ok().filter(|port| *port != 0).ok_or("'port' must be between 1 and 65535")
    };
    let timeout = seconds(check.timeout_seconds, "timeout_seconds")?;
    let common = HealthCheck {
        protocol: HealthProtocol::Command,
        path: None,
        port_index: None,
        port: None,
        command: None,
        grace_period: seconds(check.grace_period_seconds, "grace_period_seconds")?,
        interval: seconds(check.interval_seconds, "interval_seconds")?.max(CHECK_INTERVAL_MIN),
        timeout: if timeout.is_zero() { TIME_MAX } else { timeout },
        max_consecutive_failures: check.consecutive_failures,
        delay: seconds(check.delay_seconds, "delay_seconds")?,
        ignore_http_1xx: false,
        argv: Vec::new(),
        ipv6: false,
        headers: std::collections::BTreeMap::new(),
    };
    Ok(
        match check
            .r#type
            .filter(|kind| *kind != CheckType::Unknown)
            .ok_or("HealthCheck must specify 'type'")?
        {
            CheckType::Http => {
                let http = check.http.as_ref().ok_or("Expecting 'http' to be set for HTTP health check")?;
                let protocol = match http.scheme.as_deref() {
                    None | Some("http") => HealthProtocol::MesosHttp,
                    Some("https") => HealthProtocol::MesosHttps,
                    Some(other) => return Err(format!("Unsupported HTTP health check scheme: '{other}'")),
                };
                let (path, ipv6) = (http.path.clone(), http.protocol == IpProtocol::V6);
                HealthCheck { protocol, path, port: Some(port(http.port)?), ipv6, ..common }
            }
            CheckType::Tcp => {
                let tcp = check.tcp.as_ref().ok_or("Expecting 'tcp' to be set for TCP health check")?;
                let ipv6 = tcp.protocol == IpProtocol::V6;
                HealthCheck {
                    protocol: HealthProtocol::MesosTcp,
                    port: Some(port(tcp.port)?),
                    ipv6,
                    ..common
                }
            }
            CheckType::Command | CheckType::Unknown => {
                let command = check.command.as_ref().and_then(check_line);
                HealthCheck {
                    command: Some(
                        command.ok_or("Expecting 'command.value' to be set for COMMAND health check")?,
                    ),
                    ..common
                }
            }
        },
    )
}
