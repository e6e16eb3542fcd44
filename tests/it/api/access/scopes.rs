//! The borders of a scope: paths, batches, shared deployments, caches, events, keys and the catalog.

use http_body_util::BodyExt as _;

use super::tokens::open_stream;
use super::*;

#[tokio::test]
async fn no_spelling_of_a_path_leaves_the_scope() {
    let ann = Client::admin();
    let (task, agent) = (ann.run(container("/shopping/web")).await, FakeAgent::start().await);
    agent.register(&ann.api);
    let shop = ann.shop_deployer().await;
    let index = ann.api.state().index;
    for app in [
        "shopping/web",
        "shop/../shopping/web",
        "shop%2F..%2Fshopping%2Fweb",
        "shop/%2e%2e/shopping/web",
        "/shopping//web",
    ] {
        for path in [format!("/v2/apps/{app}"), format!("/v2/groups/{app}"), format!("/v2/queue/{app}/delay")]
        {
            expect_code(shop.delete(&path).await, 403, "outside_scope");
        }
        expect_code(shop.get(&format!("/v1/apps/{app}/logs")).await, 403, "outside_scope");
    }
    for id in ["/shop", "/shop/../shopping/new", "/shop-eu/web"] {
        expect_code(shop.post("/v2/apps", container(id)).await, 403, "outside_scope");
    }
    for id in ["shop", "shopping.job"] {
        expect_code(shop.post("/v1/jobs", job(id)).await, 403, "outside_scope");
    }
    for task in [format!("shop_.._{task}"), format!("shop_a.instance-%2F..%2F{task}")] {
        expect_code(shop.get(&format!("/v1/tasks/{task}/logs")).await, 403, "outside_scope");
    }
    assert_eq!(ann.api.state().index, index);
}

#[tokio::test]
async fn batch_with_one_foreign_item_changes_nothing() {
    let ann = Client::admin();
    let tasks = [ann.run(container("/shop/web")).await, ann.run(container("/shopping/web")).await];
    let shop = ann.shop_deployer().await;
    let index = ann.api.state().index;
    let apps = json!([container("/shop/new"), container("/shopping/new")]);
    let set = |key: &str| json!({"KV": {"Verb": "set", "Key": key}});
    for (method, path, body) in [
        ("PUT", "/v2/apps", apps.clone()),
        (
            "PATCH",
            "/v2/apps",
            json!([{"id": "/shop/web", "mem": 64}, {"id": "/shopping/missing", "mem": 64}]),
        ),
        ("PUT", "/v2/groups", json!({"groups": [{"id": "/shop", "apps": [container("/shop/new")]}]})),
        ("PUT", "/v2/groups?dryRun=true", json!({"scaleBy": 2})),
        ("POST", "/v1/definitions", json!({"definitions": apps})),
        ("POST", "/v1/definitions", json!({"definitions": apps, "dryRun": true})),
        ("POST", "/v1/definitions", json!({"definitions": [{"id": "/", "groups": []}], "prune": true})),
        ("POST", "/v2/tasks/delete", json!({"ids": tasks})),
        ("PUT", "/v1/txn", json!([set("shop/a"), set("shopping/a")])),
        ("PUT", "/v1/txn", json!([set("shop/a"), {"KV": {"Verb": "get-tree", "Key": "shop"}}])),
        ("DELETE", "/v1/kv/shop?recurse", Value::Null),
        ("DELETE", "/v1/kv/?recurse", Value::Null),
    ] {
        let refused = shop.send(method, path, &body).await.expect_status(403);
        assert!(refused.text.contains("limited to /shop,"), "{path}: {}", refused.text);
        assert!(
            body.to_string().contains("shopping") || !refused.text.contains("shopping"),
            "{}",
            refused.text
        );
        assert_eq!(ann.api.state().index, index, "{method} {path}");
    }
}

#[tokio::test]
async fn nested_scope_reads_but_does_not_change_groups_above_it() {
    let ann = Client::admin();
    ann.run(container("/shop/us/web")).await;
    let eu = ann.client("eu", "deployer", Some("/shop/eu")).await;
    eu.run(container("/shop/eu/web")).await;
    let above = eu.get("/v2/groups/shop").await.expect_status(200).text;
    assert!(above.contains("/shop/eu/web") && !above.contains("/shop/us"), "{above}");
    expect_code(eu.put("/v2/groups/shop", json!({"scaleBy": 0})).await, 403, "outside_scope");
    let group = json!({"id": "/shop", "dependencies": ["/other"], "groups": []});
    expect_code(eu.post("/v1/definitions", json!({"definitions": [group]})).await, 403, "outside_scope");
    eu.post("/v1/jobs", job("shop.eu.job")).await.expect_status(201);
    eu.delete("/v2/groups/shop/eu").await.expect_status(200);
    assert_eq!(ann.api.state().apps.len(), 1);
}

#[tokio::test]
async fn deployment_of_several_scopes_is_visible_in_part_and_cannot_be_ended() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let started = ann.put("/v2/apps", json!([container("/shop/web"), container("/shopping/web")])).await;
    let id = started.expect_status(200).json()["deploymentId"].as_str().unwrap().to_owned();
    for path in
        ["/v2/deployments", &format!("/v1/deployments/{id}"), "/v1/events", "/v2/apps/shop/web/explain"]
    {
        let text = shop.get(path).await.expect_status(200).text;
        assert!(text.contains("/shop/web") && !text.contains("shopping"), "{path}: {text}");
    }
    shop.put("/v2/apps/shop/web", json!({"mem": 64})).await.expect_status(409);
    for (method, path) in [
        ("PUT", "/v2/apps/shop/web?force=true".to_owned()),
        ("DELETE", "/v2/apps/shop/web".to_owned()),
        ("DELETE", format!("/v2/deployments/{id}")),
        ("DELETE", format!("/v2/deployments/{id}?force=true")),
        ("POST", format!("/v1/deployments/{id}/pause")),
    ] {
        let message = expect_code(shop.send(method, &path, &json!({"mem": 64})).await, 403, "outside_scope");
        assert!(message.contains(&id) && !message.contains("shopping"), "{message}");
    }
    assert_eq!(ann.api.state().deployments.len(), 1);
}

#[tokio::test]
async fn scopes_share_no_cached_response() {
    let ann = Client::admin();
    let (shop, other) = (ann.shop_deployer().await, ann.client("other", "deployer", Some("/shopping")).await);
    for name in ["a", "b"] {
        shop.run(container(&format!("/shop/{name}"))).await;
        other.run(container(&format!("/shopping/{name}"))).await;
        for path in
            ["/v2/apps?embed=apps.tasks", "/v2/groups?embed=group.groups&embed=group.apps", "/v1/instances"]
        {
            let mut tag = String::new();
            for (client, expected) in [(&shop, (true, false)), (&ann, (true, true)), (&other, (false, true))]
            {
                let headers = [("authorization", client.authorization.as_str()), ("if-none-match", &tag)];
                let response = ann.api.ask("GET", path, &headers).await.expect_status(200);
                let has = |scope: &str| response.text.contains(&format!("\"/{scope}/{name}\""));
                assert_eq!((has("shop"), has("shopping")), expected, "{path}");
                response.header("etag").clone_into(&mut tag);
            }
        }
    }
    shop.delete("/v2/apps/shop/a").await.expect_status(200);
    shop.get("/v2/apps/shop/a").await.expect_status(404);
}

#[tokio::test]
async fn streams_only_events_of_the_scope() {
    for uri in ["/v1/events", "/v2/events"] {
        let ann = Client::admin();
        let shop = ann.shop_deployer().await;
        let streams = [(open_stream(&ann, uri).await, true), (open_stream(&shop, uri).await, false)];
        ann.run(container("/shopping/web")).await;
        ann.put("/v2/apps", json!([container("/shop/a"), container("/shopping/a")])).await.expect_status(200);
        ann.run(container("/shop/last")).await;
        for (mut stream, has_other) in streams {
            let mut text = String::new();
            while !text.contains("/shop/last") {
                text +=
                    std::str::from_utf8(stream.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
            }
            assert!(text.contains("/shop/a"), "{text}");
            assert_eq!(text.contains("shopping"), has_other, "{text}");
        }
    }
}

#[tokio::test]
async fn lists_only_keys_of_the_scope() {
    let ann = Client::admin();
    for key in ["other", "shop", "shop/a", "shop/b/c", "shopping/a"] {
        ann.put(&format!("/v1/kv/{key}"), json!(1)).await.expect_status(200);
    }
    let shop = ann.shop_deployer().await;
    shop.get("/v1/kv/?keys").await.expect(200, json!(["shop/a", "shop/b/c"]));
    shop.get("/v1/kv/?keys&separator=/").await.expect(200, json!(["shop/"]));
    assert_eq!(shop.get("/v1/kv/shop?recurse").await.json().as_array().unwrap().len(), 2);
    for path in ["/v1/kv/shop", "/v1/kv/shopp?recurse", "/v1/kv/shopping/missing"] {
        shop.get(path).await.expect_status(403);
    }
}

#[tokio::test]
async fn uses_only_sessions_of_the_scope() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let create = async |client: &Client| {
        client.put("/v1/session/create", json!({})).await.json()["ID"].as_str().unwrap().to_owned()
    };
    let (of_ann, own) = (create(&ann).await, create(&shop).await);
    ann.put(&format!("/v1/kv/shop/a?acquire={of_ann}"), json!(1)).await.expect(200, json!(true));
    shop.put(&format!("/v1/kv/shop/a?release={of_ann}"), json!(1)).await.expect_status(403);
    shop.put(&format!("/v1/kv/shop/b?acquire={own}"), json!(1)).await.expect(200, json!(true));
    let listed = shop.get("/v1/session/list").await.text;
    assert!(listed.contains(&own) && !listed.contains(&of_ann), "{listed}");
}

#[tokio::test]
async fn shared_service_lists_only_instances_of_the_scope() {
    let ann = Client::admin();
    for id in ["/shop/web", "/shopping/web"] {
        ann.run(with(container(id), "/labels", json!({"consul": "web"}))).await;
    }
    let instances = async |client: &Client| client.get("/v1/catalog/service/web").await.json();
    let own = instances(&ann.shop_deployer().await).await;
    assert_eq!(
        (own.as_array().unwrap().len(), &own[0]["ServiceMeta"]["marathon-app"]),
        (1, &json!("/shop/web"))
    );
    assert_eq!(instances(&ann).await.as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn errors_name_nothing_of_other_scopes() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    shop.post("/v1/jobs", job("shop.a")).await.expect_status(201);
    let dependent = with(job("shopping.b"), "/dependencies", json!([{"id": "shop.a"}]));
    ann.post("/v1/jobs", dependent).await.expect_status(201);
    ann.run(with(container("/shopping/web"), "/dependencies", json!(["/shop"]))).await;
    let depending = |id: &str, on: &str| with(container(id), "/dependencies", json!([on]));
    let cycle = json!([depending("/shop/a", "/shop/b"), depending("/shop/b", "/shop/a")]);
    for response in [
        shop.delete("/v1/jobs/shop.a").await.expect_status(409),
        shop.put("/v2/apps", cycle).await.expect_status(422),
    ] {
        assert!(!response.text.contains("shopping"), "{}", response.text);
    }
}
