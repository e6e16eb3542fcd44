//! The options of upgrades that protect data, and that end a bad release early. They depend on the finished definitions,
//! since `x-platformd` can make a service a writer or a migration.

use serde_json::{Value, json};

use super::draft::entry;
use super::field::Field;
use super::lifecycle;
use super::process::GRACE_SECONDS_MIN;
use super::{EXTENSION, Service};
use platformd_core::domain::FAILURES_MIN;
use platformd_wire::app::decode_app;

/// `keys` is the map of all services.
pub(super) fn add(keys: Field, services: &mut [Service]) {
    if keys.has_errors() {
        return;
    }
    lifecycle::add(keys, services);
    let all: Vec<_> = services.iter().map(|service| options(keys, service, services)).collect();
    for (service, options) in services.iter_mut().zip(all) {
        for (name, value) in options {
            let slot = entry(entry(&mut service.definition, "upgradeStrategy"), name);
            if slot.is_null() {
                *slot = value;
            }
        }
        service.spec = decode_app(&service.definition, "/").ok().map(|decoded| decoded.spec);
    }
}

fn options(keys: Field, service: &Service, all: &[Service]) -> Vec<(&'static str, Value)> {
    let (key, mut options) = (keys.get(&service.name), Vec::new());
    let Some(spec) = &service.spec else { return options };
    if keeps_image(keys, service, all) {
        options.push(("keepImage", json!(true)));
    }
    let has_own_deadline = key.get(EXTENSION).get("upgradeStrategy").get("deadlineSeconds").is_set();
    if (spec.is_writing_service() || spec.is_migration()) && !has_own_deadline {
        options.push(("waitForDataWork", json!(true)));
    }
    let has_own_checks = key.get(EXTENSION).get("healthChecks").is_set();
    let has_check = !spec.health_checks.is_empty();
    let has_ports = spec.container.as_ref().is_some_and(|container| !container.port_mappings.is_empty());
    match key.get("healthcheck").get("start_period").seconds() {
        _ if spec.is_migration() => options.push(("maxAttempts", json!(attempts(key)))),
        _ if has_own_checks => {}
        Some(seconds @ 1..) if has_check => options.push(("startPeriodSeconds", json!(seconds))),
        _ if (has_check || has_ports) && !has_own_deadline => {
            // The agent must have the time for a second check.
            let interval =
                spec.health_checks.first().map_or(0, |check| (check.interval + check.timeout).as_secs());
            options.push(("healthyDeadlineSeconds", json!(interval.max(GRACE_SECONDS_MIN.into()))));
        }
        _ => {}
    }
    options
}

/// A migration follows the services that have its image, so that the schema fits their code.
fn keeps_image(keys: Field, service: &Service, all: &[Service]) -> bool {
    let allows = |it: &Service| {
        let policy = keys.get(&it.name).get("pull_policy").text();
        matches!(policy.as_deref(), None | Some("missing" | "if_not_present" | "build" | "never"))
    };
    let keeps = |it: &Service| {
        allows(it)
            && it.spec.as_ref().is_some_and(|spec| spec.is_writing_service() || spec.is_exclusive_writer())
    };
    let Some(spec) = service.spec.as_ref().filter(|spec| spec.is_migration()) else { return keeps(service) };
    let has_image =
        |it: &&Service| it.spec.as_ref().is_some_and(|it| !it.is_migration() && it.image() == spec.image());
    let mut others = all.iter().filter(has_image).peekable();
    if others.peek().is_some() { allows(service) && others.any(keeps) } else { keeps(service) }
}

/// A `restart` without a limit gets that of any upgrade, so that the release ends.
fn attempts(service: Field) -> u32 {
    let policy = service.get("deploy").get("restart_policy");
    let restart = policy.get("condition").or(service.get("restart")).text();
    let retries = match restart.as_deref() {
        None if !policy.is_set() => return 1,
        Some("no" | "none" | "false") => return 1,
        other => other.and_then(|it| it.split_once(':')?.1.parse::<u16>().ok()),
    };
    let retries = policy.get("max_attempts").integer::<u16>().or(retries).filter(|count| *count > 0);
    retries.map_or(FAILURES_MIN, |count| u32::from(count) + 1)
}
