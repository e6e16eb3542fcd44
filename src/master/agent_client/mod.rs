//! Sends requests from this master to the HTTP servers of agents.
//!
//! A master upgrades a connection to [`MASTER_PROTOCOL`], both sides authenticate as on the cluster port, and the master
//! then sends an ordinary HTTP request through it.

mod error;
mod volume_jobs;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::upgrade::Upgraded;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::time::{sleep, timeout};

pub use self::error::AgentError;
pub use self::volume_jobs::unexpected_output;
use platformd_base::env::net::TcpStream;
use platformd_base::store::StateStore;
use platformd_base::transport::{Connection, Io, Security, send_http};
use platformd_core::domain::AgentInfo;

pub const MASTER_PATH: &str = "/v1/master";
pub const MASTER_PROTOCOL: &str = "platformd-master";

/// The digest of the agent's identity token, which only this agent and the masters know. Without a cluster secret, it is
/// the only proof of a master. It also keeps a request from reaching another agent that has taken over the address.
pub const AGENT_DIGEST: HeaderName = HeaderName::from_static("x-platformd-agent-digest");

/// Maximum duration of an HTTP exchange between a master and an agent, such as following the output of a task.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Longest wait for a connection, and for the response to an ordinary request.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an error message from an agent.
const MESSAGE_BYTES_MAX: usize = 4096;

/// Cheap to clone.
#[derive(Clone)]
pub struct AgentClient {
    store: Arc<dyn StateStore>,
    security: Security,
}

impl AgentClient {
    pub fn new(store: Arc<dyn StateStore>, security: Security) -> Self {
        Self { store, security }
    }

    /// # Errors
    /// As [`Self::send`].
    pub async fn get(&self, agent: &AgentInfo, path: &str) -> Result<Response<Incoming>, AgentError> {
        let request = Request::get(path).body(Full::<Bytes>::default());
        let request = request.map_err(|error| AgentError::unreachable(agent, &error))?;
        self.send(agent, request, AGENT_TIMEOUT).await
    }

    /// Returns the agent's response, which must start within `response_timeout`. Its body may continue for
    /// [`EXCHANGE_TIMEOUT`].
    ///
    /// # Errors
    /// Unless the response is a success or an upgrade.
    pub async fn send<B>(
        &self,
        agent: &AgentInfo,
        request: Request<B>,
        response_timeout: Duration,
    ) -> Result<Response<Incoming>, AgentError>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let stream = within(AGENT_TIMEOUT, agent, self.connect(agent)).await?;
        let response = within(response_timeout, agent, exchange(stream, agent, request)).await?;
        let status = response.status();
        if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
            Ok(response)
        } else {
            Err(response_error(agent, response).await)
        }
    }

    /// Opens a connection, and authenticates on it.
    async fn connect(&self, agent: &AgentInfo) -> Result<Box<dyn Io>, AgentError> {
        if !agent.is_supported() {
            return Err(AgentError::Outdated { hostname: agent.hostname.clone() });
        }
        let stream = TcpStream::connect(http_address(agent).as_str()).await;
        let stream = stream.map_err(|error| AgentError::unreachable(agent, &error))?;
        // Interactive commands send single keystrokes, which must not be delayed.
        let _ = stream.set_nodelay(true);
        let mut request = Request::post(MASTER_PATH)
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, MASTER_PROTOCOL);
        if let Some(digest) =
            self.store.snapshot().agents.get(&agent.id).and_then(|row| row.identity_token.as_deref())
        {
            request = request.header(AGENT_DIGEST, digest);
        }
        let request = request.body(Full::<Bytes>::default());
        let request = request.map_err(|error| AgentError::unreachable(agent, &error))?;
        let response = exchange(stream, agent, request).await?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => {}
            StatusCode::SERVICE_UNAVAILABLE => return Err(response_error(agent, response).await),
            status => return Err(AgentError::master_refused(agent, &status)),
        }
        let stream = hyper::upgrade::on(response).await;
        let stream = stream.map_err(|error| AgentError::master_refused(agent, &error))?;
        let connection = self.authenticate(agent, stream).await;
        Ok(connection.map_err(|error| AgentError::master_refused(agent, &error))?.into_stream())
    }

    /// # Errors
    /// If the agent has another secret, or has a key of its own and does not prove it.
    pub async fn authenticate(&self, agent: &AgentInfo, stream: Upgraded) -> std::io::Result<Connection> {
        let own_key = self.store.snapshot().joins.public_key(&agent.id).map(str::parse).transpose();
        self.security.authenticate_agent(TokioIo::new(stream), own_key.map_err(std::io::Error::other)?).await
    }
}

/// Address of the agent's HTTP server. An agent that listens on all interfaces is reached by its host name.
pub fn http_address(agent: &AgentInfo) -> String {
    match agent.http.rsplit_once(':') {
        Some(("0.0.0.0" | "[::]", port)) if agent.hostname.contains(':') => {
            format!("[{}]:{port}", agent.hostname)
        }
        Some(("0.0.0.0" | "[::]", port)) => format!("{}:{port}", agent.hostname),
        _ => agent.http.clone(),
    }
}

async fn exchange<B>(
    stream: impl Io + 'static,
    agent: &AgentInfo,
    mut request: Request<B>,
) -> Result<Response<Incoming>, AgentError>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let host = HeaderValue::try_from(http_address(agent));
    request.headers_mut().insert(header::HOST, host.map_err(|error| AgentError::unreachable(agent, &error))?);
    let response = send_http(stream, request, sleep(EXCHANGE_TIMEOUT)).await;
    response.map_err(|error| AgentError::unreachable(agent, &error))
}

async fn within<T>(
    limit: Duration,
    agent: &AgentInfo,
    work: impl Future<Output = Result<T, AgentError>>,
) -> Result<T, AgentError> {
    let late = |_| AgentError::unreachable(agent, &format!("no response within {} s", limit.as_secs()));
    timeout(limit, work).await.map_err(late)?
}

async fn response_error(agent: &AgentInfo, response: Response<Incoming>) -> AgentError {
    let (status, hostname) = (response.status(), agent.hostname.clone());
    let message = match Limited::new(response.into_body(), MESSAGE_BYTES_MAX).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).trim().to_owned(),
        Err(_) => status.to_string(),
    };
    AgentError::Failed { hostname, status, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::testkit::an_agent;

    #[test]
    fn reaches_agent_on_all_interfaces_by_host_name() {
        let address = |http: &str| {
            http_address(&AgentInfo {
                http: http.to_owned(),
                hostname: "h1".to_owned(),
                ..an_agent("a").info()
            })
        };
        assert_eq!(address("0.0.0.0:5051"), "h1:5051");
        assert_eq!(address("[::]:5051"), "h1:5051");
        assert_eq!(address("10.0.0.1:5051"), "10.0.0.1:5051");
    }
}
