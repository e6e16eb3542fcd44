//! `/v1/certificates`, with the controller that issues certificates from the cluster's authority.

use std::time::Duration;

use platformd::domain::Timestamp;
use platformd::transport::{Authority, PemCertificate};
use serde_json::{Value, json};

use super::leader::Leader;

const DAY: Duration = Duration::from_secs(86_400);

/// Valid from a day before `at` until `days` after it.
fn certificate(names: &[&str], at: Timestamp, days: u32) -> PemCertificate {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    Authority::create("test").unwrap().issue_pem(&names, at.since(Timestamp::default()), DAY * days).unwrap()
}

/// Both in one file, as HAProxy has them.
fn body(pem: &PemCertificate) -> Value {
    let both = format!("{}{}", pem.key, pem.chain).replace('\n', "\r\n");
    json!({"chain": both, "key": both})
}

async fn leader_with_host() -> Leader {
    let leader = Leader::start().await;
    let app = json!({"cmd": "serve", "instances": 0, "ports": [0], "labels": {"PLATFORMD_0_HOST": "shop.example.com"}});
    leader.api.put("/v2/apps/shop", app).await.expect_status(201);
    leader
}

/// Waits until the host has a certificate that satisfies `is_expected`.
async fn host(leader: &Leader, is_expected: impl Fn(&Value) -> bool) -> Value {
    for _ in 0..10_000 {
        let list = leader.api.get("/v1/certificates").await.expect_status(200);
        assert!(!list.text.contains("BEGIN"), "{}", list.text);
        let host = list.json()["hosts"][0].take();
        if is_expected(&host) {
            return host;
        }
        leader.step().await;
    }
    panic!("{}", leader.api.get("/v1/certificates").await.text);
}

#[tokio::test(start_paused = true)]
async fn issues_and_renews_certificate_and_says_why_it_is_not_trusted() {
    let leader = leader_with_host().await;
    let first = host(&leader, |host| host["source"] == "cluster").await;
    assert_eq!((&first["reason"], &first["needsAttention"]), (&json!("acmeOff"), &json!(false)));
    assert!(leader.api.get("/v2/apps/shop/explain").await.text.contains("settings set acme-email"));
    let renew =
        async |host: &str| leader.api.post(&format!("/v1/certificates/{host}/renew"), json!({})).await;
    assert!(renew("shop.example.com").await.expect_status(409).text.contains("acme-email"));
    renew("other.example.com").await.expect_status(404);
    leader.api.get("/v1/ca/hosts").await.expect_status(200);
    leader.api.get("/v1/ca").await.expect_status(404);
    leader.jump(61 * 86_400);
    let renewed = host(&leader, |host| host["expiresAt"] != first["expiresAt"]).await;
    assert!(renewed["expiresAt"].as_str() > first["expiresAt"].as_str(), "{renewed}");
}

#[tokio::test(start_paused = true)]
async fn prefers_own_certificate_and_reports_its_expiry() {
    let leader = leader_with_host().await;
    let (api, pem) = (&leader.api, certificate(&["*.Example.com", "example.com"], leader.now(), 90));
    let added = api.post("/v1/certificates", body(&pem)).await.expect_status(201).json();
    assert_eq!(added["certificate"]["names"], json!(["*.example.com", "example.com"]));
    assert_eq!(api.state().certificates.own.get("*.example.com").unwrap().certificate.chain, pem.chain);
    assert_eq!(host(&leader, |host| host["source"] == "own").await["reason"], Value::Null);

    leader.jump(70 * 86_400);
    assert_eq!(host(&leader, |host| host["needsAttention"] == true).await["reason"], "notReplaced");
    let status = api.get("/v1/status").await.json();
    let is_expiring =
        |problem: &Value| problem["code"] == "certificate_expiring" && problem["app"] == "/shop";
    assert!(status["problems"].as_array().unwrap().iter().any(is_expiring), "{status}");
    let next = body(&certificate(&["*.example.com"], leader.now(), 90));
    let replaced = api.post("/v1/certificates", next).await.expect_status(200).json();
    assert_eq!(replaced["warnings"][0], "only the replaced certificate had the name example.com");
    host(&leader, |host| host["needsAttention"] == false).await;

    api.delete("/v1/certificates/shop.example.com").await.expect_status(404);
    api.delete("/v1/certificates/%2A.example.com").await.expect_status(200);
    host(&leader, |host| host["source"] == "cluster").await;
}

#[tokio::test(start_paused = true)]
async fn refuses_unusable_certificates_without_repeating_the_key() {
    let leader = Leader::start().await;
    let (now, names) = (leader.now(), ["example.com"]);
    let (good, other) = (certificate(&names, now, 90), certificate(&names, now, 90));
    for (body, status, problem) in [
        (json!({"chain": good.chain, "key": other.key}), 422, "does not belong"),
        (json!({"chain": good.key, "key": good.key}), 422, "no valid certificate"),
        (json!({"chain": good.chain[..200], "key": good.key}), 422, "a block is damaged"),
        (json!({"chain": good.chain, "key": good.chain}), 422, "no usable private key"),
        (json!({"chain": good.chain.repeat(200), "key": good.key}), 422, "expected at most 65536"),
        (body(&certificate(&names, now.minus(DAY * 3), 2)), 422, "expired at"),
        (body(&certificate(&names, now.plus(DAY * 3), 2)), 422, "not valid before"),
        (body(&certificate(&["127.0.0.1"], now, 2)), 422, "no host name"),
        (json!(good.key), 400, "two PEM texts"),
    ] {
        let text = leader.api.post("/v1/certificates", body).await.expect_status(status).text;
        assert!(text.contains(problem) && !text.contains("PRIVATE"), "{text}");
    }
    assert!(leader.api.state().certificates.own.is_empty());
}
