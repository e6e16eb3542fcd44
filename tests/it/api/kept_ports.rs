//! A service port stays with the app and the name that serve it, and names of other apps are looked up.

use platformd::domain::{AppId, Level};
use platformd::endpoints::RoutingTable;
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::TestApi;

fn api() -> TestApi {
    let api = TestApi::default();
    api.record(Command::RaiseLevel { level: Level::LATEST });
    api
}

/// Returns the response with its headers.
async fn put(api: &TestApi, app: &str, body: Value) -> String {
    let response = api.put(&format!("/v2/apps/{app}?force=true"), body).await;
    assert!(response.status.is_success(), "{}", response.text);
    format!("{:?} {}", response.headers, response.text)
}

fn with_ports(ports: &[u16]) -> Value {
    json!({"cmd": "serve", "ports": ports})
}

fn ports(api: &TestApi, app: &str) -> Vec<u16> {
    api.state().current(&AppId::parse(app).unwrap()).unwrap().spec.service_ports()
}

#[tokio::test]
async fn older_app_does_not_take_the_port_of_a_younger_one() {
    let api = api();
    let owner = || RoutingTable::of(&api.state()).services().next().unwrap().app.to_string();
    for app in ["blog", "wiki"] {
        put(&api, app, with_ports(&[])).await;
    }
    put(&api, "shop", with_ports(&[11_002])).await;
    for app in ["wiki", "blog"] {
        assert!(put(&api, app, with_ports(&[11_002])).await.contains("11002 stays with the app that has it"));
        assert!(api.get("/v1/status").await.text.contains("11002 leads to another app"));
    }
    for app in ["shop", "wiki"] {
        assert!(!put(&api, app, json!({"mem": 64})).await.contains("stays with"));
        assert_eq!(owner(), "/shop");
    }
    put(&api, "shop", with_ports(&[])).await;
    assert_eq!(owner(), "/wiki");
}

#[tokio::test]
async fn rollback_gets_a_free_port_if_its_assigned_one_is_taken() {
    let api = api();
    put(&api, "mailer", with_ports(&[0])).await;
    let version = api.get("/v2/apps/mailer").await.json()["app"]["version"].take();
    put(&api, "mailer", with_ports(&[])).await;
    put(&api, "blog", with_ports(&[0])).await;
    assert!(put(&api, "mailer", json!({"version": version})).await.contains("earlier service port 10000"));
    assert_eq!([ports(&api, "/blog"), ports(&api, "/mailer")], [[10_000], [10_001]]);
}

#[tokio::test]
async fn assigned_number_follows_the_name_or_the_container_port() {
    let api = api();
    for (names, expected) in [
        (&["http"][..], &[10_000][..]),
        (&["admin", "http"], &[10_001, 10_000]),
        (&["http"], &[10_000]),
        (&["web"], &[10_000]),
    ] {
        let definitions = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
        put(&api, "named", json!({"cmd": "serve", "portDefinitions": definitions})).await;
        assert_eq!(ports(&api, "/named"), expected);
    }
    for (inside, expected) in [(&[80][..], &[10_001][..]), (&[81, 80], &[10_002, 10_001])] {
        let mappings = Vec::from_iter(inside.iter().map(|port| json!({"containerPort": port})));
        let container = json!({"docker": {"image": "web:1"}, "portMappings": mappings});
        put(&api, "mapped", json!({"networks": [{"mode": "container/bridge"}], "container": container}))
            .await;
        assert_eq!(ports(&api, "/mapped"), expected);
    }
}

#[tokio::test]
async fn warns_once_about_a_dependency_or_an_affinity_that_names_nothing() {
    let api = api();
    let app = |id: &str, needs: &[&str]| json!({"id": id, "cmd": "serve", "dependencies": needs});
    let apps = [app("api", &["data/db", "data", "databse"])];
    let groups = [json!({"id": "data", "apps": [app("db", &[])]})];
    let headers =
        format!("{:?}", api.put("/v2/groups/shop", json!({"apps": apps, "groups": groups})).await.headers);
    assert!(
        headers.matches("has no effect").count() == 1 && headers.contains("dependency /shop/databse"),
        "{headers}"
    );
    let near = json!({"placement": {"affinity": [{"app": "/shop/cach", "weight": 10}]}});
    let text = put(&api, "shop/api", near).await;
    assert!(text.contains("affinity to /shop/cach") && !text.contains("databse"), "{text}");
    api.agent("a1");
    let unlike = json!({"cmd": "x", "constraints": [["rakc", "UNLIKE", "r1"], ["hostname", "UNLIKE", "a2"]]});
    let text = put(&api, "picky", unlike).await;
    assert!(text.contains("attribute rakc") && !text.contains("attribute hostname"), "{text}");
}

#[tokio::test]
async fn names_what_differs_from_dcos() {
    let mapping = json!({"containerPort": 80, "labels": {"VIP_0": "/orders:8080", "VIP_1": "10.0.0.1:80"}});
    let container = json!({"docker": {"image": "web:1"}, "portMappings": [mapping]});
    let app = json!({"networks": [{"mode": "container", "name": "dcos"}], "container": container});
    let api = api();
    let text = put(&api, "orders", app).await;
    let routes = RoutingTable::of(&api.state());
    assert_eq!(
        json!(routes.services().next().unwrap().exposure.vips),
        json!([{"name": "orders", "port": 8080}])
    );
    assert!(routes.services().all(|it| it.exposure.is_private), "it had no host port");
    assert!(!text.contains("VIP /orders"), "{text}");
    assert!(
        text.contains("VIP 10.0.0.1:80 of /orders is not served") && text.contains("Docker's bridge"),
        "{text}"
    );
}
