//! The quotas that a token with a scope sees.

use super::*;

#[tokio::test]
async fn shows_only_quotas_that_limit_the_scope() {
    let ann = Client::admin();
    ann.api.record(Command::RaiseLevel { level: Level::LATEST });
    for role in ["*", "shop", "shop%2Feu", "shop%2Feu%2Fweb", "shop%2Fus", "shopping"] {
        ann.put(&format!("/v1/quotas/{role}"), json!({})).await.expect_status(200);
    }
    let listed = ann.client("eu", "viewer", Some("/shop/eu")).await.get("/v1/quotas").await.json();
    let roles: Vec<&Value> = listed["quotas"].as_array().unwrap().iter().map(|it| &it["role"]).collect();
    assert_eq!(roles, ["shop", "shop/eu", "shop/eu/web"]);
}
