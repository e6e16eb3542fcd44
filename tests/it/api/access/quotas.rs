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

#[tokio::test]
async fn deployer_sets_priorities_up_to_the_nearest_quota() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let job = json!({"id": "shop.report", "run": {"cpus": 0.1, "mem": 32, "disk": 0, "docker": {"image": "web:1"}}});
    let kinds = [("/v2/apps", container("/shop/web")), ("/v2/pods", pod("/shop/pod")), ("/v1/jobs", job)];
    let at = |definition: &Value, priority: i32| with(definition.clone(), "/priority", json!(priority));
    for (path, definition) in &kinds {
        let message = expect_code(shop.post(path, at(definition, 1)).await, 403, "definition_not_allowed");
        assert!(message.contains("'platformd quota set shop --max-priority 1'"), "{message}");
    }
    ann.put("/v1/quotas/shop", json!({"maxPriority": 10})).await.expect_status(200);
    for (path, definition) in &kinds {
        shop.post(path, at(definition, 11)).await.expect_status(403);
        assert_eq!(shop.post(path, at(definition, 10)).await.expect_status(201).json()["priority"], 10);
    }
    ann.put("/v1/quotas/shop%2Fpreview", json!({})).await.expect_status(200);
    shop.post("/v2/apps", at(&container("/shop/eu/web"), 10)).await.expect_status(201);
    shop.post("/v2/apps", at(&container("/shop/preview/web"), 1)).await.expect_status(403);
    shop.post("/v2/apps", at(&container("/shop/preview/web"), -5)).await.expect_status(201);
}

#[tokio::test]
async fn changing_a_priority_restarts_nothing_and_a_deployer_keeps_it() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let task = shop.run(container("/shop/web")).await;
    ann.put("/v2/apps/shop/web", json!({"priority": 20})).await.expect_status(200);
    ann.api.settle();
    let state = ann.api.state();
    let (row, task) = state.task(&task).unwrap();
    assert!(!state.is_outdated(row) && !task.is_stopping());
    shop.put("/v2/apps/shop/web", json!({"priority": 21})).await.expect_status(403);
    shop.put("/v2/apps/shop/web", json!({"env": {"A": "1"}})).await.expect_status(200);
    assert_eq!(shop.get("/v2/apps/shop/web").await.json()["app"]["priority"], 20);
}
