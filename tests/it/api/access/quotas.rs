//! The quotas that a token with a scope sees.

use super::*;

#[tokio::test]
async fn shows_only_quotas_that_limit_the_scope() {
    let ann = Client::admin();
    for role in ["*", "shop", "shop%2Feu", "shop%2Feu%2Fweb", "shop%2Fus", "shopping"] {
        ann.put(&format!("/v1/quotas/{role}"), json!({})).await.expect_status(200);
    }
    let listed = ann.client("eu", "viewer", Some("/shop/eu")).await.get("/v1/quotas").await.json();
    let roles: Vec<&Value> = listed["quotas"].as_array().unwrap().iter().map(|it| &it["role"]).collect();
    assert_eq!(roles, ["shop", "shop/eu", "shop/eu/web"]);
}

#[tokio::test]
async fn deployer_cannot_use_more_memory_than_the_quota_counts() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let unlimited = |id| with(container(id), "/resourceLimits", json!({"mem": "unlimited"}));
    shop.run(unlimited("/shop/earlier")).await;
    ann.put("/v1/quotas/shop", json!({"limits": {"mem": 256}})).await.expect_status(200);
    for (path, definition) in [
        ("/v2/apps", unlimited("/shop/eu/web")),
        ("/v2/apps", with(container("/shop/web"), "/mem", json!(0))),
        ("/v2/apps", with(container("/shop/web"), "/resourceLimits", json!({"mem": 4096}))),
        ("/v2/pods", with(pod("/shop/pod"), "/containers/0/resourceLimits", json!({"mem": "unlimited"}))),
    ] {
        let message = expect_code(shop.post(path, definition).await, 403, "definition_not_allowed");
        assert!(message.contains("role shop has a quota of memory"), "{message}");
    }
    shop.put("/v2/apps/shop/earlier", json!({"env": {"A": "1"}})).await.expect_status(200);
    ann.post("/v2/apps", unlimited("/shop/web")).await.expect_status(201);
}
