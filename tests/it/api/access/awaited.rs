//! What a token with a scope learns about the changes to wait for.

use super::*;

#[tokio::test]
async fn lists_only_changes_of_the_scope() {
    const PATH: &str = "/v1/progress/changes";
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    for id in ["/shop/web", "/other/web"] {
        ann.run(container(id)).await;
    }
    for id in ["shop", "shop/web"] {
        let changes = shop.post(PATH, json!({"id": id})).await.expect_status(200).json()["changes"].take();
        assert_eq!((changes.as_array().unwrap().len(), &changes[0]["app"]), (1, &json!("/shop/web")));
    }
    shop.post(PATH, json!({"id": "/shop/none"})).await.expect_status(404);
    for id in ["/other", "/other/web", "/none"] {
        expect_code(shop.post(PATH, json!({"id": id})).await, 403, "outside_scope");
    }
    assert!(
        !shop.post(PATH, json!({"down": ["/other/web"]})).await.expect_status(200).text.contains("other")
    );
    expect_code(shop.post("/v1/apps/other/web/rollback", json!({})).await, 403, "outside_scope");
}
