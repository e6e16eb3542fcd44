//! Decodes definitions of pods.

use std::time::Duration;

use serde_json::Value;

use super::super::app::Decoded;
use super::super::app::definition::{
    FACTOR_MAX, INT_MAX, parse_version, read_id, read_kill_selection, read_options, read_unreachable,
};
use super::super::app::{inputs, lifecycle, network, roles, volumes};
use super::super::decode::AppError;
use super::super::reader::{Fields, Item, Problems};
use super::container;
use platformd_core::domain::{
    AppId, Backoff, Constraint, Millionths, Operator, PodSpec, PodVolume, PodVolumeSource, RunSpec, Scalar,
    UpgradeStrategy,
};

/// CPUs, memory and disk that Marathon adds to each pod for its executor by default, and includes in each response.
const EXECUTOR_RESOURCES: [f64; 3] = [0.1, 32.0, 10.0];

/// Decodes a definition. `domain::validate` checks the rules for its values.
///
/// # Errors
/// All problems of the document.
pub fn decode_pod(body: &Value) -> Result<Decoded, AppError> {
    let problems = Problems::default();
    let read = read_pod(body, &problems);
    let ((id, spec), warnings) = problems.into_result(read)?;
    Ok(Decoded { id, spec, warnings })
}

fn read_pod(body: &Value, problems: &Problems) -> Option<(Option<AppId>, RunSpec)> {
    let mut fields = Fields::open(body, "", problems)?;
    // Has no effect, but must be valid, as in Marathon.
    if let Some(Err(message)) = fields.text("version").map(|raw| parse_version(&raw)) {
        fields.violation("version", message);
    }
    let id = read_id(&mut fields, "/");
    let id = fields.required("id", id);
    let group = id.as_ref().map_or("/", AppId::parent);
    let mut shared = RunSpec {
        user: fields.non_empty_text("user"),
        labels: fields.text_map("labels").unwrap_or_default(),
        role: roles::read_role(&mut fields),
        secrets: inputs::read_secrets(&mut fields),
        ..RunSpec::default()
    };
    inputs::read_env(&mut fields, "environment", &mut shared);
    if let Some(networks) = network::read_networks(&mut fields) {
        shared.networks = networks;
    }
    shared.lifecycle.priority = lifecycle::read_priority(&mut fields);
    read_scaling(&mut fields, &mut shared);
    read_scheduling(&mut fields, &mut shared, group);
    read_executor_resources(&mut fields);
    fields.unsupported("linuxInfo", "seccomp and IPC settings");
    if fields.flag("legacySharedCgroups") == Some(true) {
        fields.violation("legacySharedCgroups", "containers have their own limits; remove this field");
    }
    let volumes = fields.list("volumes").unwrap_or_default();
    let volumes = volumes.iter().filter_map(|item| read_volume(item, problems)).collect();
    let containers = fields.list("containers");
    let containers = fields.required("containers", containers).unwrap_or_default();
    // Each container gets a copy of the networks.
    let mut size = fields.size(&[]);
    fields.value("networks").into_iter().for_each(|networks| size.add(networks, containers.len()));
    if !problems.fits("", size) {
        return None;
    }
    let containers =
        containers.iter().filter_map(|item| container::read(item, &shared.networks, problems)).collect();
    fields.finish();
    Some((id, RunSpec::of_pod(shared, PodSpec { containers, volumes })))
}

fn read_scaling(fields: &mut Fields, spec: &mut RunSpec) {
    let Some(mut inner) = fields.object("scaling") else { return };
    let kind = inner.choice("kind", &[("fixed", ())]);
    inner.required("kind", kind);
    spec.instances = inner.integer("instances", 0, INT_MAX).unwrap_or(1);
    inner.finish();
}

fn read_scheduling(fields: &mut Fields, spec: &mut RunSpec, group: &str) {
    let Some(mut inner) = fields.object("scheduling") else { return };
    if let Some(mut backoff) = inner.object("backoff") {
        let default = Backoff::default();
        let factor = backoff.number("backoffFactor", 1.0, FACTOR_MAX).and_then(Millionths::from_f64);
        spec.backoff = Backoff {
            initial: read_seconds(&mut backoff, "backoff").unwrap_or(default.initial),
            factor: factor.unwrap_or(default.factor),
            max: read_seconds(&mut backoff, "maxLaunchDelay").unwrap_or(default.max),
        };
        backoff.finish();
    }
    if let Some(mut upgrade) = inner.object("upgrade") {
        let mut share = |name| upgrade.number(name, 0.0, 1.0).and_then(Millionths::from_f64);
        let (minimum, maximum) = (share("minimumHealthCapacity"), share("maximumOverCapacity"));
        spec.upgrade = UpgradeStrategy {
            minimum_health_capacity: minimum.unwrap_or(Millionths::ONE),
            maximum_over_capacity: maximum.unwrap_or(Millionths::ONE),
            options: read_options(&mut upgrade),
        };
        upgrade.finish();
    }
    if let Some(mut placement) = inner.object("placement") {
        let constraints = placement.list("constraints").unwrap_or_default();
        let read = |item: &Item| read_constraint(item, placement.problems());
        spec.constraints = constraints.iter().filter_map(read).collect();
        spec.accepted_resource_roles =
            roles::read_accepted(&mut placement, &spec.role, group).unwrap_or_default();
        placement.finish();
    }
    spec.kill_selection = read_kill_selection(&mut inner).unwrap_or_default();
    spec.unreachable = read_unreachable(&mut inner).unwrap_or_default();
    inner.finish();
}

fn read_constraint(item: &Item, problems: &Problems) -> Option<Constraint> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let field = inner.non_empty_text("fieldName");
    let field = inner.required("fieldName", field);
    let operator = inner.choice("operator", &Operator::NAMES);
    let operator = inner.required("operator", operator);
    let operand = inner.text("value");
    inner.finish();
    Some(Constraint { field: field?, operator: operator?, operand })
}

/// Ignores the field, because there are no executors. Warns if an amount exceeds Marathon's default.
fn read_executor_resources(fields: &mut Fields) {
    let Some(mut inner) = fields.object("executorResources") else { return };
    let given = ["cpus", "mem", "disk"].map(|name| inner.number(name, 0.0, f64::MAX));
    inner.finish();
    let exceeds_default =
        |(given, default): (&Option<f64>, &f64)| given.is_some_and(|given| given > *default);
    if given.iter().zip(&EXECUTOR_RESOURCES).any(exceeds_default) {
        fields
            .problems()
            .warn("no effect, because there are no executors:", &fields.path_of("executorResources"));
    }
}

fn read_volume(item: &Item, problems: &Problems) -> Option<PodVolume> {
    let mut inner = Fields::open(item.value, item.path.clone(), problems)?;
    let name = inner.short_text("name");
    let name = inner.required("name", name);
    let (host, secret) = (inner.short_text("host"), inner.short_text("secret"));
    let file_mode = volumes::read_file_mode(&mut inner, secret.is_some());
    inner.unsupported("persistent", "persistent volumes of pods");
    inner.finish();
    let source = match (host, secret) {
        (None, None) => PodVolumeSource::Ephemeral,
        (Some(host), None) => PodVolumeSource::Host(host),
        (None, Some(secret)) => PodVolumeSource::Secret(secret),
        (Some(_), Some(_)) => {
            problems.violation(&item.path, "must have only one of host and secret");
            return None;
        }
    };
    Some(PodVolume { name: name?, source, file_mode })
}

/// A number of seconds, which may have a fraction.
pub(super) fn read_seconds(fields: &mut Fields, name: &'static str) -> Option<Duration> {
    let seconds = fields.number(name, 0.0, f64::from(INT_MAX)).and_then(Scalar::from_f64)?;
    Some(Duration::from_millis(seconds.thousandths()))
}
