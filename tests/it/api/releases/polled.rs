//! A failed deployment stays in `/v2/deployments` for the clients that poll it.

use super::*;

impl Shop {
    async fn send(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: Value) -> Value {
        let (api, headers) = (self.api(), [headers, &[("Content-Type", "application/json")]].concat());
        let response = api.send_text(method, path, &headers, &body.to_string()).await;
        assert!(response.status.is_success(), "{method} {path}: {}", response.text);
        self.cluster.state = (*api.state()).clone();
        serde_json::from_str(&response.text).unwrap_or_default()
    }

    /// Returns the id of the deployment.
    async fn fail_release(&mut self, headers: &[(&str, &str)]) -> String {
        let started = self.send("PUT", "/v2/apps/shop/web", headers, json!({"cmd": "crash"})).await;
        self.settle(Some("web"));
        assert_eq!(self.spec("web").cmd, None);
        started["deploymentId"].as_str().unwrap().to_owned()
    }

    async fn listed(&self) -> Vec<String> {
        let api = self.api();
        let ids = |list: &Value| {
            Vec::from_iter(list.as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap().to_owned()))
        };
        let all = ids(&api.get("/v2/deployments").await.json());
        assert_eq!(all, ids(&api.get("/v2/apps/shop/web").await.json()["app"]["deployments"]));
        all
    }
}

#[tokio::test]
async fn failed_deployment_stays_until_it_is_deleted_or_the_app_is_defined_again() {
    let mut shop = Shop::new();
    shop.create_without_release().await;
    shop.settle(None);
    for query in ["", "?force=true"] {
        let id = shop.fail_release(&[]).await;
        assert_eq!(shop.listed().await, [id.as_str()]);
        let before = shop.cluster.state.apps.clone();
        let deleted = shop.send("DELETE", &format!("/v2/deployments/{id}{query}"), &[], Value::Null).await;
        assert_eq!(deleted["deploymentId"].is_string(), query.is_empty());
        assert!(
            shop.listed().await.is_empty() && shop.cluster.state.apps.keys_changed_since(&before).is_empty()
        );
    }
    shop.fail_release(&[]).await;
    let second = shop.fail_release(&[]).await;
    assert_eq!(shop.listed().await, [second]);
    assert!(!shop.expect("status shop/web", &[]).await.contains("is running"));
    shop.send("PUT", "/v2/apps/shop/web", &[], json!({"cpus": 0.1})).await;
    assert_eq!(shop.listed().await, [""; 0]);
}

#[tokio::test]
async fn own_clients_leave_no_failed_deployment() {
    let mut shop = Shop::new();
    shop.create_without_release().await;
    shop.settle(None);
    shop.fail_release(&[("Host", "localhost"), ("Origin", "http://localhost")]).await;
    assert_eq!(shop.listed().await, [""; 0]);
    shop.expect("update shop/web --env A=b -d", &["exit 0"]).await;
    shop.settle(Some("web"));
    assert!(shop.listed().await.is_empty() && shop.spec("web").env.is_empty());
}
