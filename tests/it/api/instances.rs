//! `/v1/instances`.

use serde_json::{Value, json};

use super::test_api::TestApi;

#[tokio::test]
async fn lists_instances_in_compact_form() {
    let api = TestApi::default();
    api.app("/db", 1).await;
    api.app("/web", 2).await;
    api.create_pending("/db");
    api.run("/web", "a1");
    let listed = api.get("/v1/instances").await.expect_status(200);
    let body = listed.json();
    let name = |kind: &str, position: &Value| match position.as_u64() {
        Some(position) => body[kind][usize::try_from(position).unwrap()].clone(),
        None => Value::Null,
    };
    let rows = body["instances"].as_array().unwrap().iter();
    let rows: Vec<Value> = rows
        .map(|row| json!([name("apps", &row[0]), name("agents", &row[1]), name("states", &row[2])]))
        .collect();
    let web = json!(["/web", "a1", "healthy"]);
    assert_eq!(rows, [json!(["/db", null, "pending"]), web.clone(), web]);
    assert_eq!(body["index"], json!(api.state().index));

    let known = [("if-none-match", listed.header("etag"))];
    api.ask("GET", "/v1/instances", &known).await.expect_status(304);
    api.app("/other", 1).await;
    api.ask("GET", "/v1/instances", &known).await.expect_status(200);
    api.get("/v1/instances?app=/web").await.expect_status(400);
}
