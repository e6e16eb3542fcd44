//! The lines of the audit log.

use std::os::unix::fs::PermissionsExt as _;

use platformd::api::{AccessControl, AuditLog, Credentials};

use super::*;

#[tokio::test]
async fn writes_one_line_for_each_change_and_refusal() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    std::fs::write(&path, "").unwrap();
    let (credentials, log) = (Credentials::parse(USERS).unwrap(), AuditLog::open(&path).unwrap());
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let access = AccessControl::new(Some(Arc::new(credentials)), Some(Arc::new(log)));
    let ann = Client::admin_of(TestApi::with_access(access));
    let shop = ann.shop_deployer().await;

    let app = with(container("/shop/web"), "/env", json!({"A": "marked"}));
    shop.post("/v2/apps", app.clone()).await.expect_status(201);
    shop.post("/v2/apps", app).await.expect_status(409);
    ann.api
        .send_text("PUT", &format!("/v1/kv/shop/a?token={}", shop.token()), &[], "marked")
        .await
        .expect_status(200);
    shop.get("/v2/apps/other").await.expect_status(403);
    shop.get("/v1/kv/other").await.expect_status(403);
    shop.put("/v2/apps", json!([container("/shop/a"), container("/b")])).await.expect_status(403);
    ann.with("Basic YW5uOm1hcmtlZA==").get("/v2/apps").await.expect_status(401);
    ann.delete(&format!("/v1/tokens/{}", shop.token())).await.expect_status(404);
    // These change nothing.
    shop.get("/v2/apps").await.expect_status(200);
    shop.put("/v2/groups/shop?dryRun=true", json!({"scaleBy": 2})).await.expect_status(200);
    shop.put("/v1/kv/shop/a?cas=0", json!("marked")).await.expect(200, json!(false));

    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.contains("marked") && !text.contains(shop.token()), "{text}");
    let summary = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(line["address"].is_string() && line["time"].is_string(), "{line}");
        ["user", "action", "object", "result"].map(|key| line[key].as_str().unwrap_or("-")).join(" | ")
    };
    let expected = [
        "ann | POST /v1/tokens | shop-ci | ok",
        "shop-ci | POST /v2/apps | /shop/web | ok",
        "shop-ci | POST /v2/apps | /shop/web | failed",
        "shop-ci | PUT /v1/kv/{key} | shop/a | ok",
        "shop-ci | GET /v2/apps/{app} | /other | denied",
        "shop-ci | GET /v1/kv/{key} | /v1/kv/other | denied",
        "shop-ci | PUT /v2/apps | /shop/a, /b | denied",
        "- | GET /v2/apps | /v2/apps | denied",
        "ann | DELETE /v1/tokens/{name} | pdt_... | failed",
    ];
    assert_eq!(text.lines().map(summary).collect::<Vec<_>>(), expected);
}
