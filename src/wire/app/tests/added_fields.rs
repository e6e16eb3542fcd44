//! Fields that 0.2.0 did not know, and therefore accepted with any value.

use super::*;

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

/// Checks that `value` at `path` causes one warning, and has no other effect.
#[track_caller]
fn check_ignored(path: &str, value: Value, reason: &str) {
    let pointer = path.replace('(', "/").replace(')', "");
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let (mut with, mut without) = (an_app(), an_app());
    with.pointer_mut(parent).unwrap()[name] = value;
    without.pointer_mut(parent).unwrap().as_object_mut().unwrap().remove(name);
    assert_eq!(accept(&with).unwrap(), accept(&without).unwrap());
    let warnings = warnings_about(&with);
    let start = format!("invalid field '{path}' is ignored: ");
    assert!(
        matches!(&warnings[..], [only] if only.path == path && only.message.starts_with(&start) && only.message.contains(reason)),
        "{warnings:?}"
    );
}

#[test]
fn ignores_invalid_values_with_a_warning() {
    check_ignored("/completion", json!(1), "expected a string");
    check_ignored("/completion", json!("manual"), "expected one of 'allowed', 'required'");
    check_ignored("/backup", json!(true), "expected an object");
    check_ignored("/upgradeStrategy/canary/minRequests", json!(0), "is too small");
    check_ignored("/healthChecks(2)/command/argv", json!("true"), "expected a list");
    check_ignored("/healthChecks(2)/command/argv", json!(["true"]), "together with 'value'");
    check_ignored("/container/volumes(0)/project", json!("billing"), "together with hostPath");
    check_ignored("/container/volumes(0)/unpack", json!(true), "only for a secret");
    check_ignored("/container/volumes(0)/fileMode", json!("0600"), "only for the file of a secret");
    check_ignored("/container/volumes(1)/fileMode", json!(600), "octal mode");
}

#[test]
fn ignores_headers_that_a_check_cannot_send() {
    let mut app = an_app();
    app["healthChecks"][0]["headers"] = json!({"Host": "a"});
    assert_eq!(accept(&app).unwrap().health_checks[0].headers["Host"], "a");
    check_ignored("/healthChecks(1)/headers", json!({"Host": "a"}), "only HTTP and HTTPS");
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
        check_ignored("/healthChecks(0)/headers", headers, reason);
    }
}

#[test]
fn ignores_all_options_of_backup_if_one_is_wrong() {
    check_ignored("/backup", json!({"before": ["dump"], "pauseSeconds": 0}), "before: expected a string");
    check_ignored("/backup", json!({"befor": "dump", "pauseSeconds": 0}), "befor");
    check_ignored("/backup", json!({"enabled": "yes"}), "enabled: expected true or false");
    check_ignored("/backup", json!({"before": "dump", "pauseSeconds": 86_400}), "pauseSeconds: is too large");
}

#[test]
fn reports_errors_of_other_fields() {
    let body = json!({"cpus": "1", "backup": true, "healthChecks": [{"command": {"argv": "true"}}]});
    let error = decode_app(&body, "/").unwrap_err();
    let paths: Vec<&str> = error.violations().iter().map(|violation| violation.path.as_str()).collect();
    assert_eq!(paths, ["/cpus", "/healthChecks(0)/command/value"]);
}

#[test]
fn partial_update_keeps_current_value_of_ignored_field() {
    let current =
        accept(&json!({"cmd": "a", "completion": "allowed", "backup": {"before": "sync"}})).unwrap();
    for backup in [json!(true), json!({"pauseSeconds": "x"})] {
        let update = decode_update(&json!({"cmd": "b", "completion": 1, "backup": backup})).unwrap();
        assert_eq!(update.warnings.len(), 2);
        assert_eq!(update.merge(&current).unwrap(), RunSpec { cmd: Some("b".to_owned()), ..current.clone() });
    }
}
