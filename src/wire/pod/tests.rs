//! Decodes and encodes pods, including those of Marathon's own tests.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::*;
use crate::decode::{AppError, parse_body};
use platformd_core::domain::{RunSpec, validate};

/// Decodes and validates, like a POST.
fn accept(body: &Value) -> Result<RunSpec, AppError> {
    let decoded = decode_pod(body)?;
    let violations = validate::run_spec(&decoded.id.unwrap(), &decoded.spec);
    if violations.is_empty() { Ok(decoded.spec) } else { Err(AppError::NotValid(violations)) }
}

#[track_caller]
fn check(body: &Value, expected: &[&str]) {
    let paths: Vec<String> = match accept(body) {
        Ok(_) => Vec::new(),
        Err(error) => error.violations().iter().map(|violation| violation.path.clone()).collect(),
    };
    assert_eq!(paths, expected, "{body:#}");
}

/// Every pod of Marathon's tests, with the paths of its violations.
const PODS: [(&str, &[&str]); 8] = [
    ("container-bridge-pod", &[]),
    ("container-net-pod", &[]),
    ("ephemeral-volume-pod", &[]),
    ("persistent-volume-pod", &["/volumes(0)/persistent"]),
    ("ports-pod", &[]),
    ("private-docker-pod", &[]),
    ("simple-pod", &[]),
    // The container names have upper case letters, which Marathon also rejects.
    ("test-pod", &["/containers(0)/name", "/containers(1)/name"]),
];

#[test]
fn accepts_marathon_pods_except_unsupported_fields() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/it/api/marathon/pods");
    for (name, expected) in PODS {
        let body = parse_body(&std::fs::read(folder.join(format!("{name}.json"))).unwrap()).unwrap();
        check(&body, expected);
    }
    assert_eq!(std::fs::read_dir(folder).unwrap().count(), PODS.len());
}

/// A pod with every field that is supported.
fn complete() -> Value {
    json!({
        "id": "/shop/web",
        "labels": {"team": "shop"},
        "user": "web",
        "environment": {"A": "1", "PASSWORD": {"secret": "db"}, "URL": {"kv": "shop/url"}},
        "secrets": {"db": {"source": "shop/db"}, "registry": {"source": "registry"}},
        "volumes": [{"name": "tmp"}, {"name": "host", "host": "/srv"}, {"name": "cert", "secret": "db"}],
        "networks": [{"mode": "container", "name": "front"}],
        "scaling": {"kind": "fixed", "instances": 3},
        "scheduling": {
            "backoff": {"backoff": 0.5, "backoffFactor": 2, "maxLaunchDelay": 60},
            "upgrade": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0, "drainSeconds": 5},
            "placement": {
                "constraints": [{"fieldName": "hostname", "operator": "UNIQUE"},
                                {"fieldName": "rack", "operator": "LIKE", "value": "r[12]"}],
                "acceptedResourceRoles": ["*"],
            },
            "killSelection": "OLDEST_FIRST",
            "unreachableStrategy": "disabled",
        },
        "role": "*",
        "containers": [
            {
                "name": "web",
                "exec": {"command": {"argv": ["serve", "--fast"]}},
                "resources": {"cpus": 0.5, "mem": 64, "disk": 10, "gpus": 0},
                "resourceLimits": {"cpus": "unlimited"},
                "image": {"kind": "DOCKER", "id": "web:1", "forcePull": true, "pullConfig": {"secret": "registry"}},
                "endpoints": [
                    {"name": "inside", "containerPort": 81},
                    {"name": "http", "containerPort": 80, "hostPort": 0, "protocol": ["http"],
                     "labels": {"a": "b"}, "networkNames": ["front"]},
                ],
                "healthCheck": {"http": {"endpoint": "http", "scheme": "HTTP", "path": "/health"}, "gracePeriodSeconds": 1,
                                "intervalSeconds": 2, "maxConsecutiveFailures": 3, "timeoutSeconds": 4, "delaySeconds": 5},
                "environment": {"B": "2"},
                "user": "root",
                "volumeMounts": [{"name": "tmp", "mountPath": "tmp", "readOnly": false},
                                 {"name": "host", "mountPath": "/srv", "readOnly": true},
                                 {"name": "cert", "mountPath": "cert", "readOnly": true}],
                "artifacts": [{"uri": "https://a/b.zip", "extract": true, "executable": false, "cache": false}],
                "labels": {"c": "d"},
                "lifecycle": {"killGracePeriodSeconds": 1.5},
                "tty": true,
            },
            {
                "name": "log",
                "exec": {"command": {"shell": "tail -f tmp/log"}},
                "resources": {"cpus": 0.1, "mem": 32, "disk": 0, "gpus": 0},
                "image": {"kind": "DOCKER", "id": "log:1", "forcePull": false},
            },
        ],
    })
}

#[test]
fn returns_every_field_as_it_was_sent() {
    let spec = accept(&complete()).unwrap();
    assert_eq!(Value::Object(definition_json("/shop/web", &spec)), complete());
    assert_eq!((spec.cpus.thousandths(), spec.instances), (600, 3));
    let mut other = complete();
    let check = &mut other["containers"][0]["healthCheck"];
    check.as_object_mut().unwrap().remove("http");
    check["exec"] = json!({"command": {"shell": "true"}});
    assert_eq!(Value::Object(definition_json("/shop/web", &accept(&other).unwrap())), other);
}

#[test]
fn names_the_field_of_each_problem() {
    #[track_caller]
    fn changed(pointer: &str, value: Value, expected: &[&str]) {
        let mut pod = complete();
        let (parent, name) = pointer.rsplit_once('/').unwrap();
        let parent = pod.pointer_mut(parent).unwrap();
        match parent {
            Value::Array(items) => items[name.parse::<usize>().unwrap()] = value,
            parent => parent[name] = value,
        }
        check(&pod, expected);
    }
    let command = |shell: &str| json!({"command": {"shell": shell}});
    changed("/containers/0/exec", command(&"x".repeat(200_000)), &["/containers(0)/exec/command/shell"]);
    changed("/containers/0/image", Value::Null, &["/containers(0)/image"]);
    changed("/containers/1/name", json!("web"), &["/containers"]);
    changed("/containers/1/environment", json!({"A=": "x"}), &["/containers(1)/environment/A="]);
    changed("/containers/1/environment", json!({"A": {"kv": "x"}}), &["/containers(1)/environment/A"]);
    changed("/containers/1/environment", json!({"A": {"secret": "x"}}), &["/containers(1)/environment/A"]);
    changed("/containers/1/resources", json!({"cpus": "1"}), &["/containers(1)/resources/cpus"]);
    changed("/containers/1/resources", Value::Null, &["/containers(1)/resources"]);
    changed("/containers/0/endpoints/1/name", json!("inside"), &["/containers(0)/healthCheck/http/endpoint"]);
    changed("/containers/0/endpoints/0/containerPort", json!(80), &["/containers"]);
    changed(
        "/containers/0/endpoints/0/containerPort",
        Value::Null,
        &["/containers(0)/endpoints(0)/containerPort"],
    );
    changed(
        "/containers/0/healthCheck/http/endpoint",
        json!("inside"),
        &["/containers(0)/healthCheck/http/endpoint"],
    );
    let check = json!({"exec": {"command": {"argv": ["true"]}}});
    changed("/containers/1/healthCheck", check, &["/containers(1)/healthCheck/exec/command/argv"]);
    changed("/volumes/1/host", json!("srv"), &["/volumes(1)/host"]);
    changed(
        "/containers/0/volumeMounts/0/name",
        json!("none"),
        &["/volumes(0)", "/containers(0)/volumeMounts(0)/name"],
    );
    changed(
        "/scheduling/placement/constraints/1/value",
        json!("("),
        &["/scheduling/placement/constraints(1)"],
    );
    changed(
        "/scheduling/upgrade/minimumHealthCapacity",
        json!(2),
        &["/scheduling/upgrade/minimumHealthCapacity"],
    );
    changed("/scaling/instances", json!(1_000_000), &["/scaling/instances"]);
    changed("/containers", json!([]), &["/cpus", "/containers", "/volumes(0)", "/volumes(1)", "/volumes(2)"]);
}

#[test]
fn warns_about_executor_resources_beyond_the_default() {
    let warnings = |executor: Value| {
        let mut pod = complete();
        pod["executorResources"] = executor;
        decode_pod(&pod).unwrap().warnings.len()
    };
    assert_eq!(warnings(json!({"cpus": 0.1, "mem": 32.0, "disk": 10})), 0);
    assert_eq!(warnings(json!({"cpus": 0.2})), 1);
}

#[test]
fn refuses_invalid_values_of_fields_that_marathon_lacks() {
    let mut pod = json!({
        "id": "/pod",
        "containers": [{"name": "a", "exec": {"command": {"shell": "serve"}}, "resources": {"cpus": 0.1, "mem": 32}}],
        "volumes": [{"name": "tmp"}],
        "scheduling": {"upgrade": {"canary": {"share": 10}}},
    });
    decode_pod(&pod).unwrap();
    let paths = |pod: &Value| -> Vec<String> {
        decode_pod(pod).unwrap_err().violations().iter().map(|it| it.path.clone()).collect()
    };
    pod["volumes"][0]["fileMode"] = json!(600);
    assert_eq!(paths(&pod), ["/volumes(0)/fileMode"]);
    pod["scheduling"]["upgrade"]["canary"]["minRequests"] = json!("many");
    assert_eq!(paths(&pod), ["/scheduling/upgrade/canary/minRequests"]);
}
