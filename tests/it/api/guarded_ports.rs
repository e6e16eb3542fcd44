//! Which ports the setting `assigned-ports` closes.

use platformd::domain::AppId;
use platformd::endpoints::{RoutingTable, cluster_hosts};
use serde_json::{Value, json};

use super::test_api::TestApi;

fn app(service_port: u16, labels: &Value) -> Value {
    json!({"cmd": "serve", "portDefinitions": [{"port": service_port}], "labels": labels})
}

#[tokio::test]
async fn closes_assigned_ports_unless_the_definition_opens_them() {
    let api = TestApi::default();
    api.record(platformd::state::Command::RaiseLevel { level: platformd::domain::Level::LATEST });
    let host = |name: &str| json!({"PLATFORMD_0_HOST": format!("{name}.example")});
    let marked = json!({"PLATFORMD_0_HOST": "marked.example", "PLATFORMD_0_PRIVATE": "false"});
    let apps = [
        ("fixed", app(10_000, &host("fixed"))),
        ("web", app(0, &host("web"))),
        ("plain", app(0, &json!({}))),
        ("marked", app(0, &marked)),
    ];
    for (id, app) in apps {
        api.put(&format!("/v2/apps/{id}"), app).await.expect_status(201);
    }
    let mut table = RoutingTable::of(&api.state());
    let private = |table: &RoutingTable| -> Vec<String> {
        table.services().filter(|it| it.exposure.is_private).map(|it| it.app.to_string()).collect()
    };
    assert_eq!(private(&table), [""; 0]);

    let before = api.state();
    api.put("/v1/settings/trusted-networks", json!({"value": "10.1.2.3/16"})).await.expect_status(200);
    table.update(&before, &api.state());
    assert_eq!(private(&table), [""; 0], "admitting a client closes no port");

    let before = api.state();
    api.put("/v1/settings/assigned-ports", json!({"value": "closed"})).await.expect_status(200);
    table.update(&before, &api.state());
    assert_eq!(private(&table), ["/web"]);
    assert_eq!(cluster_hosts(&api.state(), &[]), ["10.1.0.0/16"]);

    // Clients send back the numbers that they have read, and a file may omit them again.
    for (id, port) in [("web", 10_001), ("fixed", 10_000), ("web", 0)] {
        let mut changed = app(port, &host(id));
        changed["env"] = json!({"PORT_WAS": port.to_string()});
        api.put(&format!("/v2/apps/{id}?force=true"), changed).await.expect_status(200);
        assert_eq!(private(&RoutingTable::of(&api.state())), ["/web"]);
    }

    let required = json!({"cmd": "serve", "ports": [31_000], "requirePorts": true});
    api.put("/v2/apps/required", required).await.expect_status(201);
    let guarded = |id| {
        api.state().current(&AppId::parse(id).unwrap()).unwrap().spec.guarded_host_ports(&[31_000]).len()
    };
    assert_eq!(["/web", "/fixed", "/plain", "/marked", "/required"].map(guarded), [1, 1, 1, 0, 0]);
}

#[tokio::test]
async fn ports_that_were_closed_stay_closed_when_a_client_is_admitted() {
    let api = TestApi::default();
    api.record(platformd::state::Command::RaiseLevel { level: platformd::domain::Level::LATEST });
    for value in ["none", "10.1.0.0/16"] {
        api.put("/v1/settings/trusted-networks", json!({"value": value})).await.expect_status(200);
        assert!(api.state().guards_ports(), "{value}");
    }
}
