//! Which apps send their host name as `Host` in checks, and which keep the address.

use platformd::domain::{AppId, Level};
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::TestApi;

/// The level of 0.2.0, whose checks always send the address.
const OLD_LEVEL: Level = Level(5);

fn api(level: Level) -> TestApi {
    let api = TestApi::default();
    api.record(Command::RaiseLevel { level });
    api
}

fn site(cmd: &str) -> Value {
    json!({
        "id": "/shop/web", "cmd": cmd, "portDefinitions": [{"port": 10_000, "name": "http"}],
        "labels": {"PLATFORMD_0_HOST": "shop.example"}, "healthChecks": [{"path": "/healthz"}],
    })
}

fn without(mut app: Value, field: &str) -> Value {
    app.as_object_mut().unwrap().remove(field);
    app
}

/// Starts a deployment, and returns the host name that the checks of the new version send.
async fn put(api: &TestApi, app: Value) -> Option<String> {
    let response = api.put("/v2/apps/shop/web?force=true&partialUpdate=false", app).await;
    assert!(response.status.is_success(), "{}", response.text);
    api.state().current(&AppId::parse("/shop/web").unwrap()).unwrap().spec.checked_host(0)
}

/// A cluster that ran `app` at the level of 0.2.0, and was upgraded.
async fn upgraded_with(app: Value) -> TestApi {
    let api = api(OLD_LEVEL);
    assert_eq!(put(&api, app).await, None);
    api.settle();
    api.record(Command::RaiseLevel { level: Level::LATEST });
    api
}

#[tokio::test]
async fn app_of_earlier_release_keeps_address() {
    let mut with_readiness_check = without(site("1"), "healthChecks");
    with_readiness_check["readinessChecks"] = json!([{"portName": "http"}]);
    for app in [site("1"), without(site("1"), "labels"), with_readiness_check] {
        let api = upgraded_with(app).await;
        for cmd in ["2", "3"] {
            assert_eq!(put(&api, site(cmd)).await, None);
            api.settle();
        }
    }
}

#[tokio::test]
async fn follows_last_good_version_instead_of_unfinished_one() {
    let api = upgraded_with(site("1")).await;
    put(&api, without(site("2"), "healthChecks")).await;
    assert_eq!(put(&api, site("3")).await, None);
}

#[tokio::test]
async fn first_check_of_earlier_app_sends_host_name() {
    let api = upgraded_with(without(site("1"), "healthChecks")).await;
    assert_eq!(put(&api, site("2")).await.as_deref(), Some("shop.example"));
}

#[tokio::test]
async fn new_app_sends_host_name_also_if_it_gets_one_later() {
    for first in [site("1"), without(site("1"), "labels")] {
        let api = api(Level::LATEST);
        put(&api, first).await;
        api.settle();
        assert_eq!(put(&api, site("2")).await.as_deref(), Some("shop.example"));
    }
}

#[tokio::test]
async fn unchanged_app_does_not_prevent_change_of_enforce_role() {
    let api = api(Level::LATEST);
    assert_eq!(put(&api, site("1")).await.as_deref(), Some("shop.example"));
    api.settle();
    let group = json!({"id": "/shop", "enforceRole": true, "apps": [site("1")]});
    api.put("/v2/groups/shop", group).await.expect_status(200);
}
