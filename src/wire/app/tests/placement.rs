//! Decodes, encodes and validates `placement`.

use super::*;
use platformd_core::domain::SpecChange;

fn app_with(placement: Value) -> Value {
    json!({"id": "/shop/web", "cmd": "sleep 100", "placement": placement})
}

/// Checks that a response contains `placement` as `expected`, and that it decodes to the same spec.
#[track_caller]
fn check(placement: Value, expected: Value) {
    let spec = accept(&app_with(placement)).unwrap();
    let response = get_json(&spec);
    assert_eq!(response.get("placement"), Some(&expected));
    let again = decode_app(&Value::Object(response), "/").unwrap();
    assert_eq!((again.spec, again.warnings), (spec, vec![]));
}

#[test]
fn returns_placement_block_only_when_specified() {
    assert_eq!(get_json(&accept(&json!({"id": "/web", "cmd": "x"})).unwrap()).get("placement"), None);
    assert_eq!(get_json(&accept(&app_with(Value::Null)).unwrap()).get("placement"), None);
    check(json!({}), json!({}));
    check(json!({"strategy": "binpack", "spread": []}), json!({"strategy": "binpack"}));
    let whole = json!({
        "strategy": "spread",
        "preferences": [{"attribute": "disk", "value": "ssd", "weight": 50},
                        {"attribute": "hostname", "pattern": "old-.*", "weight": -100}],
        "spread": [{"attribute": "zone", "weight": 100,
                    "targets": [{"value": "a", "percent": 60}, {"value": "b", "percent": 40}]},
                   {"attribute": "rack", "weight": 1}],
        "affinity": [{"app": "/shop/cache", "attribute": "hostname", "weight": 30}],
    });
    check(whole.clone(), whole.clone());
    let mut short = whole.clone();
    short["affinity"] = json!([{"app": "cache", "weight": 30.0}]);
    check(short, whole);
}

#[test]
fn replaces_placement_block_as_a_whole() {
    let spec = accept(&app_with(json!({"strategy": "binpack"}))).unwrap();
    let after = |update: Value| {
        let merged = decode_update_in(&update, "/shop").unwrap().merge(&spec).unwrap();
        get_json(&merged).get("placement").cloned()
    };
    assert_eq!(after(json!({"instances": 2})), Some(json!({"strategy": "binpack"})));
    let spread = json!({"spread": [{"attribute": "rack", "weight": 5}]});
    assert_eq!(after(json!({"placement": spread})), Some(spread));
    assert_eq!(
        after(json!({"placement": null})),
        Some(json!({"strategy": "binpack"})),
        "null fields are ignored"
    );
    assert_eq!(after(json!({"placement": {}})), Some(json!({})));
    let changed = accept(&app_with(json!({"strategy": "spread"}))).unwrap();
    assert_eq!(changed.diff(&spec), SpecChange::Replace);
}

/// Checks the path of the only violation, and a part of its message.
#[track_caller]
fn check_rejected(placement: Value, path: &str, part: &str) {
    match accept(&app_with(placement.clone())) {
        Err(AppError::NotValid(violations)) => {
            let found: Vec<&str> = violations.iter().map(|violation| violation.path.as_str()).collect();
            assert_eq!(found, [format!("/placement{path}")], "{violations:?}");
            assert!(violations[0].message.contains(part), "{violations:?}");
        }
        other => panic!("{placement}: {other:?}"),
    }
}

#[test]
fn rejects_invalid_placement_settings() {
    check_rejected(json!({"strategy": "tight"}), "/strategy", "must be spread or binpack");
    check_rejected(json!({"strategies": "spread"}), "/strategies", "is unknown; expected strategy");
    let preference = |more: Value| {
        let mut one = json!({"attribute": "disk", "value": "ssd", "weight": 50});
        one.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({"preferences": [one]})
    };
    check_rejected(preference(json!({"weight": 0})), "/preferences(0)/weight", "-100 to 100, not 0");
    check_rejected(preference(json!({"weight": 101})), "/preferences(0)/weight", "-100 to 100");
    check_rejected(preference(json!({"weight": -1e300})), "/preferences(0)/weight", "-100 to 100");
    check_rejected(preference(json!({"weight": 1.5})), "/preferences(0)/weight", "whole number");
    check_rejected(preference(json!({"weight": "50"})), "/preferences(0)/weight", "whole number");
    check_rejected(preference(json!({"attribute": ""})), "/preferences(0)/attribute", "hostname or the name");
    check_rejected(preference(json!({"pattern": "x"})), "/preferences(0)", "either a value or a pattern");
    check_rejected(preference(json!({"value": null})), "/preferences(0)", "either a value or a pattern");
    check_rejected(preference(json!({"value": ""})), "/preferences(0)/value", "1 to 1024");
    check_rejected(
        preference(json!({"value": null, "pattern": "("})),
        "/preferences(0)/pattern",
        "regular expression",
    );
    check_rejected(
        preference(json!({"value": null, "pattern": ""})),
        "/preferences(0)/pattern",
        "must not be empty",
    );
    check_rejected(preference(json!({"wieght": 3})), "/preferences(0)/wieght", "is unknown");
    let spread = |more: Value| {
        let mut one = json!({"attribute": "zone", "weight": 50});
        one.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({"spread": [one]})
    };
    check_rejected(spread(json!({"weight": -1})), "/spread(0)/weight", "1 to 100");
    let targets = |targets: Value| spread(json!({"targets": targets}));
    check_rejected(
        targets(json!([{"value": "a", "percent": 60}, {"value": "b", "percent": 50}])),
        "/spread(0)/targets",
        "100 percent in total, is 110",
    );
    check_rejected(
        targets(json!([{"value": "a", "percent": 1}, {"value": "a", "percent": 1}])),
        "/spread(0)/targets(1)/value",
        "listed twice",
    );
    check_rejected(
        targets(json!([{"value": "a", "percent": 101}])),
        "/spread(0)/targets(0)/percent",
        "0 to 100",
    );
    let affinity = |app: &str| json!({"affinity": [{"app": app, "weight": 5}]});
    check_rejected(affinity("web"), "/affinity(0)/app", "is the app itself; use placement.spread");
    check_rejected(affinity("/Not_An_Id"), "/affinity(0)/app", "");
    let many = |count: usize, one: Value| Value::Array(vec![one; count]);
    check_rejected(
        json!({"preferences": many(17, json!({"attribute": "a", "value": "b", "weight": 1}))}),
        "/preferences",
        "more than 16 entries, has 17",
    );
    check_rejected(
        json!({"spread": many(5, json!({"attribute": "a", "weight": 1}))}),
        "/spread",
        "more than 4",
    );
    check_rejected(
        json!({"affinity": many(17, json!({"app": "/x", "weight": 1}))}),
        "/affinity",
        "more than 16",
    );
}

#[test]
fn reports_placement_type_errors_with_marathon_error_codes() {
    let json_error = |placement: Value, path: &str, code: &str| {
        let expected = vec![Violation::new(format!("/placement{path}"), code)];
        assert_eq!(accept(&app_with(placement)), Err(AppError::InvalidJson(expected)));
    };
    json_error(json!({"spread": [{"weight": 1}]}), "/spread(0)/attribute", "error.path.missing");
    json_error(json!({"spread": [{"attribute": "a"}]}), "/spread(0)/weight", "error.path.missing");
    json_error(json!({"affinity": [{"weight": 1}]}), "/affinity(0)/app", "error.path.missing");
    json_error(json!({"preferences": {}}), "/preferences", "error.expected.jsarray");
    json_error(json!({"spread": [3]}), "/spread(0)", "error.expected.jsobject");
}
