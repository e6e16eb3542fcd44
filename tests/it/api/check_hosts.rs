//! Which apps send their host name as `Host` in checks, and which keep the address.

use platformd::domain::AppId;
use serde_json::{Value, json};

use super::test_api::TestApi;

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

/// A cluster that has `app` as 0.2.0 has stored it, with checks that send the address.
async fn upgraded_with(app: Value) -> TestApi {
    let api = TestApi::default();
    put(&api, app).await;
    api.settle();
    let (mut state, id) = ((*api.state()).clone(), AppId::parse("/shop/web").unwrap());
    let version = state.apps.get(&id).unwrap().version;
    state.versions.get_mut(&(id, version)).unwrap().spec.checks_name_host = false;
    TestApi::with_state(state)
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
        let api = TestApi::default();
        put(&api, first).await;
        api.settle();
        assert_eq!(put(&api, site("2")).await.as_deref(), Some("shop.example"));
    }
}

#[tokio::test]
async fn unchanged_app_does_not_prevent_change_of_enforce_role() {
    let api = TestApi::default();
    assert_eq!(put(&api, site("1")).await.as_deref(), Some("shop.example"));
    api.settle();
    let group = json!({"id": "/shop", "enforceRole": true, "apps": [site("1")]});
    api.put("/v2/groups/shop", group).await.expect_status(200);
}
