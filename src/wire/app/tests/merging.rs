//! Merges partial definitions into existing ones.

use super::*;
use platformd_core::domain::SpecChange;

fn app(fields: Value) -> RunSpec {
    let mut body = json!({"id": "/web"});
    body.as_object_mut().unwrap().append(&mut fields.as_object().unwrap().clone());
    accept(&body).unwrap()
}

/// Checks that `current` merged with `update` equals `expected`.
#[track_caller]
fn check(current: Value, update: Value, expected: Value) {
    let merged = decode_update(&update).unwrap().merge(&app(current)).unwrap();
    assert_eq!(get_json(&merged), get_json(&app(expected)));
}

#[test]
fn replaces_given_fields_and_keeps_others() {
    check(json!({"cmd": "a", "mem": 64}), json!({"cmd": "b"}), json!({"cmd": "b", "mem": 64}));
    check(
        json!({"cmd": "a", "env": {"A": "1", "B": "2"}}),
        json!({"env": {"A": "3"}}),
        json!({"cmd": "a", "env": {"A": "3"}}),
    );
    check(json!({"cmd": "a", "mem": 64}), json!({"mem": null, "cmd": null}), json!({"cmd": "a", "mem": 64}));
    check(json!({"cmd": "a"}), json!({"id": "/other", "instances": 3}), json!({"cmd": "a", "instances": 3}));
}

#[test]
fn replaces_cmd_with_args_and_vice_versa() {
    check(json!({"args": ["a"]}), json!({"cmd": "b"}), json!({"cmd": "b"}));
    check(json!({"cmd": "b"}), json!({"args": ["a"]}), json!({"args": ["a"]}));
    check(json!({"cmd": "b"}), json!({"cmd": "c", "args": []}), json!({"cmd": "c"}));
}

#[test]
fn replaces_port_definitions_with_legacy_ports() {
    let current = json!({"cmd": "a", "portDefinitions": [{"port": 10000, "name": "http"}]});
    check(current.clone(), json!({"ports": [9000]}), json!({"cmd": "a", "ports": [9000]}));
    check(current.clone(), json!({"ports": [10000]}), current.clone());
    check(
        current.clone(),
        json!({"ports": [9000], "portDefinitions": [{"port": 10000, "name": "http"}]}),
        json!({"cmd": "a", "ports": [9000]}),
    );
    check(
        current.clone(),
        json!({"ports": [10000], "portDefinitions": [{"port": 9000}]}),
        json!({"cmd": "a", "portDefinitions": [{"port": 9000}]}),
    );
    let both = decode_update(&json!({"ports": [1], "portDefinitions": [{"port": 2}]}));
    let error = both.unwrap().merge(&app(current)).unwrap_err();
    assert_eq!(error.violations()[0].to_string(), "/: cannot specify both ports and port definitions");
}

#[test]
fn replaces_networks_with_legacy_docker_network() {
    let image = json!({"docker": {"image": "i"}});
    let mapped = json!([{"containerPort": 80, "hostPort": 0}]);
    let bridge = json!({"docker": {"image": "i", "network": "BRIDGE", "portMappings": mapped}});
    let converted = json!({"networks": [{"mode": "container/bridge"}],
        "container": {"docker": {"image": "i"}, "portMappings": mapped}});
    check(json!({"container": image}), json!({"container": bridge}), converted.clone());
    check(
        converted.clone(),
        json!({"container": {"docker": {"image": "i", "network": "HOST"}}}),
        json!({"container": image}),
    );
    check(converted.clone(), json!({"networks": [{"mode": "host"}]}), json!({"container": image}));
    check(converted.clone(), json!({"instances": 1}), converted);
}

#[test]
fn accepts_get_response_as_put_body() {
    let bodies = [
        json!({"cmd": "a"}),
        json!({"args": ["a", "b"], "ports": [8080, 0], "healthChecks": [{"protocol": "TCP"}]}),
        json!({"container": {"docker": {"image": "i", "network": "BRIDGE", "portMappings": [{"containerPort": 80}]}},
               "healthChecks": [{"path": "/x"}, {"protocol": "COMMAND", "command": {"value": "true"}}]}),
        json!({"cmd": "a", "portDefinitions": [], "cpus": 0.25, "tty": true, "user": "root",
               "acceptedResourceRoles": ["*"], "unreachableStrategy": "disabled", "taskKillGracePeriodSeconds": 7}),
    ];
    for body in bodies {
        let mut spec = app(body);
        for (at, port) in spec.service_ports_mut().into_iter().enumerate() {
            *port = 10_000 + u16::try_from(at).unwrap();
        }
        let app = version_of(spec.clone());
        let embeds = Embeds {
            counts: Some(Default::default()),
            deployments: Some(vec![]),
            tasks: Some(vec![]),
            ..Embeds::default()
        };
        let mut response = AppInfo { id: &app.app, app: &app, embeds: &embeds }.json();
        // Sent back as a full definition, including its version.
        assert_eq!(accept(&response).unwrap(), spec);
        response.as_object_mut().unwrap().remove("version");
        let update = decode_update(&response).unwrap();
        assert_eq!(update.warnings, Vec::<String>::new());
        assert_eq!(update.merge(&spec).unwrap().diff(&spec), SpecChange::Nothing);
    }
}

#[test]
fn prefers_port_definitions_over_legacy_ports() {
    let mut response = Value::Object(get_json(&app(json!({"cmd": "a", "ports": [8080]}))));
    response["portDefinitions"][0]["port"] = json!(9090);
    assert_eq!(accept(&response).unwrap().service_ports(), [9090]);
}

#[test]
fn allows_version_only_with_app_id() {
    let at = "2020-01-01T00:00:00.000Z";
    let update = decode_update(&json!({"id": "/web", "version": at})).unwrap();
    assert_eq!(update.version, Timestamp::parse(at));
    let refused = |body: Value| decode_update(&body).unwrap_err().violations()[0].to_string();
    assert_eq!(
        refused(json!({"version": at, "cmd": "x"})),
        "/: The 'version' field may only be combined with the 'id' field."
    );
    assert_eq!(
        refused(json!({"version": "soon"})),
        "/version: Invalid timestamp provided 'soon'. Expecting ISO-8601 datetime string."
    );
}

#[test]
fn checks_types_before_merge_and_semantics_after() {
    assert!(matches!(decode_update(&json!({"cpus": "x"})), Err(AppError::InvalidJson(_))));
    assert!(matches!(decode_update(&json!([])), Err(AppError::InvalidJson(_))));
    let update = decode_update(&json!({"executorResources": {"cpus": 1}})).unwrap();
    assert!(matches!(update.merge(&app(json!({"cmd": "a"}))), Err(AppError::NotValid(_))));
}

#[test]
fn resolves_dependencies_relative_to_app_group() {
    let update = decode_update_in(&json!({"dependencies": ["db", "../x"]}), "/shop").unwrap();
    let merged = update.merge(&app(json!({"cmd": "a"}))).unwrap();
    assert_eq!(merged.dependencies.into_iter().collect::<Vec<_>>(), ["/shop/db", "/x"]);
}

#[test]
fn keeps_artifacts_secrets_and_limits_unless_replaced() {
    let current = app(json!({
        "cmd": "a", "uris": ["http://a/b.tgz"], "env": {"A": "b", "P": {"secret": "db"}},
        "secrets": {"db": {"source": "shop/db"}}, "resourceLimits": {"cpus": 2.5, "mem": "unlimited"},
    }));
    let merge = |body: Value| decode_update(&body).unwrap().merge(&current).unwrap();
    assert_eq!(merge(json!({"cmd": "a"})), current);
    // Older clients return `uris` and do not know `fetch`.
    assert_eq!(merge(json!({"uris": ["http://a/b.tgz"]})), current);
    assert_eq!(merge(json!({"uris": []})).fetch, []);
    assert_eq!(merge(json!({"fetch": [{"uri": "http://a/c"}]})).fetch[0].uri, "http://a/c");
    assert_eq!(merge(json!({"env": {}})).env_secrets.len(), 0);
    let shown = get_json(&current);
    assert_eq!(shown["uris"], json!(["http://a/b.tgz"]));
    assert_eq!(shown["env"], json!({"A": "b", "P": {"secret": "db"}}));
    assert_eq!(shown["resourceLimits"], json!({"cpus": 2.5, "mem": "unlimited"}));
    assert_eq!(decode_app(&Value::Object(shown), "/").unwrap().spec, current);
}

#[test]
fn replaces_fetch_when_uris_are_unchanged() {
    check(
        json!({"cmd": "a", "fetch": [{"uri": "http://a/1"}]}),
        json!({"fetch": [{"uri": "http://a/2"}], "uris": ["http://a/1"]}),
        json!({"cmd": "a", "fetch": [{"uri": "http://a/2"}]}),
    );
}
