//! What `restart`, `depends_on`, `container_name` and `replicas` mean for finished definitions. A change of
//! these fields restarts no service.

use serde_json::{Value, json};

use super::draft::entry;
use super::field::Field;
use super::process::{CHECK_RETRIES, CHECK_SECONDS, GRACE_SECONDS_MIN};
use super::{EXTENSION, Service};
use platformd_core::domain::RunSpec;
use platformd_core::domain::run_spec::lifecycle::{REPLICAS_LABEL, RestartPolicy};

/// The shortest wait for the health of a dependency, of a service that would not outlive its absence.
const WAIT_SECONDS_MIN: u32 = 30;

/// `keys` is the map of all services. What `x-platformd` has set stays.
pub(super) fn add(keys: Field, services: &mut [Service]) {
    let all: Vec<_> = services.iter().map(|service| fields(keys, service, services)).collect();
    for (service, fields) in services.iter_mut().zip(all) {
        for (path, value) in fields {
            let slot = path.into_iter().fold(&mut service.definition, entry);
            if slot.is_null() {
                *slot = value;
            }
        }
    }
}

fn fields(keys: Field, service: &Service, all: &[Service]) -> Vec<([&'static str; 2], Value)> {
    let (key, mut fields) = (keys.get(&service.name), Vec::new());
    let Some(spec) = &service.spec else { return fields };
    let (origin, policy) = restart_policy(key);
    let is_limited = policy.is_some_and(|policy| policy.retries.is_some());
    if spec.can_have_restart_policy() {
        fields.extend(policy.map(|policy| (["lifecycle", "restart"], json!(policy.to_string()))));
    } else if is_limited && !spec.is_migration() {
        origin.warn(
            "has no effect with 'mode: global' or perInstance; the service starts again whenever it ends",
        );
    }
    let timeout = |dependency: Field| {
        let other = all.iter().find(|other| other.name == dependency.key)?;
        let awaited = other.spec.as_ref().filter(|_| dependency.get("condition").is("service_started"))?;
        if awaited.is_migration() {
            dependency.warn("is a migration, so the service waits for its end; say so with service_completed_successfully");
            return None;
        }
        let seconds = match spec.is_migration() {
            true => GRACE_SECONDS_MIN,
            false if is_limited => WAIT_SECONDS_MIN,
            false => return Some((other.id.to_string(), 0)),
        };
        if awaited.health_checks.is_empty() {
            return Some((other.id.to_string(), seconds));
        }
        let seconds = seconds.max(seconds_until_unhealthy(keys.get(&other.name).get("healthcheck")));
        dependency.warn(format!(
            "{} is not retried without limit, so it waits up to {seconds} s for the check of {}; if it needs that, add \
             'condition: service_healthy'",
            service.name, other.name
        ));
        Some((other.id.to_string(), seconds))
    };
    if !key.get(EXTENSION).get("lifecycle").get("dependencyTimeouts").is_set() {
        let timeouts: Vec<_> = key.get("depends_on").entries().into_iter().filter_map(timeout).collect();
        fields.extend(
            (!timeouts.is_empty()).then(|| (["lifecycle", "dependencyTimeouts"], Value::from_iter(timeouts))),
        );
    }
    let has_dependents =
        all.iter().flat_map(|it| &it.spec).any(|it| it.dependencies.contains(service.id.as_str()));
    if !has_dependents && is_singleton(key, spec) {
        fields.push((["lifecycle", "singleton"], json!(true)));
        fields.extend(CAPACITIES.map(|name| (["upgradeStrategy", name], json!(0))));
    }
    if key.get("deploy").get("replicas").or(key.get("scale")).integer::<u32>().is_some_and(|count| count != 1)
    {
        fields.push((["labels", REPLICAS_LABEL], json!("true")));
    }
    fields
}

const CAPACITIES: [&str; 2] = ["minimumHealthCapacity", "maximumOverCapacity"];

/// With the key that decides it. `None` if the file names no policy, or one that restarts every container.
fn restart_policy(service: Field<'_>) -> (Field<'_>, Option<RestartPolicy>) {
    let policy = service.get("deploy").get("restart_policy");
    let (origin, limit) = (policy.get("condition").or(service.get("restart")), policy.get("max_attempts"));
    let retries = limit.node.and_then(|node| node.to_text()?.parse::<u16>().ok()).filter(|count| *count > 0);
    let found = match origin.text().as_deref() {
        Some("no" | "none" | "false") => Some(RestartPolicy { retries: Some(0) }),
        text => {
            text.and_then(RestartPolicy::parse).map(|it| RestartPolicy { retries: retries.or(it.retries) })
        }
    };
    if found.is_none() && retries.is_some() {
        limit.warn("limits the restarts of a server only with 'condition: on-failure'");
    }
    (origin, found)
}

/// When Docker would give up on a check that never passes.
fn seconds_until_unhealthy(check: Field) -> u32 {
    let retries = check.get("retries").integer().filter(|count| *count > 0).unwrap_or(CHECK_RETRIES);
    let failing = check.get("interval").seconds().unwrap_or(CHECK_SECONDS).saturating_mul(retries);
    check.get("start_period").seconds().unwrap_or(0).saturating_add(failing.min(GRACE_SECONDS_MIN))
}

/// A writer never runs twice anyway, and a file may ask for an overlap.
fn is_singleton(service: Field, spec: &RunSpec) -> bool {
    let own = service.get(EXTENSION);
    let has_own_strategy = own.get("overlap").flag()
        || own.get("unreachableStrategy").is_set()
        || CAPACITIES
            .iter()
            .chain(&["canary", "bakeSeconds"])
            .any(|name| own.get("upgradeStrategy").get(name).is_set())
        || service.get("deploy").get("update_config").get("order").is("start-first");
    service.get("container_name").is_set()
        && !service.get("expose").is_set()
        && spec.ports().next().is_none()
        && spec.instances <= 1
        && spec.can_have_restart_policy()
        && !spec.is_exclusive_writer()
        && !has_own_strategy
}
