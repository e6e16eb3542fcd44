//! The fields of an app: decodes full definitions, with defaults and legacy fields, and encodes them.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::decode::{AppError, into_map};
use super::super::number::{millionths, scalar};
use super::super::pod::containers_json;
use super::super::reader::{Fields, Item, Problems, items_at, text_at};
use super::{encode, health, inputs, network, placement, readiness, roles, volumes};
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::{
    AppId, Backoff, Canary, Completion, Constraint, IdError, KeyChangeAction, KillSelection, Millionths,
    Operator, RolloutOptions, RunSpec, Scalar, Timestamp, UnreachableStrategy, UpgradeStrategy,
};

/// Largest integer in Marathon's JSON.
pub(crate) const INT_MAX: u32 = i32::MAX as u32;
/// Largest value of a [`Scalar`].
pub(crate) const AMOUNT_MAX: f64 = 1e12;
/// Largest value of [`Millionths`].
pub(crate) const FACTOR_MAX: f64 = 1e9;

const COMPLETIONS: [(&str, Completion); 2] =
    [("allowed", Completion::Allowed), ("required", Completion::Required)];

/// Read-only fields of responses. Clients may send them back, and they are ignored.
const READ_ONLY: [&str; 12] = [
    "versionInfo",
    "tasksStaged",
    "tasksRunning",
    "tasksHealthy",
    "tasksUnhealthy",
    "deployments",
    "tasks",
    "lastTaskFailure",
    "taskStats",
    "tasksStats",
    "readinessCheckResults",
    "storeUrls",
];

/// Read-only fields that grow with the number of tasks, and do not count towards the size of a definition.
pub(super) const TASK_LISTS: [&str; 2] = ["tasks", "readinessCheckResults"];

/// Whether a field is part of the definition, and not an id, a version or a status.
pub(super) fn is_definition_field(name: &str) -> bool {
    !["id", "version"].contains(&name) && !READ_ONLY.contains(&name)
}

#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// The absolute id, if the body has one.
    pub id: Option<AppId>,
    pub spec: RunSpec,
    /// For example `unknown field '/foo'`.
    pub warnings: Vec<Warning>,
}

/// Decodes a definition and resolves relative ids against `base_group`. `domain::validate` checks the rules
/// for its values.
///
/// # Errors
/// All problems of the document.
pub fn decode_app(body: &Value, base_group: &str) -> Result<Decoded, AppError> {
    let problems = Problems::default();
    let read = read_app(body, "", base_group, &problems);
    let ((id, spec), warnings) = problems.into_result(read)?;
    Ok(Decoded { id, spec, warnings })
}

/// Warnings about a definition that has errors. An unknown field often causes the errors.
pub fn warnings_about(body: &Value) -> Vec<Warning> {
    let problems = Problems::default();
    read_app(body, "", "/", &problems);
    problems.into_only_warnings()
}

/// Decodes the definition at `path` in a larger document.
pub(in super::super) fn read_app(
    value: &Value,
    path: &str,
    base_group: &str,
    problems: &Problems,
) -> Option<(Option<AppId>, RunSpec)> {
    let mut fields = Fields::open(value, path, problems)?;
    fields.skip(&READ_ONLY);
    fields.ignored_list("storeUrls");
    // Has no effect, but must be valid, as in Marathon.
    if let Some(Err(message)) = fields.text("version").map(|raw| parse_version(&raw)) {
        fields.violation("version", message);
    }
    let id = read_id(&mut fields, base_group);
    let group = id.as_ref().map_or(base_group, AppId::parent).to_owned();

    let mut spec = RunSpec::default();
    read_process(&mut fields, &mut spec);
    read_amounts(&mut fields, &mut spec);
    inputs::read(&mut fields, &mut spec);
    read_placement(&mut fields, &mut spec, &group);
    read_policies(&mut fields, &mut spec);
    spec.dependencies = read_dependencies(&mut fields, &group);
    spec.lifecycle = super::lifecycle::read(&mut fields, &spec, &group);
    spec.lifecycle.priority = super::lifecycle::read_priority(&mut fields);
    spec.placement = placement::read(&mut fields, &group);
    let settings = network::read(&mut fields);
    spec.container = settings.container;
    volumes::read_residency(&mut fields, &mut spec);
    warn_about_ignored_user(&fields, &spec);
    spec.networks = settings.networks;
    network::publish_within_cluster(&mut spec);
    volumes::apply_writer_defaults(&mut fields, &mut spec);
    spec.completion = fields.choice("completion", &COMPLETIONS);
    spec.backup = volumes::read_backup(&mut fields);
    spec.port_definitions = settings.port_definitions;
    spec.require_ports = settings.require_ports;
    spec.health_checks = health::read_all(&mut fields);
    spec.readiness_checks = readiness::read_all(&mut fields);
    reject_unsupported(&mut fields);
    problems.fits(path, fields.size(&TASK_LISTS));
    fields.finish();
    Some((id, spec))
}

/// A definition without legacy fields, read-only fields, id and version.
pub fn canonical(spec: &RunSpec) -> Map<String, Value> {
    #[rustfmt::skip]
    let RunSpec {
        cmd, args, user, fetch, instances, cpus, mem, disk, gpus, limits, executor, constraints, placement,
        accepted_resource_roles, role, container, networks, port_definitions, require_ports, backoff,
        health_checks, readiness_checks, dependencies, upgrade, labels, kill_grace, kill_selection,
        unreachable, tty, residency, pod, completion, backup, lifecycle,
        // Written by `inputs`.
        env: _, env_secrets: _, env_keys: _, secrets: _,
        // Set by the masters.
        secret_revisions: _, checks_name_host: _, port_origins: _,
        // Only jobs have these.
        like: _, has_console: _,
    } = spec;
    let Backoff { initial, factor, max } = *backoff;
    let mut map = into_map(json!({
        "args": args,
        "env": inputs::write_env(spec),
        "instances": instances,
        "cpus": scalar(*cpus),
        "mem": scalar(*mem),
        "disk": scalar(*disk),
        "gpus": scalar(*gpus),
        "executor": executor,
        "constraints": constraints.iter().map(encode::constraint).collect::<Vec<_>>(),
        "role": role,
        "networks": networks.iter().map(encode::network).collect::<Vec<_>>(),
        "requirePorts": require_ports,
        "backoffSeconds": initial.as_secs(),
        "backoffFactor": millionths(factor),
        "maxLaunchDelaySeconds": max.as_secs(),
        "healthChecks": health_checks.iter().map(health::write).collect::<Vec<_>>(),
        "dependencies": dependencies,
        "upgradeStrategy": encode::upgrade(upgrade),
        "labels": labels,
        "killSelection": encode::kill_selection(*kill_selection),
        "unreachableStrategy": encode::unreachable(*unreachable),
        "fetch": fetch.iter().map(inputs::write_artifact).collect::<Vec<_>>(),
        "readinessChecks": readiness_checks.iter().map(readiness::write).collect::<Vec<_>>(),
    }));
    let mut put = |name: &str, value: Option<Value>| map.extend(value.map(|value| (name.to_owned(), value)));
    let is_host = spec.is_host_network();
    put("cmd", cmd.as_ref().map(|cmd| json!(cmd)));
    put("user", user.as_ref().map(|user| json!(user)));
    put("container", container.as_ref().map(|inner| encode::container(inner, is_host)));
    put("secrets", inputs::write_secrets(spec));
    put("resourceLimits", inputs::write_limits(*limits));
    let roles = accepted_resource_roles;
    put("acceptedResourceRoles", (!roles.is_empty()).then(|| json!(roles)));
    put("placement", placement.as_ref().map(placement::write));
    put("taskKillGracePeriodSeconds", kill_grace.map(|grace| json!(grace.as_secs())));
    put("residency", residency.map(volumes::write_residency));
    put("backup", backup.as_ref().map(volumes::write_backup));
    put(
        "completion",
        COMPLETIONS.iter().find(|(_, it)| Some(*it) == *completion).map(|(name, _)| json!(name)),
    );
    put("lifecycle", super::lifecycle::write(lifecycle));
    put("tty", tty.then_some(Value::Bool(true)));
    put("containers", pod.as_ref().map(|pod| json!(containers_json(pod))));
    put("portDefinitions", is_host.then(|| port_definitions.iter().map(encode::port_definition).collect()));
    map.extend(super::lifecycle::write_priority(spec));
    map
}

pub(in super::super) fn parse_version(raw: &str) -> Result<Timestamp, String> {
    let message = || format!("Invalid timestamp provided '{raw}'. Expecting ISO-8601 datetime string.");
    Timestamp::parse(raw).ok_or_else(message)
}

pub(crate) fn read_id(fields: &mut Fields, base_group: &str) -> Option<AppId> {
    let raw = fields.non_empty_text("id")?;
    match AppId::resolve(&raw, base_group) {
        Ok(id) => Some(id),
        Err(IdError::Segment(_)) => {
            fields.json_error("id", "error.pattern");
            None
        }
        Err(error) => {
            fields.violation("id", error.to_string());
            None
        }
    }
}

fn read_process(fields: &mut Fields, spec: &mut RunSpec) {
    spec.cmd = fields.non_empty_text("cmd");
    spec.args = fields.texts("args").unwrap_or_default();
    spec.user = fields.text("user");
    spec.labels = fields.text_map("labels").unwrap_or_default();
    spec.executor = fields.text("executor").unwrap_or_default();
    spec.tty = fields.flag("tty").unwrap_or_default();
    spec.kill_grace = seconds(fields, "taskKillGracePeriodSeconds");
}

fn read_amounts(fields: &mut Fields, spec: &mut RunSpec) {
    let amount = |number: Option<f64>, default: Scalar| number.and_then(Scalar::from_f64).unwrap_or(default);
    spec.instances = fields.integer("instances", 0, INT_MAX).unwrap_or(spec.instances);
    spec.cpus = amount(fields.number("cpus", 0.001, AMOUNT_MAX), spec.cpus);
    spec.mem = amount(fields.number("mem", 0.0, AMOUNT_MAX), spec.mem);
    spec.disk = amount(fields.number("disk", 0.0, AMOUNT_MAX), spec.disk);
    spec.gpus = read_gpus(fields);
}

pub(crate) fn read_gpus(fields: &mut Fields) -> Scalar {
    Scalar::from_thousandths(u64::from(fields.integer("gpus", 0, INT_MAX).unwrap_or_default()) * 1000)
}

pub(crate) fn warn_about_ignored_user(fields: &Fields, spec: &RunSpec) {
    if spec.user.is_some() && spec.docker_image().is_some() {
        let what = "a DOCKER container has the user of its image, ignored:";
        fields.problems().warn(what, &fields.path_of("user"));
    }
}

fn read_placement(fields: &mut Fields, spec: &mut RunSpec, group: &str) {
    let items = fields.list("constraints").unwrap_or_default();
    spec.constraints = items.iter().filter_map(|item| read_constraint(item, fields.problems())).collect();
    spec.role = roles::read_role(fields);
    if let Some(roles) = roles::read_accepted(fields, &spec.role, group) {
        if roles.is_empty() {
            fields.violation("acceptedResourceRoles", "must not be empty; list roles or omit the field");
        }
        spec.accepted_resource_roles = roles;
    }
}

/// `[field, operator]` or `[field, operator, operand]`.
fn read_constraint(item: &Item, problems: &Problems) -> Option<Constraint> {
    const WRONG_LENGTH: &str = "Each constraint must have either 2 or 3 fields";
    if item.value.as_array().is_some_and(|parts| parts.len() > 3) {
        problems.violation(&item.path, WRONG_LENGTH);
        return None;
    }
    let parts: Vec<String> = items_at(item.value, &item.path, problems)?
        .iter()
        .filter_map(|part| text_at(part.value, &part.path, problems))
        .collect();
    if parts.len() != item.value.as_array().map_or(0, Vec::len) {
        return None; // `text_at` has already reported the part that is not a string.
    }
    let (field, operator, operand) = match parts.as_slice() {
        [field, operator] => (field, operator, None),
        [field, operator, operand] => (field, operator, Some(operand.clone())),
        _ => {
            problems.violation(&item.path, WRONG_LENGTH);
            return None;
        }
    };
    let Some(operator) = Operator::parse(operator) else {
        problems.violation(
            &item.path,
            "operator must be one of the following UNIQUE, CLUSTER, GROUP_BY, LIKE, MAX_PER, UNLIKE or IS",
        );
        return None;
    };
    Some(Constraint { field: field.clone(), operator, operand })
}

fn read_policies(fields: &mut Fields, spec: &mut RunSpec) {
    let default = Backoff::default();
    let factor = fields.number("backoffFactor", 1.0, FACTOR_MAX).and_then(Millionths::from_f64);
    spec.backoff = Backoff {
        initial: seconds(fields, "backoffSeconds").unwrap_or(default.initial),
        factor: factor.unwrap_or(default.factor),
        max: seconds(fields, "maxLaunchDelaySeconds").unwrap_or(default.max),
    };
    spec.upgrade = read_upgrade(fields).unwrap_or_default();
    spec.unreachable = read_unreachable(fields).unwrap_or_default();
    spec.kill_selection = read_kill_selection(fields).unwrap_or_default();
}

pub(crate) fn read_kill_selection(fields: &mut Fields) -> Option<KillSelection> {
    let choices =
        [("YOUNGEST_FIRST", KillSelection::YoungestFirst), ("OLDEST_FIRST", KillSelection::OldestFirst)];
    fields.choice("killSelection", &choices)
}

/// Both capacities are optional, as in Marathon 1.4.
fn read_upgrade(fields: &mut Fields) -> Option<UpgradeStrategy> {
    let mut inner = fields.object("upgradeStrategy")?;
    let default = UpgradeStrategy::default();
    let mut share = |name| inner.number(name, 0.0, 1.0).and_then(Millionths::from_f64);
    let strategy = UpgradeStrategy {
        minimum_health_capacity: share("minimumHealthCapacity").unwrap_or(default.minimum_health_capacity),
        maximum_over_capacity: share("maximumOverCapacity").unwrap_or(default.maximum_over_capacity),
        options: read_options(&mut inner),
    };
    inner.finish();
    Some(strategy)
}

/// Reads the rollout options, which Marathon does not have.
pub(crate) fn read_options(fields: &mut Fields) -> RolloutOptions {
    let canary = fields.object("canary").and_then(|mut inner| {
        let share = inner.integer("share", 1, 99);
        let share = inner.required("share", share);
        let duration = seconds(&mut inner, "seconds");
        let min_requests = inner.integer("minRequests", 1, INT_MAX);
        inner.finish();
        Some(Canary { share: share?, duration, min_requests })
    });
    RolloutOptions {
        deadline: seconds(fields, "deadlineSeconds"),
        bake: seconds(fields, "bakeSeconds"),
        canary,
        auto_rollback: fields.flag("autoRollback"),
        max_error_percent: fields.number("maxErrorPercent", 0.0, 100.0).and_then(Scalar::from_f64),
        drain: seconds(fields, "drainSeconds"),
        min_ready: seconds(fields, "minReadySeconds"),
        on_key_change: read_on_key_change(fields),
        keep_image: fields.flag("keepImage"),
        keeps_image_by_default: false,
        max_attempts: fields.integer("maxAttempts", 1, INT_MAX),
        wait_for_data_work: fields.flag("waitForDataWork"),
        start_period: positive_seconds(fields, "startPeriodSeconds"),
        healthy_deadline: positive_seconds(fields, "healthyDeadlineSeconds"),
        ignore_image_check: fields.flag("ignoreImageCheck"),
    }
}

fn read_on_key_change(fields: &mut Fields) -> Option<KeyChangeAction> {
    let text = fields.text("onKeyChange")?;
    let known = [KeyChangeAction::Restart, KeyChangeAction::Signal];
    let action = known.into_iter().find(|action| action.as_str() == text);
    if action.is_none() {
        fields.violation("onKeyChange", "must be 'restart' or 'signal'");
    }
    action
}

/// Either `"disabled"` or an object.
pub(crate) fn read_unreachable(fields: &mut Fields) -> Option<UnreachableStrategy> {
    if let Some(text) = fields.value("unreachableStrategy")?.as_str() {
        if !text.eq_ignore_ascii_case("disabled") {
            fields.wrong_choice("unreachableStrategy", "'disabled', an object");
        }
        return Some(UnreachableStrategy::Disabled);
    }
    let mut inner = fields.object("unreachableStrategy")?;
    let inactive = seconds(&mut inner, "inactiveAfterSeconds").unwrap_or_default();
    let expunge = seconds(&mut inner, "expungeAfterSeconds").unwrap_or_default();
    inner.finish();
    Some(UnreachableStrategy::After { inactive, expunge })
}

/// Dependencies with absolute ids. Relative ones are resolved against `group`.
pub(in super::super) fn read_dependencies(fields: &mut Fields, group: &str) -> BTreeSet<String> {
    let mut dependencies = BTreeSet::new();
    for item in fields.list("dependencies").unwrap_or_default() {
        let Some(raw) = text_at(item.value, &item.path, fields.problems()) else { continue };
        match AppId::resolve(&raw, group) {
            Ok(id) => {
                dependencies.insert(id.to_string());
            }
            Err(IdError::Segment(_)) => fields.problems().json_error(&item.path, "error.pattern"),
            Err(error) => fields.problems().violation(&item.path, error.to_string()),
        }
    }
    dependencies
}

/// Rejects Marathon's features that are not supported yet; docs/reference/marathon.md lists them.
fn reject_unsupported(fields: &mut Fields) {
    fields.unsupported("check", "checks");
    fields.unsupported("executorResources", "resources of executors");
}

pub(super) fn seconds(fields: &mut Fields, name: &'static str) -> Option<Duration> {
    fields.integer(name, 0, INT_MAX).map(|seconds| Duration::from_secs(u64::from(seconds)))
}

fn positive_seconds(fields: &mut Fields, name: &'static str) -> Option<Duration> {
    fields.integer(name, 1, INT_MAX).map(|seconds| Duration::from_secs(u64::from(seconds)))
}
