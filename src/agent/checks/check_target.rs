//! Connects checks to their task, so that only the task itself can make them pass.
//!
//! Two other programs could answer instead: the engine's proxy, which accepts every connection to a published port, and any
//! program of the host that listens on the fixed `port` of a check.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::http_probe::{self, authority};
use crate::core::task_network::{CheckPort, TaskNetwork};
use crate::driver::{TaskDriver, TaskHandle};
use crate::{Listener, PortProbe};
use platformd_base::env;
use platformd_base::env::net::TcpStream;
use platformd_core::domain::PortBinding;

/// The engine's proxy closes a connection within this time if the container does not listen.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(300);

/// What all checks of an agent share.
#[derive(Clone)]
pub(crate) struct CheckContext {
    /// Address of the host ports.
    pub(crate) host: String,
    pub(crate) driver: Arc<dyn TaskDriver>,
    pub(crate) port_probe: Option<Arc<dyn PortProbe>>,
}

/// One port of one task.
pub(crate) struct CheckTarget {
    context: CheckContext,
    handle: TaskHandle,
    port: CheckPort,
    is_ipv6: bool,
    addresses: OnceLock<Vec<IpAddr>>,
    /// Whether an unreserved port was seen to belong to the task, and has accepted every connection since.
    is_listener_known: AtomicBool,
}

pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl CheckTarget {
    pub(crate) fn new(context: &CheckContext, network: &TaskNetwork, port: CheckPort, is_ipv6: bool) -> Self {
        let (context, handle) = (context.clone(), network.handle.clone());
        Self { context, handle, port, is_ipv6, addresses: OnceLock::new(), is_listener_known: false.into() }
    }

    /// `HOST:PORT`, for messages.
    pub(crate) fn describe(&self) -> String {
        match self.port {
            CheckPort::Reserved(port)
            | CheckPort::Unreserved(port)
            | CheckPort::Published(PortBinding { host: port, .. }) => authority(&self.context.host, port),
            CheckPort::Unpublished(port) => authority("container", port),
        }
    }

    /// Opens a connection for a request. The engine's proxy may have accepted it, but only the task can respond.
    pub(crate) async fn connect(&self) -> Result<Connection, String> {
        match self.port {
            CheckPort::Reserved(port) => self.connect_to_host(port).await,
            CheckPort::Unreserved(port) => {
                if !self.is_listener_known.swap(false, Ordering::Relaxed) {
                    self.check_listener(port).await?;
                }
                let connection = self.connect_to_host(port).await?;
                self.is_listener_known.store(true, Ordering::Relaxed);
                Ok(connection)
            }
            // Requests take the same path as those of clients.
            CheckPort::Published(binding) if !self.is_ipv6 => connect(&self.context.host, binding.host).await,
            CheckPort::Published(binding) => match self.container_address().await {
                Ok(address) => connect(&address, binding.container).await,
                Err(_) => connect(&self.context.host, binding.host).await,
            },
            CheckPort::Unpublished(port) => connect(&self.container_address().await?, port).await,
        }
    }

    /// Succeeds if the task itself accepts a connection.
    pub(crate) async fn check_accepts(&self) -> Result<(), String> {
        let CheckPort::Published(binding) = self.port else { return self.connect().await.map(drop) };
        if let Ok(address) = self.container_address().await {
            return connect(&address, binding.container).await.map(drop);
        }
        let mut stream = connect(&self.context.host, binding.host).await?.stream;
        match timeout(REFUSAL_TIMEOUT, stream.read(&mut [0])).await {
            Ok(Ok(0) | Err(_)) => Err(format!("the container does not listen on port {}", binding.container)),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    async fn connect_to_host(&self, port: u16) -> Result<Connection, String> {
        let host = if self.is_ipv6 { &Ipv6Addr::LOCALHOST.to_string() } else { &self.context.host };
        connect(host, port).await
    }

    /// Has the family that the check asks for, if the container has such an address.
    async fn container_address(&self) -> Result<String, String> {
        let addresses = match self.addresses.get() {
            Some(addresses) => addresses,
            None => {
                let found =
                    self.context.driver.addresses(&self.handle).await.map_err(|error| error.to_string())?;
                self.addresses.get_or_init(|| found)
            }
        };
        let address = addresses.iter().min_by_key(|address| address.is_ipv6() != self.is_ipv6);
        address.map(ToString::to_string).ok_or_else(|| {
            "the agent cannot reach the container's network; add \"hostPort\": 0 to the mapping of this port".to_owned()
        })
    }

    async fn check_listener(&self, port: u16) -> Result<(), String> {
        let Some(probe) = self.context.port_probe.clone() else { return Ok(()) };
        let handle = self.handle.clone();
        match env::blocking(move || probe.listener(port, &handle)).await {
            Listener::Task | Listener::Unknown => Ok(()),
            Listener::Nobody => Err(format!("nothing listens on port {port}")),
            Listener::Other(process) => {
                let process = process.map(|process| format!(" ({process})")).unwrap_or_default();
                Err(format!(
                    "port {port} belongs to another program{process}; check a port of the app with portIndex"
                ))
            }
        }
    }
}

async fn connect(host: &str, port: u16) -> Result<Connection, String> {
    Ok(Connection { stream: http_probe::connect(host, port).await?, host: host.to_owned(), port })
}
