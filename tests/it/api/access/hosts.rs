//! Host names of several scopes.

use super::*;

fn with_host(id: &str, host: &str) -> Value {
    with(container(id), "/labels", json!({"PLATFORMD_0_HOST": host}))
}

#[tokio::test]
async fn keeps_token_from_hosts_of_other_scopes() {
    let admin = Client::admin();
    let foreign = with_host("/shopping/web", "example.com,*.apps.example.com,one.example.org/api");
    admin.post("/v2/apps", foreign).await.expect_status(201);
    let shop = admin.shop_deployer().await;
    for host in ["example.com", "example.com/login", "a.apps.example.com", "*.example.org", "one.example.org"]
    {
        let refused = shop.post("/v2/apps", with_host("/shop/web", host)).await.expect_status(403).json();
        let text = refused.to_string();
        assert!(text.contains("another scope") && !text.contains("shopping"), "{host}: {text}");
    }
    shop.post("/v2/apps", with_host("/shop/web", "shop.example.com")).await.expect_status(201);
    shop.post("/v2/apps", with_host("/shop/api", "shop.example.com/api")).await.expect_status(201);
    shop.post("/v2/apps", with_host("/shop/copy", "shop.example.com")).await.expect_status(409);
    let hosts = shop.get("/v1/hosts").await.expect_status(200).json();
    assert_eq!(hosts["hosts"].as_array().unwrap().len(), 2, "{hosts}");
}

#[tokio::test]
async fn keeps_tags_for_other_proxies_from_hosts_of_other_scopes() {
    let admin = Client::admin();
    let with_tag = |id: &str, tag: &str| with(container(id), "/labels", json!({tag: "tag"}));
    let foreign = with_tag("/shopping/web", "traefik.http.routers.theirs.rule=Host(`a.example`)");
    admin.post("/v2/apps", foreign).await.expect_status(201);
    admin.post("/v2/apps", with_host("/shopping/api", "b.example")).await.expect_status(201);
    let shop = admin.shop_deployer().await;
    for tag in [
        "traefik.http.routers.x.rule=Host(`A.example`)",
        "traefik.http.routers.x.rule=Host(`shop.example`) || Host(`b.example`)",
        "traefik.http.routers.x.rule=PathPrefix(`/`)",
        "traefik.http.routers.theirs.priority=1",
        "urlprefix-a.example/login",
    ] {
        expect_code(shop.post("/v2/apps", with_tag("/shop/web", tag)).await, 403, "definition_not_allowed");
    }
    let of_variable = json!({"SERVICE_TAGS": "traefik.http.routers.x.rule=Host(`a.example`)"});
    shop.post("/v2/apps", with(container("/shop/web"), "/env", of_variable)).await.expect_status(403);
    let own = "traefik.http.routers.x.rule=Host(`shop.example`) && PathPrefix(`/a`)";
    shop.post("/v2/apps", with_tag("/shop/web", own)).await.expect_status(201);
}

#[tokio::test]
async fn deployer_sets_several_paths_of_marathon_lb() {
    let shop = Client::admin().shop_deployer().await;
    let with_paths = |paths| with(container("/shop/web"), "/labels", json!({"HAPROXY_0_PATH": paths}));
    shop.post("/v2/apps", with_paths("/a -f /etc/passwd")).await.expect_status(403);
    shop.post("/v2/apps", with_paths("/a /b")).await.expect_status(201);
}

#[tokio::test]
async fn keeps_token_from_reserved_hosts() {
    let admin = Client::admin();
    let reserve = async |list: &str| admin.put("/v1/settings/reserved-hosts", json!({"value": list})).await;
    let shop = admin.shop_deployer().await;
    shop.post("/v2/apps", with_host("/shop/old", "old.example.org")).await.expect_status(201);
    for invalid in ["", "a.example/path", "https://a.example", "a.example b.example"] {
        reserve(invalid).await.expect_status(422);
    }
    reserve("Bank.example.com., *.example.org").await.expect_status(200);
    for labels in [
        json!({"PLATFORMD_0_HOST": "bank.example.com/login"}),
        json!({"PLATFORMD_0_HOST": "*.example.com"}),
        json!({"PLATFORMD_0_HOST": "a.b.example.org"}),
        json!({"HAPROXY_0_VHOST": "BANK.example.com"}),
        json!({"traefik.http.routers.x.rule=Host(`bank.example.com`)": "tag"}),
    ] {
        let refused =
            shop.post("/v2/apps", with(container("/shop/web"), "/labels", labels)).await.expect_status(403);
        assert!(refused.text.contains("reserved-hosts"), "{}", refused.text);
    }
    shop.post("/v2/apps", with_host("/shop/web", "mybank.example.com")).await.expect_status(201);
    shop.put("/v2/apps/shop/old?force=true", json!({"mem": 64})).await.expect_status(200);
    admin.post("/v2/apps", with_host("/bank", "bank.example.com")).await.expect_status(201);
}
