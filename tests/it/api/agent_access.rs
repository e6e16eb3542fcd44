//! How masters prove themselves to agents, and what other clients of an agent get.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request};
use axum::routing::get;
use platformd::agent::FromMaster;
use platformd::api::serve;
use platformd::api::{AgentClients, Credentials, MasterAccess};
use platformd::domain::{AgentId, AgentInfo};
use platformd::state::Command;
use platformd::transport::{AgentSecret, ClusterSecret, Security};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::test_api::{Response, TestApi};

const DIGEST: &str = "digest-of-the-token";
/// `ann:secret`
const ANN: &str = "Basic YW5uOnNlY3JldA==";

fn users(pair: &str) -> AgentClients {
    AgentClients::Users(Arc::new(Credentials::parse(pair).unwrap()))
}

/// An agent whose logs are the `Authorization` header that it has received.
fn agent(security: Security, digest: Option<&str>, clients: AgentClients) -> Router {
    let logs = async |headers: HeaderMap| format!("{:?}", headers.get("authorization"));
    let router = Router::new()
        .route("/v1/tasks/{id}/logs", get(logs))
        .route("/v1/tasks/{id}/files", get(async |_: FromMaster| "for masters"));
    let access = MasterAccess { security, token_digest: digest.map(str::to_owned) };
    access.guard(router, clients, CancellationToken::new())
}

/// Lets ann ask a master for a resource of a task on `agent`, which has registered with `digest`.
async fn ask_master(agent: Router, digest: Option<&str>, resource: &str) -> Response {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (http, stop) = (listener.local_addr().unwrap().to_string(), CancellationToken::new());
    platformd::env::spawn(serve(listener, agent, 16, stop.clone()));
    let _stop = stop.drop_guard();
    let api = TestApi::default();
    api.app("/web", 1).await;
    let task = api.run("/web", "a1").remove(0);
    let known = Arc::clone(&api.state().agents.get(&AgentId::new("a1")).unwrap().info);
    api.record(Command::RegisterAgent {
        info: Box::new(AgentInfo { http, ..AgentInfo::clone(&known) }),
        held_ports: Default::default(),
        identity_token: digest.map(str::to_owned),
    });
    assert!(!api.get("/v1/agents").await.text.contains(DIGEST));
    api.ask("GET", &format!("/v1/tasks/{task}/{resource}"), &[("authorization", ANN)]).await
}

#[tokio::test]
async fn sends_no_password_to_agent() {
    for clients in [users("prometheus:other"), AgentClients::Anybody, AgentClients::Nobody] {
        let agent = agent(Security::off(), Some(DIGEST), clients);
        let logs = ask_master(agent.clone(), Some(DIGEST), "logs").await;
        assert_eq!(logs.expect_status(200).text, "None");
        let files = ask_master(agent, Some(DIGEST), "files").await;
        assert_eq!(files.expect_status(200).text, "for masters");
    }
}

#[tokio::test]
async fn agent_refuses_master_of_another_cluster() {
    let secret = ClusterSecret::parse(&"0123456789abcdef".repeat(2)).unwrap().agent_secret().unwrap();
    let secured = Security::for_agent(&AgentSecret::parse(&secret).unwrap()).unwrap();
    for (security, own, shown) in [
        (Security::off(), Some(DIGEST), Some("another")),
        (Security::off(), Some(DIGEST), None),
        (Security::off(), None, None),
        (secured, Some(DIGEST), Some(DIGEST)),
    ] {
        // The password would be accepted, so this also shows that the master does not fall back to it.
        let agent = agent(security, own, users("ann:secret"));
        let refused = ask_master(agent, shown, "logs").await.expect_status(502);
        assert!(refused.text.contains("did not accept this master"), "{own:?} {shown:?}: {}", refused.text);
    }
}

#[tokio::test]
async fn agent_limits_other_clients() {
    let status = async |clients: AgentClients, path: &str| {
        let request = Request::get(path).header("authorization", ANN).body(Body::empty()).unwrap();
        agent(Security::off(), Some(DIGEST), clients).oneshot(request).await.unwrap().status().as_u16()
    };
    let (logs, for_masters) = ("/v1/tasks/t/logs", "/v1/tasks/t/files");
    assert_eq!(status(AgentClients::Anybody, logs).await, 200);
    assert_eq!(status(AgentClients::Anybody, for_masters).await, 403);
    assert_eq!(status(users("ann:secret"), logs).await, 200);
    assert_eq!(status(users("ann:secret"), for_masters).await, 403);
    assert_eq!(status(users("ann:other"), logs).await, 401);
    assert_eq!(status(AgentClients::Nobody, logs).await, 403);
    assert_eq!(status(AgentClients::Nobody, "/ping").await, 200);
}

#[tokio::test]
async fn agent_with_a_secret_gives_output_only_to_masters() {
    let secret = ClusterSecret::parse(&"0123456789abcdef".repeat(2)).unwrap().agent_secret().unwrap();
    for clients in [AgentClients::Anybody, AgentClients::OwnUsers, users("ann:secret")] {
        let secured = Security::for_agent(&AgentSecret::parse(&secret).unwrap()).unwrap();
        let request =
            Request::get("/v1/tasks/t/logs").header("authorization", ANN).body(Body::empty()).unwrap();
        assert_eq!(agent(secured, Some(DIGEST), clients).oneshot(request).await.unwrap().status(), 403);
    }
}
