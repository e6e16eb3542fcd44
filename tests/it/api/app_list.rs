//! The list of all apps, whose JSON is kept between requests.

use std::io::Read as _;

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::test_api::TestApi;

/// The list of all apps in the response to a request with these `embed` parameters, encoded for this request.
async fn fresh_list(api: &TestApi, embeds: &str) -> String {
    // These statistics change with time, so such a response is never kept.
    let mut list = api.get(&format!("/v2/apps?embed=apps.taskStats{embeds}")).await.json();
    for app in list["apps"].as_array_mut().unwrap() {
        app.as_object_mut().unwrap().remove("taskStats").unwrap();
    }
    list.to_string()
}

async fn gzip_list(api: &TestApi) -> String {
    let request = Request::get("/v2/apps").header("accept-encoding", "gzip, br").body(Body::empty()).unwrap();
    let response = api.router.clone().oneshot(request).await.unwrap();
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let length: usize = response.headers()["content-length"].to_str().unwrap().parse().unwrap();
    let compressed = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(compressed.len(), length);
    let mut text = String::new();
    flate2::read::GzDecoder::new(&compressed[..]).read_to_string(&mut text).unwrap();
    text
}

#[tokio::test]
async fn list_of_apps_is_current_after_every_change() {
    let api = TestApi::default();
    let check = async |what: &str| {
        let list = api.get("/v2/apps").await.expect_status(200);
        assert_eq!(list.header("content-type"), "application/json");
        assert_eq!(list.text, fresh_list(&api, "").await, "{what}");
        assert_eq!(gzip_list(&api).await, list.text, "{what}");
        let with_tasks = api.get("/v2/apps?embed=apps.tasks&embed=apps.lastTaskFailure").await;
        let fresh = fresh_list(&api, "&embed=apps.tasks&embed=apps.lastTaskFailure").await;
        assert_eq!(with_tasks.text, fresh, "{what}");
    };
    let app = |n: usize| json!({"id": format!("/app-{n:03}"), "cmd": format!("sleep {n}")});
    check("no apps").await;
    api.put("/v2/apps", (100..400).map(app).collect::<Value>()).await.expect_status(200);
    check("300 apps that are being deployed").await;
    api.settle();
    check("no deployments").await;
    let tasks = api.run("/app-200", "host-1");
    check("a running task").await;
    api.delete(&format!("/v2/apps/app-200/tasks/{}", tasks[0])).await.expect_status(200);
    api.put("/v2/apps/app-399", json!({"instances": 7})).await.expect_status(200);
    check("a changed app").await;
    api.settle();
    for n in (0..100).chain(400..450) {
        api.post("/v2/apps", app(n)).await.expect_status(201);
        api.settle();
    }
    check("apps before and after the others").await;
    for n in (0..180).chain([200, 399]) {
        api.delete(&format!("/v2/apps/app-{n:03}")).await.expect_status(200);
        api.settle();
    }
    check("removed apps").await;
    for n in (180..450).filter(|n| ![200, 399].contains(n)) {
        api.delete(&format!("/v2/apps/app-{n:03}")).await.expect_status(200);
        api.settle();
    }
    assert_eq!(api.get("/v2/apps").await.text, r#"{"apps":[]}"#);
    api.post("/v2/apps", app(1)).await.expect_status(201);
    check("one app").await;
}

#[tokio::test]
async fn returns_304_until_apps_change() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    for uri in ["/v2/apps", "/v2/apps?embed=apps.tasks", "/v2/apps?id=a", "/v2/apps/*", "/v2/apps/a"] {
        let tag = api.get(uri).await.expect_status(200).header("etag").to_owned();
        let headers = [("if-none-match", tag.as_str())];
        let unchanged = api.ask("GET", uri, &headers).await.expect_status(304);
        assert_eq!((unchanged.text.as_str(), unchanged.header("etag")), ("", tag.as_str()), "{uri}");
        // A change of an agent does not change the apps.
        api.agent("host-1");
        api.ask("GET", uri, &headers).await.expect_status(304);
        api.put("/v2/apps/a", json!({"env": {"CHANGED_FOR": uri}})).await.expect_status(200);
        api.settle();
        let changed = api.ask("GET", uri, &headers).await.expect_status(200);
        assert_ne!(changed.header("etag"), tag, "{uri}");
    }
}
