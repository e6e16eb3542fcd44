//! Invalid requests get the documented status and body, and change nothing.

use axum::body::{Body, Bytes};
use axum::http::Request;
use serde_json::{Value, json};

use super::test_api::TestApi;
use platformd::api::BODY_BYTES_MAX;

/// Sends a body to all endpoints for definitions. Each must respond with this status and change nothing.
async fn expect_rejection(body: &str, status: u16) -> Vec<Value> {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let before = api.state();
    let mut answers = Vec::new();
    for (method, uri) in
        [("POST", "/v2/apps"), ("PUT", "/v2/apps/a"), ("PUT", "/v2/apps/new"), ("PATCH", "/v2/apps/a")]
    {
        let json = [("content-type", "application/json")];
        let answer = api.send_text(method, uri, &json, body).await;
        assert_eq!(answer.status.as_u16(), status, "{method} {uri}: {}", answer.text);
        answers.push(answer.json());
    }
    assert_eq!(api.state(), before);
    answers
}

#[tokio::test]
async fn returns_400_for_malformed_json() {
    for body in ["{", "{\"id\": }", "nonsense", "{\"id\":\"/a\"} x", "{\"a\":1e999}", "\u{0}"] {
        for answer in expect_rejection(body, 400).await {
            assert_eq!(answer["message"], "Invalid JSON", "{body}");
            assert!(answer["details"].is_string());
        }
    }
    for body in ["", "  \n", "null", "7", "\"text\"", "true"] {
        for answer in expect_rejection(body, 400).await {
            assert_eq!(answer["message"], "Please specify data in JSON format", "{body}");
        }
    }
}

#[tokio::test]
async fn returns_400_for_deeply_nested_json() {
    for deep in [10_000, 1_000_000] {
        expect_rejection(&"[".repeat(deep), 400).await;
        expect_rejection(&"{\"a\":".repeat(deep), 400).await;
    }
}

#[tokio::test]
async fn reports_path_and_code_for_invalid_values() {
    let cases = [
        (json!({"id": "/b", "cmd": "x", "instances": "1"}), "/instances", "error.expected.jsnumber"),
        (json!({"id": "/b", "cmd": "x", "instances": 1.5}), "/instances", "error.expected.int"),
        (json!({"id": "/b", "cmd": "x", "instances": -1}), "/instances", "error.min"),
        (json!({"id": "/b", "cmd": "x", "cpus": "1"}), "/cpus", "error.expected.jsnumber"),
        (json!({"id": "/b", "cmd": "x", "cpus": 0}), "/cpus", "error.min"),
        (json!({"id": "/b", "cmd": "x", "mem": -5}), "/mem", "error.min"),
        (json!({"id": "/b", "cmd": "x", "mem": 1e300}), "/mem", "error.max"),
        (json!({"id": "/b", "cmd": 1}), "/cmd", "error.expected.jsstring"),
        (json!({"id": "/b", "cmd": "x", "labels": []}), "/labels", "error.expected.jsobject"),
        (json!({"id": "/b", "cmd": "x", "constraints": {}}), "/constraints", "error.expected.jsarray"),
        (json!({"id": "/b", "cmd": "x", "requirePorts": "yes"}), "/requirePorts", "error.expected.jsboolean"),
        (
            json!({"id": "/b", "cmd": "x", "portDefinitions": [{"port": 70000}]}),
            "/portDefinitions(0)/port",
            "error.max",
        ),
    ];
    for (body, path, code) in cases {
        for answer in expect_rejection(&body.to_string(), 422).await {
            let wanted = json!({"message": "Invalid JSON", "details": [{"path": path, "errors": [code]}]});
            assert_eq!(answer, wanted, "{body}");
        }
    }
    for answer in expect_rejection("[]", 422).await {
        assert_eq!(answer["message"], "Invalid JSON");
    }
}

#[tokio::test]
async fn returns_422_for_semantically_invalid_apps() {
    let cases = [
        (json!({"id": "/b", "cmd": "x", "args": ["x"]}), "/"),
        (json!({"id": "/b", "cmd": "x", "constraints": [["hostname", "ABOVE", "1"]]}), "/constraints(0)"),
        (json!({"id": "/b", "cmd": "x", "version": "soon"}), "/version"),
    ];
    for (body, path) in cases {
        for answer in expect_rejection(&body.to_string(), 422).await {
            assert_eq!(answer["message"], "Object is not valid", "{body}");
            let paths: Vec<_> = answer["details"].as_array().unwrap().iter().map(|it| &it["path"]).collect();
            assert!(paths.iter().any(|found| found.as_str().unwrap().starts_with(path)), "{answer}");
        }
    }
}

#[tokio::test]
async fn warns_about_unknown_fields_of_invalid_apps() {
    let api = TestApi::default();
    let json = [("content-type", "application/json")];
    let app = json!({"id": "/b", "command": "x"});
    let listed = json!([{"id": "/b", "command": "x", "mem": "64MB"}]).to_string();
    for (method, uri, body, expected) in [
        ("POST", "/v2/apps", app.to_string(), "\"unknown field '/command'"),
        ("PUT", "/v2/apps/b", app.to_string(), "\"unknown field '/command'"),
        ("PUT", "/v2/apps", listed, "\"/b: unknown field '/command'"),
    ] {
        let answer = api.send_text(method, uri, &json, &body).await;
        assert_eq!(answer.status.as_u16(), 422, "{method} {uri}: {}", answer.text);
        assert!(answer.header("warning").contains(expected), "{method} {uri}: {}", answer.header("warning"));
    }
}

#[tokio::test]
async fn returns_422_or_404_for_invalid_ids() {
    let api = TestApi::default();
    let long = "a".repeat(5_000);
    for id in ["", "/", "A", "a_b", "-a", "a/tasks", "a b", "ä", "a/../..", "\u{0}", &long] {
        let answer = api.post("/v2/apps", json!({"id": id, "cmd": "x"})).await.expect_status(422).json();
        assert_eq!(answer["details"][0]["path"], "/id", "{id}");
    }
    api.post("/v2/apps", json!({"cmd": "x"})).await.expect(
        422,
        json!({"message": "Invalid JSON", "details": [{"path": "/id", "errors": ["error.path.missing"]}]}),
    );
    for path in ["A", "a_b", "%00", "%ff", "%2e%2e", "..", &long] {
        let uri = format!("/v2/apps/{path}");
        api.get(&uri).await.expect_status(404);
        api.delete(&uri).await.expect_status(404);
        let answer = api.put(&uri, json!({"cmd": "x"})).await.expect_status(422).json();
        assert_eq!(answer["details"][0]["path"], "/id", "{path}");
    }
    assert!(api.state().apps.is_empty());
}

#[tokio::test]
async fn returns_422_for_version_with_other_fields() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let body = json!({"version": "2020-09-13T12:26:40.000Z", "instances": 2});
    let answer = api.put("/v2/apps/a", body).await.expect_status(422);
    assert!(
        answer.text.contains("The 'version' field may only be combined with the 'id' field."),
        "{}",
        answer.text
    );
    api.put("/v2/apps/a", json!({"version": "2019-01-01T00:00:00Z"})).await.expect_status(404);
    // A valid version in a full definition has no effect.
    let body = json!({"id": "/b", "cmd": "x", "version": "2019-01-01T00:00:00Z"});
    let created = api.post("/v2/apps", body).await.expect_status(201).json();
    assert!(created["version"].as_str().unwrap().starts_with("2020-09-13"), "{created}");
}

#[tokio::test]
async fn returns_413_for_oversized_bodies() {
    let api = TestApi::default();
    let large = Bytes::from(vec![b' '; 10 * 1024 * 1024]);
    let wanted = json!({
        "message": format!("Request body is larger than {BODY_BYTES_MAX} bytes. Send a smaller document."),
    });
    let request = || Request::post("/v2/apps").header("content-type", "application/json");
    let declared = request().header("content-length", large.len()).body(Body::from(large.clone())).unwrap();
    api.send(declared).await.expect(413, wanted.clone());
    let chunks = large.chunks(64 * 1024).map(|chunk| Ok::<_, std::io::Error>(Bytes::copy_from_slice(chunk)));
    let streamed = Body::from_stream(futures_util::stream::iter(chunks.collect::<Vec<_>>()));
    api.send(request().body(streamed).unwrap()).await.expect(413, wanted);
    let mut fits = br#"{"id":"/a","cmd":"x"}"#.to_vec();
    fits.resize(BODY_BYTES_MAX, b' ');
    api.send(request().body(Body::from(fits)).unwrap()).await.expect_status(201);
}

#[tokio::test]
async fn tolerates_malformed_queries_and_headers() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    for query in ["?", "?&&", "?=x", "?embed", "?embed=%", "?id=%ff", "?stale=maybe", "?label="] {
        let answer = api.get(&format!("/v2/apps{query}")).await;
        assert!(matches!(answer.status.as_u16(), 200 | 422), "{query}: {}", answer.text);
    }
    let odd = api.get("/v2/apps?embed=zz&embed=apps.tasks&embed=counts&stale=1").await;
    let named: Vec<_> = odd.headers.get_all("warning").iter().map(|it| it.to_str().unwrap()).collect();
    assert_eq!(
        named,
        [
            "299 platformd \"unknown value 'embed=zz'\"",
            "299 platformd \"'stale=1' counts as false; use true or false\""
        ]
    );
    assert!(odd.json()["apps"][0]["tasks"].is_array());
    for path in ["/v2/apps/a", "/v2/apps/*", "/v2/queue"] {
        let answer = api.get(&format!("{path}?embed=zz")).await.expect_status(200);
        assert_eq!(answer.header("warning"), "299 platformd \"unknown value 'embed=zz'\"", "{path}");
    }
    for accept in ["", ";;;", "text/*;q=x", ",,,", "*/*;q=-1"] {
        api.ask("GET", "/v2/tasks", &[("accept", accept)]).await.expect_status(200);
    }
}

#[tokio::test]
async fn limits_regular_expressions_per_request() {
    let api = TestApi::default();
    let app = |app: usize| {
        let rules: Vec<Value> = (0..64).map(|at| json!(["rack", "LIKE", format!("r{app}-{at}")])).collect();
        json!({"id": format!("/app{app}"), "cmd": "x", "constraints": rules})
    };
    let apps = |count: usize| Value::Array((0..count).map(app).collect());
    let answer = api.put("/v2/apps", apps(5)).await.expect_status(422);
    assert!(answer.text.contains("at most 256 different regular expressions"), "{}", answer.text);
    assert!(api.state().apps.is_empty());
    api.put("/v2/apps", apps(4)).await.expect_status(200);
}

#[tokio::test]
async fn limits_constraint_text_length() {
    for rule in [json!(["a".repeat(500_000), "UNIQUE"]), json!(["rack", "IS", "a".repeat(2_000)])] {
        let body = json!({"id": "/b", "cmd": "x", "constraints": [rule]});
        for answer in expect_rejection(&body.to_string(), 422).await {
            assert_eq!(answer["details"][0]["path"], "/constraints(0)");
            assert!(answer.to_string().len() < 1_000, "{answer}");
        }
    }
}
