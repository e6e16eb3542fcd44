//! `/v1/quotas`, and quotas in `explain` and `what-if`.

use serde_json::{Value, json};

use super::attention::run;
use super::test_api::TestApi;

#[tokio::test]
async fn limits_apps_and_jobs_and_says_so() {
    let api = TestApi::default();
    let request = json!({"limits": {"cpus": 2}, "weight": 2});
    api.agent("a1");
    api.put("/v1/quotas/shop", request).await.expect_status(200);
    let app = json!({"id": "/shop/web", "cmd": "serve", "cpus": 1, "mem": 16, "instances": 3});
    let outcome = api.post("/v1/what-if", json!({"put": [app]})).await.expect_status(200);
    assert!(outcome.text.contains("role shop uses 2 of its quota of 2 CPUs"), "{}", outcome.text);
    api.post("/v2/apps", app).await.expect_status(201);
    run(&api, |_, _| false);
    let explained = api.get("/v2/apps/shop/web/explain").await.json();
    assert_eq!((&explained["running"], &explained["reasons"][0]["reason"]), (&json!(2), &json!("quota")));
    let suggestion = "Raise the quota with 'platformd quota set shop --cpus 3': 1 agent would fit.";
    assert_eq!(explained["suggestions"], json!([suggestion]));
    let job = json!({"id": "shop.report", "run": {"cmd": "report", "cpus": 0.1, "mem": 32, "disk": 0}});
    api.post("/v1/jobs", job).await.expect_status(201);
    api.post("/v1/jobs/shop.report/runs", Value::Null).await.expect_status(201);
    run(&api, |_, _| false);
    assert_eq!(
        api.get("/v1/jobs/shop.report/explain").await.json()["explanation"]["reasons"][0]["reason"],
        "quota"
    );
    let quota = json!({"role": "shop", "limits": {"cpus": 2.0}, "weight": 2.0, "maxPriority": 0, "share": 0.25,
                       "used": {"cpus": 2.0, "mem": 32.0, "disk": 0.0, "gpus": 0.0}});
    assert_eq!(api.get("/v1/quotas").await.json()["quotas"], json!([quota]));
    api.delete("/v1/quotas/shop").await.expect(200, quota);
    api.delete("/v1/quotas/shop").await.expect_status(404);
    run(&api, |_, _| false);
    assert_eq!(api.state().instances.values().filter(|row| row.is_live()).count(), 4);
}

#[tokio::test]
async fn refuses_bad_quotas() {
    let api = TestApi::default();
    for (role, body, part) in [
        ("shop", json!({"limits": {"cpu": 1}}), "expected cpus, mem, disk or gpus"),
        ("shop", json!({"limits": {"mem": -1}}), "/limits/mem"),
        ("shop", json!({"weight": 0}), "between 0.001 and 1000"),
        ("shop", json!({"cpus": 1}), "expected one of `limits`, `weight`, `maxPriority`"),
        ("shop", json!({"maxPriority": -1}), "must not be negative"),
        ("a%20b", json!({}), "must not contain spaces"),
        ("%2Fshop", json!({}), "without its first slash"),
    ] {
        let response = api.put(&format!("/v1/quotas/{role}"), body).await;
        assert!(response.status.is_client_error() && response.text.contains(part), "{}", response.text);
    }
    assert!(api.state().quotas.is_empty());
    assert_eq!(api.put("/v1/quotas/shop%2Feu", json!({})).await.expect_status(200).json()["role"], "shop/eu");
}
