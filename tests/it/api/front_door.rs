//! The labels for redirects, protection and sticky sessions.

use platformd::domain::{AgentId, TaskState, TaskStatus};
use platformd::endpoints::RoutingTable;
use platformd::protocol::IngressReport;
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::{Response, TestApi};

/// Port 0 has the host name `a.example`, and port 1 has none.
fn app(id: &str, labels: &[(&str, &str)]) -> Value {
    let labels = [("0_HOST", "a.example")].iter().chain(labels);
    let labels: Value = labels.map(|(name, value)| (format!("PLATFORMD_{name}"), *value)).collect();
    json!({"id": id, "cmd": "serve", "ports": [0, 0], "labels": labels})
}

async fn set_users(api: &TestApi, file: &str) -> Response {
    api.send_text("PUT", "/v1/secrets/users", &[], file).await
}

#[tokio::test]
async fn rejects_labels_that_would_not_protect_or_redirect() {
    let api = TestApi::default();
    for (label, expected) in [
        (("0_BASIC_AUTH", ""), "is empty"),
        (("0_ALLOW_FROM", " , "), "is empty"),
        (("0_BASIC_AUTH", "users"), "secret /users does not exist"),
        (("1_BASIC_AUTH", "users"), "needs the mode http"),
        (("2_ALLOW_FROM", "10.0.0.0/8"), "there is no port 2"),
        (("0_ALLOW_FROM", "10.0.0.0/8,office"), "addresses or networks"),
        (("0_ALLOW_FROM", "192.168.1.5/2"), "addresses or networks"),
        (("0_PROTECTED_PATHS", "/admin"), "protects nothing by itself"),
        (("0_PROTECTED_PATHS", "admin"), "is not a path"),
        (("0_STICKY", "yes"), "expected true or false"),
        (("0_REDIRECT_FROM", "a.example"), "already leads to port 0"),
        (("0_REDIRECT_FROM", "b.example/x"), "has a path"),
        (("1_REDIRECT_FROM", "b.example"), "no host name to redirect to"),
    ] {
        let text = api.post("/v2/apps", app("/web", &[label])).await.expect_status(422).text;
        assert!(text.contains(expected), "{expected}: {text}");
    }
    let mut twice = json!({
        "id": "/web", "labels": {"PLATFORMD_0_ALLOW_FROM": "10.0.0.0/8"}, "networks": [{"mode": "container/bridge"}],
        "container": {"docker": {"image": "web"}, "portMappings": [{"containerPort": 80}, {"containerPort": 80}]},
    });
    assert!(
        api.post("/v2/apps", twice.clone()).await.expect_status(422).text.contains("without its protection")
    );
    twice["labels"]["PLATFORMD_1_ALLOW_FROM"] = json!("10.0.0.0/8");
    api.post("/v2/apps", twice).await.expect_status(201);
}

#[tokio::test]
async fn lists_redirects_and_keeps_the_secret_of_a_protected_host_usable() {
    let (api, ann) = (TestApi::default(), format!("ann:{}\n", bcrypt::hash("right", 4).unwrap()));
    let report = IngressReport { http: Some("0.0.0.0:80".parse().unwrap()), ..Default::default() };
    api.fakes.ingresses.lock().unwrap().reports = vec![(AgentId::new("a1"), report)];
    set_users(&api, &ann).await.expect_status(201);
    let labels = [("0_BASIC_AUTH", "users"), ("0_REDIRECT_FROM", "www.a.example")];
    api.post("/v2/apps", app("/web", &labels)).await.expect_status(201);
    api.settle();
    let hosts = api.get("/v1/hosts").await.json()["hosts"].take();
    assert_eq!((&hosts[0]["isProtected"], &hosts[1]["redirectsTo"]), (&json!(true), &json!("a.example")));
    api.post("/v2/apps", app("/other", &[("0_HOST", "www.a.example")])).await.expect_status(409);

    let labels = [
        ("0_HOST", "b.example,c.example/admin/x,d.example/shop"),
        ("0_ALLOW_FROM", "::1"),
        ("0_PROTECTED_PATHS", "/admin"),
    ];
    api.post("/v2/apps", app("/parts", &labels)).await.expect_status(201);
    let hosts = api.get("/v1/hosts?app=/parts").await.json()["hosts"].take();
    let shown = [0, 1, 2].map(|n| json!([hosts[n]["isProtected"], hosts[n]["protectedPaths"]]));
    assert_eq!(json!(shown), json!([[true, ["/admin"]], [true, null], [null, null]]));

    let refused = set_users(&api, "ann:hunter2").await.expect_status(422).text;
    assert!(refused.contains("bcrypt") && !refused.contains("hunter2"), "{refused}");
    assert!(api.delete("/v1/secrets/users").await.expect_status(409).text.contains("/web"));
    assert!(!api.get("/v1/endpoints").await.text.contains("$2"));
}

#[tokio::test]
async fn refuses_to_protect_an_app_with_unusable_passwords() {
    let api = TestApi::default();
    set_users(&api, "ann:$apr1$salt$hash").await.expect_status(201);
    let web = app("/web", &[("0_BASIC_AUTH", "users")]);
    let dry_run = json!({"definitions": [web], "dryRun": true});
    let of_group = api.put("/v2/groups?dryRun=true", json!({"apps": [web]})).await;
    for refused in [api.post("/v2/apps", web).await, api.post("/v1/definitions", dry_run).await, of_group] {
        let text = refused.expect_status(422).text;
        assert!(text.contains("bcrypt") && !text.contains("salt"), "{text}");
    }
}

#[tokio::test]
async fn protects_from_the_start_of_a_deployment_until_the_protected_instances_have_left() {
    let api = TestApi::default();
    let is_protected =
        || RoutingTable::of(&api.state()).services().next().unwrap().exposure.protection.is_some();
    let deploy = async |labels: &[(&str, &str)]| {
        assert!(
            api.put("/v2/apps/web?force=true&accept=opensPort", app("/web", labels))
                .await
                .status
                .is_success()
        );
    };
    let report = |tasks: &[_], state| {
        let status = TaskStatus { ready: true, ..TaskStatus::new(state, api.state().now, "") };
        let statuses = tasks.iter().cloned().map(|task| (task, status.clone())).collect();
        api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    };
    deploy(&[]).await;
    api.settle();
    let open = api.run("/web", "a1");
    report(&open, TaskState::Running);
    assert!(!is_protected());
    deploy(&[("0_ALLOW_FROM", "10.0.0.0/8")]).await;
    assert!(is_protected());
    report(&open, TaskState::Failed);
    api.settle();
    let protected = api.run("/web", "a1");
    report(&protected, TaskState::Running);
    deploy(&[("0_STICKY", "true")]).await;
    assert!(is_protected());
    report(&protected, TaskState::Failed);
    assert!(!is_protected());
}

#[tokio::test]
async fn translates_protection_of_marathon_lb() {
    let api = TestApi::default();
    let labels = json!({
        "HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "a.example", "HAPROXY_0_STICKY": "true",
        "HAPROXY_0_AUTH": format!("Staff:ann:{}", bcrypt::hash("right", 4).unwrap()),
        "HAPROXY_0_BACKEND_NETWORK_ALLOWED_ACL": "10.0.0.0/8  192.0.2.7",
    });
    api.put("/v2/apps/web", json!({"cmd": "serve", "ports": [0], "labels": labels})).await.expect_status(201);
    let exposure = RoutingTable::of(&api.state()).services().next().unwrap().exposure.clone();
    let protection = exposure.protection.unwrap();
    assert_eq!((protection.allow_from.unwrap().as_str(), exposure.is_sticky), ("10.0.0.0/8,192.0.2.7", true));
    assert!(protection.passwords.unwrap().file.unwrap().as_bytes().starts_with(b"ann:$2"));
}
