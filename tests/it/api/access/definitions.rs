//! What a deployer may submit, and what it may do to apps that it could not have submitted.

use super::*;

/// Changes of [`container`] that reach the host, each with a part of the refusal.
fn reaching_the_host() -> Vec<(Value, &'static str)> {
    let app = |pointer, value| with(container("/shop/new"), pointer, value);
    let named = json!([{"mode": "container", "name": "backend"}]);
    let volume = json!([{"containerPath": "/data", "hostPath": "/srv/data", "mode": "RO"}]);
    let image = json!({"type": "DOCKER", "docker": {"image": "web:1"}});
    vec![
        (json!({"id": "/shop/new", "cmd": "true"}), "runs as a process"),
        (json!({"id": "/shop/new", "container": image}), "network of the host"),
        (app("/networks", named), "named network"),
        (app("/container/portMappings/0/hostPort", json!(31_000)), "fixed host port"),
        (app("/container/portMappings/0/servicePort", json!(8080)), "between 10000 and 20000"),
        (app("/container/volumes", volume), "directory of the host"),
        (app("/container/docker/privileged", json!(true)), "privileged"),
        (app("/container/docker/parameters", json!([{"key": "pid", "value": "host"}])), "parameters(0)"),
        (app("/fetch", json!([{"uri": "file:///srv/data"}])), "file of the host"),
        (app("/uris", json!(["/srv/data"])), "file of the host"),
        (app("/labels", json!({"consul": "consul"})), "the masters"),
    ]
}

/// Sends `app` through every route that takes a definition.
async fn expect_refusal(client: &Client, app: &Value, part: &str) {
    let index = client.api.state().index;
    for (method, path, body) in [
        ("POST", "/v2/apps", app.clone()),
        ("PUT", "/v2/apps", json!([app])),
        ("PUT", "/v2/groups/shop?dryRun=true", json!({"apps": [app]})),
        ("POST", "/v1/definitions", json!({"definitions": [app]})),
    ] {
        let message = expect_code(client.send(method, path, &body).await, 403, "definition_not_allowed");
        assert!(message.contains(part), "{path}: {message}");
    }
    assert_eq!(client.api.state().index, index);
}

#[tokio::test]
async fn no_deployer_reaches_the_host() {
    let ann = Client::admin();
    let deployers = [ann.shop_deployer().await, ann.client("all", "deployer", None).await];
    for (app, part) in reaching_the_host() {
        for deployer in &deployers {
            expect_refusal(deployer, &app, part).await;
        }
        ann.put("/v2/groups/shop?dryRun=true", json!({"apps": [app]})).await.expect_status(200);
    }
}

#[tokio::test]
async fn definition_names_nothing_of_another_scope() {
    let ann = Client::admin();
    let neighbour = with(container("/shop-eu/web"), "/container/portMappings/0/servicePort", json!(10_500));
    ann.run(with(neighbour, "/labels", json!({"HAPROXY_0_VHOST": "eu.example"}))).await;
    ann.run(container("/new-shop/x")).await;
    for key in ["shop/a", "shopping/a"] {
        ann.put(&format!("/v1/kv/{key}"), json!(1)).await.expect_status(200);
    }
    let shop = ann.shop_deployer().await;
    let app = |pointer, value| with(container("/shop/new"), pointer, value);
    let secret = |source: &str| app("/secrets", json!({"db": {"source": source}}));
    for (app, part) in [
        (secret("/shopping/db"), "must start with /shop/"),
        (app("/labels", json!({"PLATFORMD_0_BASIC_AUTH": "/other/users"})), "must start with /shop/"),
        (app("/container/portMappings/0/labels", json!({"VIP_0": "/billing:80"})), "must start with /shop"),
        (secret("db"), "must start with /shop/"),
        (secret("/shop/../db"), "must start with /shop/"),
        (app("/env", json!({"A": {"kv": "shopping/a"}})), "must start with shop/"),
        (
            app("/container/volumes", json!([{"containerPath": "a", "kv": "shopping/a"}])),
            "must start with shop/",
        ),
        (app("/container/portMappings/0/servicePort", json!(10_500)), "another scope"),
        (app("/labels", json!({"consul": "payments"})), "must start with 'shop-'"),
        (app("/env", json!({"SERVICE_NAME": "shop-eu-web"})), "'shop-eu-web' belongs to another scope"),
        (container("/shop/eu-web"), "'shop-eu-web' belongs to another scope"),
        (container("/shop/x-new"), "'x-new-shop' belongs to another scope"),
        (
            app("/labels", json!({"HAPROXY_0_VHOST": "a.example,EU.example"})),
            "'eu.example' belongs to another",
        ),
        (app("/labels", json!({"HAPROXY_0_BACKEND_HEAD": "x"})), "marathon-lb"),
        (app("/dependencies", json!(["/shopping"])), "not below /shop"),
        (app("/role", json!("payments")), "must be 'shop' or '*'"),
    ] {
        expect_refusal(&shop, &app, part).await;
    }
    let own = with(secret("shop/db"), "/env", json!({"A": {"kv": "shop/a"}, "B": {"secret": "db"}}));
    let own = with(own, "/labels", json!({"consul": "shop-front", "HAPROXY_0_VHOST": "shop.example"}));
    shop.post("/v2/apps", own).await.expect_status(201);
}

#[tokio::test]
async fn pods_and_jobs_have_the_same_rules() {
    let shop = Client::admin().shop_deployer().await;
    let process =
        json!([{"name": "a", "exec": {"command": {"shell": "true"}}, "resources": {"cpus": 0.1, "mem": 32}}]);
    let endpoint = json!([{"name": "http", "containerPort": 80, "hostPort": 31_000}]);
    let volume = json!([{"containerPath": "/data", "hostPath": "/srv/data", "mode": "RO"}]);
    let (a_pod, a_job) =
        (|at, value| with(pod("/shop/pod"), at, value), |at, value| with(job("shop.a"), at, value));
    for (path, body, part) in [
        ("/v2/pods", a_pod("/containers", process), "runs as a process"),
        ("/v2/pods", a_pod("/networks", json!([{"mode": "host"}])), "network of the host"),
        ("/v2/pods", a_pod("/volumes", json!([{"name": "v", "host": "/srv/data"}])), "directory of the host"),
        ("/v2/pods", a_pod("/containers/0/endpoints", endpoint), "fixed host port"),
        ("/v2/pods", a_pod("/containers/0/artifacts", json!([{"uri": "/srv/data"}])), "file of the host"),
        ("/v2/pods", a_pod("/secrets", json!({"db": {"source": "/other/db"}})), "must start with /shop/"),
        (
            "/v1/jobs",
            a_job("/run", json!({"cpus": 0.1, "mem": 32, "disk": 0, "cmd": "true"})),
            "runs as a process",
        ),
        ("/v1/jobs", a_job("/run/networks", json!([{"mode": "host"}])), "network of the host"),
        ("/v1/jobs", a_job("/run/volumes", volume), "directory of the host"),
        ("/v1/jobs", a_job("/run/secrets", json!({"db": {"source": "/other/db"}})), "must start with /shop/"),
        ("/v1/jobs", a_job("/dependencies", json!([{"id": "other"}])), "does not start with shop."),
    ] {
        let message = expect_code(shop.post(path, body).await, 403, "definition_not_allowed");
        assert!(message.contains(part), "{message}");
    }
    let created = shop.post("/v1/jobs", job("shop.a")).await.expect_status(201).json();
    assert_eq!(created["run"]["networks"], json!([{"mode": "container/bridge"}]));
}

#[tokio::test]
async fn app_that_deployer_could_not_submit_is_read_only() {
    let (ann, agent) = (Client::admin(), FakeAgent::start().await);
    let task = ann.run(json!({"id": "/shop/host", "cmd": "sleep 100"})).await;
    let version = ann.api.state().last_version.to_string();
    ann.post("/v1/jobs", job("shop.host")).await.expect_status(201);
    agent.register(&ann.api);
    let shop = ann.shop_deployer().await;
    shop.get("/v2/apps/shop/host").await.expect_status(200);
    shop.get(&format!("/v1/tasks/{task}/logs")).await.expect_status(200);
    let exec = async || {
        let headers =
            [("authorization", shop.authorization.as_str()), ("upgrade", platformd::protocol::EXEC_PROTOCOL)];
        ann.api.ask("POST", &format!("/v1/tasks/{task}/exec"), &headers).await
    };
    expect_code(exec().await, 403, "definition_not_allowed");
    let harmless = container("/shop/host");
    for (method, path, body) in [
        ("PUT", "/v2/apps/shop/host?partialUpdate=false".to_owned(), harmless.clone()),
        ("PUT", "/v2/apps/shop/host".to_owned(), json!({"instances": 0})),
        ("POST", "/v2/apps/shop/host/restart".to_owned(), Value::Null),
        ("DELETE", "/v2/apps/shop/host".to_owned(), Value::Null),
        ("DELETE", "/v2/apps/shop/host/tasks".to_owned(), Value::Null),
        ("DELETE", "/v2/groups/shop".to_owned(), Value::Null),
        ("GET", format!("/v1/tasks/{task}/files"), Value::Null),
        ("PUT", "/v1/jobs/shop.host".to_owned(), job("shop.host")),
        ("POST", "/v1/jobs/shop.host/runs".to_owned(), Value::Null),
        ("DELETE", "/v1/jobs/shop.host".to_owned(), Value::Null),
    ] {
        let message = expect_code(shop.send(method, &path, &body).await, 403, "definition_not_allowed");
        assert!(message.starts_with("Only an admin"), "{path}: {message}");
    }

    // The old task and the old version stay closed when the app no longer is.
    ann.put("/v2/apps/shop/host?partialUpdate=false", harmless).await.expect_status(200);
    ann.api.settle();
    expect_code(exec().await, 403, "definition_not_allowed");
    expect_code(
        shop.put("/v2/apps/shop/host", json!({"version": version})).await,
        403,
        "definition_not_allowed",
    );
    shop.put("/v2/apps/shop/host", json!({"instances": 2})).await.expect_status(200);
}

#[tokio::test]
async fn deployer_keeps_port_and_name_that_admin_has_chosen() {
    let ann = Client::admin();
    let app = with(container("/shop/web"), "/container/portMappings/0/servicePort", json!(80));
    let app = with(app, "/labels", json!({"consul": "front"}));
    ann.run(app.clone()).await;
    let upgrade = with(app, "/container/docker/image", json!("web:2"));
    ann.shop_deployer().await.put("/v2/apps/shop/web", upgrade).await.expect_status(200);
}
