//! Invalid values of the fields that Marathon does not have.

use super::*;
use crate::reader::readable_message;

fn an_app() -> Value {
    json!({
        "cmd": "serve",
        "secrets": {"key": {"source": "key"}},
        "container": {"docker": {"image": "web"}, "volumes": [
            {"containerPath": "/data", "hostPath": "/srv", "mode": "RO"},
            {"containerPath": "/key", "secret": "key"},
        ]},
        "healthChecks": [{"protocol": "HTTP"}, {"protocol": "TCP"}, {"protocol": "COMMAND", "command": {"value": "true"}}],
        "upgradeStrategy": {"canary": {"share": 10}},
        "backup": {"before": "sync"},
    })
}

/// Checks that `value` at `path` is refused, in a whole definition and in an update.
#[track_caller]
fn check_refused(path: &str, value: Value, reason: &str) {
    let pointer = path.replace('(', "/").replace(')', "");
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let mut app = an_app();
    let current = accept(&app).unwrap();
    app.pointer_mut(parent).unwrap()[name] = value;
    let updated = decode_update(&app).and_then(|update| update.merge(&current));
    for error in [decode_app(&app, "/").unwrap_err(), updated.unwrap_err()] {
        let mut errors = error.violations().iter().filter(|it| it.path.starts_with(path));
        assert!(
            errors.any(|it| format!("{}: {}", it.path, readable_message(it)).contains(reason)),
            "{error}"
        );
    }
}

#[test]
fn refuses_invalid_values() {
    check_refused("/completion", json!(1), "expected a string");
    check_refused("/completion", json!("manual"), "expected one of 'allowed', 'required'");
    check_refused("/priority", json!("high"), "expected a number");
    check_refused("/backup", json!(true), "expected an object");
    check_refused("/upgradeStrategy/canary/minRequests", json!(0), "is too small");
    check_refused("/upgradeStrategy/keepImage", json!("yes"), "expected true or false");
    check_refused("/upgradeStrategy/maxAttempts", json!(0), "is too small");
    check_refused("/upgradeStrategy/startPeriodSeconds", json!("1m"), "expected a number");
    check_refused("/lifecycle", json!({"restart": "sometimes"}), "'on-failure:N'");
    check_refused("/container/volumes(0)/seed", json!({}), "needs 'project'");
    check_refused("/container/volumes(0)/image", json!("web"), "must name a stored image");
    check_refused("/healthChecks(2)/command/argv", json!("true"), "expected a list");
    check_refused("/healthChecks(2)/command/argv", json!(["true"]), "together with 'value'");
    check_refused("/container/volumes(0)/project", json!("billing"), "together with hostPath");
    check_refused("/container/volumes(0)/unpack", json!(true), "only for a secret");
    check_refused("/container/volumes(0)/fileMode", json!("0600"), "only for the file of a secret");
    check_refused("/container/volumes(1)/fileMode", json!(600), "octal mode");
}

#[test]
fn refuses_headers_that_a_check_cannot_send() {
    let mut app = an_app();
    app["healthChecks"][0]["headers"] = json!({"Host": "a"});
    assert_eq!(accept(&app).unwrap().health_checks[0].headers["Host"], "a");
    check_refused("/healthChecks(1)/headers", json!({"Host": "a"}), "only HTTP and HTTPS");
    let too_many: Value = (0..2_000).map(|n| (format!("X-{n}"), "1")).collect();
    for (headers, reason) in [
        (json!([{"name": "Host", "value": "a"}]), "expected an object"),
        (json!({"A": 1}), "expected a string"),
        (json!({"a b": "1"}), "no name of a header"),
        (json!({"A": "1\r\nB: 2"}), "printable ASCII"),
        (json!({"Content-Length": "1"}), "describes a body"),
        (json!({"Host": ""}), "expects a host name"),
        (json!({"Host": "a", "host": "b"}), "twice"),
        (too_many, "must not have more than"),
    ] {
        check_refused("/healthChecks(0)/headers", headers, reason);
    }
}

#[test]
fn refuses_wrong_options_of_backup() {
    check_refused("/backup", json!({"before": ["dump"], "pauseSeconds": 0}), "before: expected a string");
    check_refused("/backup", json!({"befor": "dump", "pauseSeconds": 0}), "befor");
    check_refused("/backup", json!({"enabled": "yes"}), "enabled: expected true or false");
    check_refused("/backup", json!({"before": "dump", "pauseSeconds": 86_400}), "pauseSeconds: is too large");
}

#[test]
fn stored_definition_can_be_scaled() {
    let mut app = an_app();
    app["container"]["volumes"][1]["fileMode"] = json!("0600");
    app["healthChecks"][0]["headers"] = json!({"Host": "a"});
    app["healthChecks"][2]["command"] = json!({"argv": ["true"]});
    app["upgradeStrategy"] = json!({"canary": {"share": 10, "minRequests": 5}, "keepImage": true});
    app["lifecycle"] = json!({"restart": "on-failure:3"});
    let current = decode_app(&app, "/").unwrap().spec;
    let scaled = decode_update(&json!({"instances": 3})).unwrap().merge(&current).unwrap();
    assert_eq!(scaled, RunSpec { instances: 3, ..current });
}
