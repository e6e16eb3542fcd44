//! Consul's key/value store, sessions and locks, and feature flags.

use std::time::Duration;

use platformd::store::Leadership;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::test_api::{Response, TestApi};

async fn put(api: &TestApi, uri: &str, body: &str) -> String {
    api.send_text("PUT", uri, &[], body).await.expect_status(200).text
}

async fn session(api: &TestApi, body: Value) -> String {
    let created: Value =
        serde_json::from_str(&put(api, "/v1/session/create", &body.to_string()).await).unwrap();
    created["ID"].as_str().unwrap().to_owned()
}

fn index(response: &Response) -> u64 {
    response.header("x-consul-index").parse().unwrap()
}

#[tokio::test]
async fn stores_values_like_consul() {
    let api = TestApi::default();
    let missing = api.get("/v1/kv/a/b").await.expect_status(404);
    assert_eq!((missing.text.as_str(), index(&missing)), ("", 1));
    assert_eq!(put(&api, "/v1/kv/a/b?flags=18446744073709551615", "hello").await, "true");
    let entry = json!({
        "LockIndex": 0, "Key": "a/b", "Flags": u64::MAX, "Value": "aGVsbG8=", "CreateIndex": 1, "ModifyIndex": 1,
    });
    let found = api.get("/v1/kv/a/b").await.expect(200, json!([entry]));
    assert_eq!(found.header("content-type"), "application/json");
    assert_eq!((index(&found), found.header("x-consul-knownleader")), (1, "true"));
    assert_eq!(found.header("x-consul-lastcontact"), "0");
    let raw = api.get("/v1/kv/a/b?raw").await;
    assert_eq!((raw.text.as_str(), raw.header("x-content-type-options")), ("hello", "nosniff"));

    // An empty value, an encoded key, and one that is not below `a/`.
    for key in ["a/c/d", "a/c/%20e", "ab"] {
        assert_eq!(put(&api, &format!("/v1/kv/{key}"), "").await, "true");
    }
    api.get("/v1/kv/a/?keys").await.expect(200, json!(["a/b", "a/c/ e", "a/c/d"]));
    api.get("/v1/kv/a/?keys&separator=/").await.expect(200, json!(["a/b", "a/c/"]));
    api.get("/v1/kv/?keys=True&seperator=/").await.expect(200, json!(["a/", "ab"]));
    let all = api.get("/v1/kv/a?recurse=").await.expect_status(200).json();
    assert_eq!((all.as_array().unwrap().len(), &all[3]["Value"]), (4, &Value::Null));
    api.get("/v1/kv/x?recurse").await.expect_status(404);

    let before = api.state().index;
    assert_eq!(put(&api, "/v1/kv/ab", "").await, "true");
    assert_eq!(api.state().index, before, "the same value needs no log entry");
    assert_eq!(put(&api, "/v1/kv/ab?cas=0", "x").await, "false");
    assert_eq!(put(&api, &format!("/v1/kv/ab?cas={before}"), "x").await, "true");
    assert_eq!(api.delete("/v1/kv/ab?cas=1").await.expect_status(200).text, "false");
    assert_eq!(api.delete("/v1/kv/a/?recurse").await.expect_status(200).text, "true");
    assert_eq!(api.delete("/v1/kv/none").await.expect_status(200).text, "true");
    api.get("/v1/kv/?keys").await.expect(200, json!(["ab"]));
}

#[tokio::test]
async fn reports_errors_as_plain_text() {
    let api = TestApi::default();
    let large = "x".repeat(512 * 1024 + 1);
    for (method, uri, body, status, text) in [
        ("PUT", "/v1/kv/", "", 400, "Missing key name"),
        ("GET", "/v1/acl/token/self", "", 401, "ACL support disabled"),
        ("GET", "/v1/kv/a?index=x", "", 400, "Invalid index"),
        ("PUT", "/v1/kv/a?cas=1&acquire=z", "", 400, "Conflicting flags: acquire=z&cas=1"),
        ("PUT", "/v1/kv/a?acquire=z", "", 400, "invalid session \"z\""),
        ("PUT", "/v1/kv/a?acquire", "", 400, "missing session"),
        ("PUT", "/v1/kv/a", large.as_str(), 413, "Value exceeds 524288 byte limit"),
        ("POST", "/v1/kv/a", "", 405, "method POST not allowed"),
        ("GET", "/v1/kv/a%0A", "", 400, ""),
        ("GET", "/v1/kv//a", "", 301, ""),
        ("GET", "/v1/kv?keys", "", 301, ""),
        ("PUT", "/v1/session/renew/z", "", 404, "Session id 'z' not found"),
        ("PUT", "/v1/txn", "{}", 400, "Failed to parse body: expected a list of operations"),
    ] {
        let response = api.send_text(method, uri, &[], body).await;
        assert_eq!((response.status.as_u16(), response.text.as_str()), (status, text), "{method} {uri}");
    }
    assert_eq!(put(&api, "/v1/kv/a", &large[1..]).await, "true");
}

#[tokio::test(start_paused = true)]
async fn blocking_queries_end_only_when_their_result_changes() {
    let api = TestApi::default();
    put(&api, "/v1/kv/a/b", "1").await;
    let held = async |uri: &str, wait: u64| {
        let started_at = Instant::now();
        let response = timeout(Duration::from_secs(wait), api.get(uri)).await.ok()?;
        Some((response.status.as_u16(), index(&response), started_at.elapsed().as_secs()))
    };
    let changes = async {
        for (key, value) in [("c", "1"), ("a/b", "1"), ("a/x", "1"), ("a/b", "2"), ("new", "1")] {
            tokio::time::sleep(Duration::from_secs(1)).await;
            put(&api, &format!("/v1/kv/{key}"), value).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        api.delete("/v1/kv/a/x").await;
    };
    // The same value has no index: "c" has 2, "a/x" 3, the new value of "a/b" 4, "new" 5, and the deletion 6.
    let (key, prefix, missing, deleted, never, _) = tokio::join!(
        held("/v1/kv/a/b?index=1", 100),
        held("/v1/kv/a/?recurse&index=1", 100),
        held("/v1/kv/new?index=1", 100),
        held("/v1/kv/a/x?index=3", 100),
        held("/v1/kv/other?index=1", 100),
        changes,
    );
    assert_eq!(key, Some((200, 4, 4)));
    assert_eq!(prefix, Some((200, 3, 3)));
    assert_eq!(missing, Some((200, 5, 5)));
    assert_eq!(deleted, Some((404, 6, 6)));
    assert_eq!(never, None);
    // An index from another cluster waits until the end, and then starts again.
    let (_, index, seconds) = held("/v1/kv/a/b?index=1000&wait=32s", 100).await.unwrap();
    assert!(index == 4 && (32..=34).contains(&seconds), "{index} after {seconds} s");
    assert_eq!(held("/v1/kv/a/?keys&index=4", 1).await, Some((200, 6, 0)), "a deletion raises the index");
}

#[tokio::test(start_paused = true)]
async fn client_of_another_master_waits_until_this_one_has_newer_data() {
    let api = TestApi::default();
    put(&api, "/v1/kv/a", "1").await;
    // The other master has already applied entry 2.
    let changes = async {
        for value in ["2", "3"] {
            tokio::time::sleep(Duration::from_secs(1)).await;
            put(&api, "/v1/kv/a", value).await;
        }
    };
    let (response, ()) = tokio::join!(api.get("/v1/kv/a?stale&raw&index=2"), changes);
    assert_eq!((response.text.as_str(), index(&response)), ("3", 3), "never a smaller index");
}

#[tokio::test(start_paused = true)]
async fn timeouts_of_many_clients_are_spread() {
    let api = TestApi::default();
    put(&api, "/v1/kv/a", "1").await;
    let wait = async |_| {
        let started_at = Instant::now();
        api.get("/v1/kv/a?index=1&wait=160s").await;
        started_at.elapsed().as_millis()
    };
    let mut times = futures_util::future::join_all((0..20).map(wait)).await;
    assert!(times.iter().all(|time| (160_000..=170_100).contains(time)), "{times:?}");
    times.sort_unstable();
    times.dedup();
    assert!(times.len() > 10, "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn change_of_leader_ends_blocking_queries() {
    let api = TestApi::default();
    put(&api, "/v1/kv/a", "1").await;
    let lose_leader = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        api.store.leadership.send_replace(Leadership { term: 2, is_leader: false, leader: None });
    };
    let started_at = Instant::now();
    let (response, ()) = tokio::join!(api.get("/v1/kv/a?index=1"), lose_leader);
    assert_eq!((response.status.as_u16(), response.text.as_str()), (500, "No cluster leader"));
    assert_eq!(
        started_at.elapsed().as_secs(),
        5 + 3,
        "waits for the next leader as long as an election may take"
    );
    let stale = api.get("/v1/kv/a?stale").await.expect_status(200);
    assert_eq!(stale.header("x-consul-knownleader"), "false");
}

#[tokio::test]
async fn lock_has_one_holder_with_growing_token() {
    let api = TestApi::default();
    let (first, second) = (session(&api, json!({})).await, session(&api, json!({"TTL": "10s"})).await);
    let acquire = async |session: &str| {
        let response = api.send_text("PUT", &format!("/v1/kv/l?acquire={session}"), &[], "x").await;
        (response.text.clone(), response.header("x-platformd-fencing-token").parse::<u64>().unwrap_or(0))
    };
    let (text, token) = acquire(&first).await;
    assert_eq!((text.as_str(), token), ("true", api.state().index));
    let index = api.state().index;
    assert_eq!(acquire(&second).await, ("false".to_owned(), 0));
    assert_eq!(acquire(&first).await, ("true".to_owned(), token));
    assert_eq!(api.state().index, index, "neither needs a log entry");
    put(&api, "/v1/kv/l", "plain").await;
    let entry = api.get("/v1/kv/l").await.json();
    assert_eq!((&entry[0]["Session"], &entry[0]["LockIndex"]), (&json!(first), &json!(1)));

    // The end of the session delays the next lock by 15 s, also in the eyes of a new leader.
    assert_eq!(put(&api, &format!("/v1/session/destroy/{first}"), "").await, "true");
    assert_eq!(api.get("/v1/kv/l").await.json()[0].get("Session"), None);
    assert_eq!(put(&api, &format!("/v1/kv/l?release={first}"), "").await, "false");
    assert_eq!(acquire(&second).await.0, "false");
    api.clock.advance(Duration::from_secs(16));
    let (text, next) = acquire(&second).await;
    assert!(text == "true" && next > token);
    assert_eq!(put(&api, &format!("/v1/kv/l?release={second}"), "").await, "true");
    let listed = api.get("/v1/session/list").await.expect_status(200).json();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["TTL"]), (1, &json!("10s")));
    assert_eq!(listed[0]["LockDelay"], 15_000_000_000_u64);
    let renewed = put(&api, &format!("/v1/session/renew/{second}"), "").await;
    assert_eq!(serde_json::from_str::<Value>(&renewed).unwrap(), listed);
    api.get("/v1/session/info/none").await.expect(200, json!([]));
}

#[tokio::test]
async fn transaction_succeeds_completely_or_not_at_all() {
    let api = TestApi::default();
    let operations = json!([
        {"KV": {"Verb": "set", "Key": "t1", "Value": "YQ\n==\n", "Flags": 3}},
        {"KV": {"verb": "get", "key": "t1"}},
        {"KV": {"Verb": "delete", "Key": "t2"}},
    ]);
    let result = api.put("/v1/txn", operations).await.expect_status(200).json();
    assert_eq!(result["Errors"], Value::Null);
    let values: Vec<&Value> =
        result["Results"].as_array().unwrap().iter().map(|it| &it["KV"]["Value"]).collect();
    assert_eq!(values, [&Value::Null, &json!("YQ==")]);
    let failing = json!([
        {"KV": {"Verb": "delete", "Key": "t1"}},
        {"KV": {"Verb": "cas", "Key": "t1", "Value": "YQ==", "Index": 99}},
        {"KV": {"Verb": "get", "Key": "none"}},
    ]);
    let errors = json!([
        {"OpIndex": 1, "What": "failed to set key \"t1\", index is stale"},
        {"OpIndex": 2, "What": "key \"none\" doesn't exist"},
    ]);
    api.put("/v1/txn", failing).await.expect(409, json!({"Results": null, "Errors": errors}));
    let misspelt = json!([{"KV": {"Verb": "delete-tree", "Prefix": "tmp/"}}]);
    assert!(api.put("/v1/txn", misspelt).await.expect_status(400).text.contains("unknown field \"Prefix\""));
    api.get("/v1/kv/t1?raw").await.expect_status(200);
    let many = Value::Array(vec![json!({"KV": {"Verb": "get", "Key": "t1"}}); 65]);
    api.put("/v1/txn", many).await.expect_status(413);
}

#[tokio::test]
async fn definition_keeps_its_reference_to_a_key() {
    let api = TestApi::default();
    let app = json!({"id": "/web", "cmd": "serve", "env": {"A": "b", "DB": {"kv": "shop/db"}}});
    let refused = api.post("/v2/apps", app.clone()).await.expect_status(422);
    assert!(refused.text.contains("key 'shop/db' does not exist; create it with"), "{}", refused.text);
    put(&api, "/v1/kv/shop/db", "one").await;
    api.post("/v2/apps", app.clone()).await.expect_status(201);
    api.settle();
    let found = api.get("/v2/apps/web").await.json()["app"]["env"].clone();
    assert_eq!(found, app["env"]);
    let version = async || api.get("/v2/apps/web").await.json()["app"]["version"].clone();
    let before = version().await;
    api.put("/v2/apps/web", app).await.expect_status(200);
    assert_eq!(version().await, before, "the same definition with the same value changes nothing");
}

#[tokio::test]
async fn accepts_flag_with_form_content_type() {
    let api = TestApi::default();
    let form = [("content-type", "application/x-www-form-urlencoded")];
    api.send_text("PUT", "/v1/flags/beta", &form, r#"{"type": "bool", "value": true}"#)
        .await
        .expect_status(200);
}

#[tokio::test]
async fn flags_have_types_and_a_history() {
    let api = TestApi::default();
    api.put("/v1/flags/beta", json!({"type": "bool", "value": 1})).await.expect_status(422);
    api.put("/v1/flags/beta", json!({"type": "color", "value": 1})).await.expect_status(400);
    let share = json!({"type": "share", "value": 25, "description": "new checkout"});
    api.put("/v1/flags/beta", share.clone()).await.expect_status(200);
    api.put("/v1/flags/theme", json!({"type": "string", "value": "dark blue"})).await.expect_status(200);
    let flags = api.get("/v1/flags").await.expect_status(200).json()["flags"].clone();
    assert_eq!((&flags["beta"], &flags["theme"]["value"]), (&share, &json!("dark blue")));
    let text = api.ask("GET", "/v1/flags", &[("accept", "text/plain")]).await.text;
    assert_eq!(text, "beta share 25\ntheme string \"dark blue\"\n");
    let of_user = api.get("/v1/flags?user=42").await.json();
    assert!(of_user["flags"]["beta"]["isOn"].is_boolean());
    api.delete("/v1/flags/beta").await.expect_status(200);
    let history = api.get("/v1/flags/beta").await.expect_status(200).json()["history"].clone();
    assert_eq!((&history[0]["value"], &history[1]["value"]), (&json!(25), &Value::Null));
    api.get("/v1/flags/none").await.expect_status(404);
}
