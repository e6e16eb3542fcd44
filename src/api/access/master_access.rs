//! The agent's side of requests from masters, which prove the identity of the cluster instead of sending a password.
//!
//! [`platformd_master::agent_client`] is the other side.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, get_service, post};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::credentials::{Credentials, require_credentials};
use crate::http::headers::STRANGER;
use platformd_base::env::{self, open_files};
use platformd_base::transport::{MasterPeer, Security};
use platformd_core::protocol::FETCH_HEADER;
use platformd_master::agent_client::{AGENT_DIGEST, EXCHANGE_TIMEOUT, MASTER_PATH, MASTER_PROTOCOL};

/// Who besides masters may use the HTTP server of an agent.
pub enum AgentClients {
    Anybody,
    /// As `Anybody`, but other users of the machine get nothing of tasks.
    OwnUsers,
    Users(Arc<Credentials>),
    /// Others can use only `/ping` and `/ready`.
    Nobody,
}

impl AgentClients {
    pub fn need_no_password(&self) -> bool {
        matches!(self, Self::Anybody | Self::OwnUsers)
    }
}

/// How an agent recognizes its masters.
#[derive(Clone)]
pub struct MasterAccess {
    pub security: Security,
    /// See [`platformd_core::protocol::IdentityToken::digest`].
    pub token_digest: Option<String>,
}

struct MasterServer {
    access: MasterAccess,
    /// Whether an agent without an identity token admits masters.
    admits_without_token: bool,
    router: Router,
    connections: Arc<Semaphore>,
    shutdown: CancellationToken,
}

impl MasterAccess {
    /// Opens all of `router` to masters until `shutdown`, and those routes that need no [`MasterPeer`] to `clients`.
    pub fn guard(self, router: Router, clients: AgentClients, shutdown: CancellationToken) -> Router {
        let admits_without_token = self.security.is_on() || clients.need_no_password();
        let public = match clients {
            AgentClients::Anybody | AgentClients::OwnUsers => {
                router.clone().layer(middleware::from_fn(refuse_downloads))
            }
            AgentClients::Users(credentials) => require_credentials(router.clone(), Some(credentials)),
            AgentClients::Nobody => {
                let text =
                    "this agent answers only masters; for other clients, start it with --http-credentials\n";
                let refuse = move || std::future::ready((StatusCode::FORBIDDEN, text));
                Router::new()
                    .route("/ping", get(|| async { "pong" }))
                    .route("/ready", get_service(router.clone()))
                    .fallback(refuse)
            }
        };
        let public = public.layer(middleware::from_fn_with_state(self.security.is_on(), refuse_task_data));
        let connections = Arc::new(Semaphore::new(open_files::api_connections_default()));
        let server =
            Arc::new(MasterServer { access: self, admits_without_token, router, connections, shutdown });
        public.route(MASTER_PATH, post(move |request: Request| std::future::ready(server.upgrade(request))))
    }
}

/// Files and output may hold passwords, and only masters know who may read them.
async fn refuse_task_data(State(has_secret): State<bool>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_data = ["/v1/tasks/", "/files/", "/slave(1)/files/"].iter().any(|start| path.starts_with(start));
    let text = if has_secret && is_data {
        "this agent gives files and output only to masters; use 'platformd logs' or the API of a master\n"
    } else if request.headers().contains_key(STRANGER) && (is_data || path == "/v1/exec") {
        "this agent has no passwords, so only its own user and root may access tasks; start it with --http-credentials\n"
    } else {
        return next.run(request).await;
    };
    (StatusCode::FORBIDDEN, text).into_response()
}

/// Otherwise an app could fetch the output of other apps from an agent on loopback.
async fn refuse_downloads(request: Request, next: Next) -> Response {
    if request.headers().contains_key(FETCH_HEADER) {
        return (StatusCode::FORBIDDEN, "apps cannot fetch from agents\n").into_response();
    }
    next.run(request).await
}

impl MasterServer {
    fn upgrade(self: Arc<Self>, mut request: Request) -> Response {
        let headers = request.headers();
        if headers.get(header::UPGRADE).is_none_or(|it| it != MASTER_PROTOCOL) || !self.admits(headers) {
            return (StatusCode::FORBIDDEN, MasterPeer::REQUIRED).into_response();
        }
        let Ok(permit) = Arc::clone(&self.connections).try_acquire_owned() else {
            let text = "too many requests of masters are running; try again\n";
            return (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
        };
        let upgrade = hyper::upgrade::on(&mut request);
        env::spawn(async move {
            let serving = timeout(EXCHANGE_TIMEOUT, self.serve(upgrade));
            if let Some(Ok(Err(error))) = self.shutdown.run_until_cancelled(serving).await {
                tracing::debug!(%error, "connection of a master ended early");
            }
            drop(permit);
        });
        let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, MASTER_PROTOCOL)];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }

    fn admits(&self, headers: &HeaderMap) -> bool {
        let Some(expected) = &self.access.token_digest else { return self.admits_without_token };
        // Only digests are compared, so that timing reveals nothing about the value.
        let expected = digest(&SHA256, expected.as_bytes());
        headers
            .get(AGENT_DIGEST)
            .is_some_and(|it| digest(&SHA256, it.as_bytes()).as_ref() == expected.as_ref())
    }

    async fn serve(&self, upgrade: OnUpgrade) -> io::Result<()> {
        let stream = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
        let stream = self.access.security.authenticate_master(stream).await?.into_stream();
        let router = self.router.clone();
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(MasterPeer);
            router.clone().oneshot(request.map(Body::new))
        });
        let serving =
            http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
        serving.with_upgrades().await.map_err(io::Error::other)
    }
}
