//! Host names and the other labels of ports.

use futures_util::future::join_all;
use platformd::domain::{AgentId, DeploymentId, TaskState, TaskStatus};
use platformd::protocol::IngressReport;
use platformd::state::Command;
use platformd::testkit::an_app;
use serde_json::{Value, json};

use super::test_api::TestApi;

fn app(id: &str, labels: Value) -> Value {
    let ports = json!([{"port": 0}, {"port": 0, "protocol": "udp"}, {"port": 0}]);
    json!({"id": id, "cmd": "serve", "portDefinitions": ports, "labels": labels})
}

fn with_host(id: &str, host: &str) -> Value {
    app(id, json!({"PLATFORMD_0_HOST": host}))
}

fn set_ingress(api: &TestApi, report: IngressReport) {
    api.fakes.ingresses.lock().unwrap().reports = vec![(AgentId::new("a1"), report)];
}

async fn notes(api: &TestApi, id: &str) -> String {
    api.get(&format!("/v2/apps{id}/explain")).await.expect_status(200).json()["notes"].to_string()
}

#[tokio::test]
async fn rejects_invalid_labels_of_ports() {
    let api = TestApi::default();
    let many: Vec<String> = (0..=1000).map(|n| format!("h{n}.example.com")).collect();
    let cases = [
        (json!({"PLATFORMD_0_HOST": "https://a.example.com"}), "has a scheme"),
        (json!({"PLATFORMD_0_HOST": "a.example.com:8080"}), "has a port"),
        (json!({"PLATFORMD_0_HOST": "10.0.0.1"}), "is an IP address"),
        (json!({"PLATFORMD_0_HOST": "a.*.com"}), "misplaced '*'"),
        (json!({"PLATFORMD_0_HOST": "bücher.example"}), "Punycode"),
        (json!({"PLATFORMD_0_HOST": "a.example b.example"}), "is not a host name"),
        (json!({"PLATFORMD_0_HOST": "a.example/x/../y"}), "has an invalid path"),
        (json!({"PLATFORMD_0_HOST": many.join(",")}), "at most 1000"),
        (json!({"PLATFORMD_3_HOST": "a.example"}), "there is no port 3"),
        (json!({"PLATFORMD_HOST": "a.example"}), "needs the position of a port"),
        (json!({"PLATFORMD_0_HOST": "a.example", "PLATFORMD_0_MODE": "tcp"}), "need the mode http or grpc"),
        (
            json!({"PLATFORMD_0_HOST": "a.example", "PLATFORMD_2_HOST": "A.example/"}),
            "already leads to port 0",
        ),
        (json!({"PLATFORMD_0_MODE": "h2"}), "expected http, tcp, grpc or udp"),
        (json!({"PLATFORMD_0_MODE": "udp"}), "is a TCP port"),
        (json!({"PLATFORMD_0_PRIVATE": "yes"}), "expected true or false"),
        (json!({"PLATFORMD_0_PRIVAT": "true"}), "is not a label of a port"),
        (json!({"PLATFORMD_1_PRIVATE": "true"}), "PLATFORMD_1_MODE=udp"),
    ];
    for (labels, expected) in cases {
        let details = api.post("/v2/apps", app("/web", labels)).await.expect_status(422).json().to_string();
        assert!(details.contains(expected), "{expected}: {details}");
    }
    let valid = json!({
        "PLATFORMD_0_HOST": "Shop.example.com., *.shop.example.com,example.com/api/", "PLATFORMD_0_MODE": "grpc",
        "PLATFORMD_1_MODE": "udp", "PLATFORMD_1_PRIVATE": "true", "PLATFORMD_TEAM": "any text",
    });
    api.post("/v2/apps", app("/web", valid)).await.expect_status(201);
    let services = api.get("/v1/endpoints").await.json()["services"].clone();
    let modes: Vec<_> = (0..3).map(|n| json!([services[n]["mode"], services[n]["isPrivate"]])).collect();
    assert_eq!(json!(modes), json!([["grpc", null], ["udp", true], ["tcp", null]]));
}

#[tokio::test]
async fn scales_and_changes_stored_app_with_invalid_labels() {
    let api = TestApi::default();
    let stored = an_app("/old").service_ports(&[10_000]).label("PLATFORMD_0_MODE", "websocket");
    api.record(stored.put(&api.state(), DeploymentId::new("d")));
    for change in [json!({"instances": 3}), json!({"cmd": "other"})] {
        api.settle();
        api.put("/v2/apps/old", change).await.expect_status(200);
    }
    assert_eq!(api.get("/v1/endpoints").await.json()["services"][0]["mode"], "tcp");
    assert!(notes(&api, "/old").await.contains("'websocket' is not a mode"));
}

#[tokio::test]
async fn gives_host_and_path_to_one_app() {
    let api = TestApi::default();
    api.post("/v2/apps", with_host("/a", "shop.example.com")).await.expect_status(201);
    api.settle();
    let refused = api.post("/v2/apps", with_host("/b", "SHOP.example.com/")).await.expect_status(409).json();
    assert_eq!(refused["code"], "host_in_use");
    assert!(refused["message"].as_str().unwrap().contains("is used by app '/a'"), "{refused}");
    api.post("/v2/apps", with_host("/b", "shop.example.com/api,*.example.com")).await.expect_status(201);
    api.settle();

    let both = json!([with_host("/g/c", "c.example.org"), with_host("/g/d", "c.example.org")]);
    api.put("/v2/apps", both.clone()).await.expect_status(409);
    api.post("/v2/groups", json!({"id": "/g", "apps": both})).await.expect_status(409);
    let pod = json!({
        "id": "/pod", "labels": {"PLATFORMD_0_HOST": "shop.example.com"},
        "containers": [{
            "name": "web", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "serve"}},
            "endpoints": [{"name": "http", "hostPort": 0}],
        }],
    });
    api.post("/v2/pods", pod.clone()).await.expect_status(409);

    let swapped = json!([with_host("/a", "*.example.com"), with_host("/b", "shop.example.com")]);
    api.put("/v2/apps", swapped).await.expect_status(200);
    api.settle();
    api.put("/v2/apps/b", json!({"labels": {}})).await.expect_status(200);
    let early = api.post("/v2/pods", pod.clone()).await.expect_status(409).json();
    assert!(early["message"].as_str().unwrap().contains("rolled back"), "{early}");
    api.settle();
    api.post("/v2/pods", pod).await.expect_status(201);
    assert_eq!(api.get("/v1/hosts?app=/pod").await.json()["hosts"][0]["host"], "shop.example.com");

    let racing = (0..8).map(|n| api.post("/v2/apps", with_host(&format!("/r{n}"), "race.example.org")));
    let mut statuses: Vec<_> =
        join_all(racing).await.iter().map(|it| it.json()["code"] == "host_in_use").collect();
    statuses.retain(|is_refused| !is_refused);
    assert_eq!(statuses.len(), 1);
}

#[tokio::test]
async fn explains_why_host_has_no_answer() {
    let api = TestApi::default();
    api.post("/v2/apps", with_host("/web", "shop.example.com/api")).await.expect_status(201);
    api.settle();
    let host = async || api.get("/v1/hosts").await.expect_status(200).json()["hosts"][0].clone();
    assert_eq!(
        (&host().await["url"], &host().await["problem"]["code"]),
        (&Value::Null, &json!("no_ingress"))
    );
    let explained = notes(&api, "/web").await;
    assert!(explained.contains("no agent has an ingress"), "{explained}");
    assert!(explained.contains("10001 is for UDP, and is not served"), "{explained}");
    assert!(api.get("/v1/status").await.json()["problems"].to_string().contains("no agent has an ingress"));

    set_ingress(&api, IngressReport { problems: vec!["port 80 is in use".into()], ..Default::default() });
    assert!(notes(&api, "/web").await.contains("port 80 is in use"));
    let http = Some("0.0.0.0:8000".parse().unwrap());
    set_ingress(&api, IngressReport { http, ..Default::default() });
    assert!(notes(&api, "/web").await.contains("no instance is ready"));
    assert_eq!(host().await["url"], "http://shop.example.com:8000/api");

    let task = api.run("/web", "a1").remove(0);
    let ready = TaskStatus { ready: true, ..TaskStatus::new(TaskState::Running, api.state().now, "") };
    api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses: vec![(task, ready)] });
    set_ingress(
        &api,
        IngressReport { http, https: Some("0.0.0.0:443".parse().unwrap()), ..Default::default() },
    );
    let expected = json!({
        "host": "shop.example.com", "path": "/api", "app": "/web", "servicePort": 10_000, "isFromLabel": true,
        "url": "https://shop.example.com/api", "problem": null,
    });
    assert_eq!(host().await, expected);
}

#[tokio::test]
async fn serves_group_of_marathon_lb_except_for_protected_ports() {
    let api = TestApi::default();
    let labels = json!({
        "HAPROXY_GROUP": "internal,external", "HAPROXY_0_VHOST": "a.example", "HAPROXY_0_PATH": "-i /x /y",
        "HAPROXY_0_BALANCE": "source", "HAPROXY_2_VHOST": "admin.example", "HAPROXY_2_AUTH": "realm:ann:hash",
    });
    api.post("/v2/apps", app("/blue", labels.clone())).await.expect_status(201);
    api.post("/v2/apps", app("/green", labels)).await.expect_status(201);
    api.post("/v2/apps", with_host("/own", "a.example/x")).await.expect_status(409);
    assert_eq!(api.get("/v1/hosts").await.json(), json!({"hosts": []}));
    assert_eq!(api.get("/v1/endpoints").await.json()["services"], json!([]));

    let http = Some("0.0.0.0:80".parse().unwrap());
    set_ingress(&api, IngressReport { http, group: Some("external".into()), ..Default::default() });
    let hosts = api.get("/v1/hosts?app=/blue").await.json();
    let urls: Vec<_> = hosts["hosts"].as_array().unwrap().iter().map(|host| &host["url"]).collect();
    assert_eq!(urls, ["http://a.example/x", "http://a.example/y"]);
    let explained = notes(&api, "/blue").await;
    assert!(explained.contains("do not serve the port with the label HAPROXY_2_AUTH"), "{explained}");
    assert!(explained.contains("HAPROXY_0_BALANCE") && !explained.contains("left to"), "{explained}");
}
