//! What this host does for the networks of projects, besides Docker's part: the resolver, the firewall and the peer port.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::firewall::Firewall;
use super::{ResolverClient, is_proxy_running};
use platformd_base::env;
use platformd_core::domain::{ProjectSupport, TaskId, condition_message, fingerprint};
use platformd_core::protocol::{ContainerNetwork, RESOLVER_PORT};

const PEER_PORT_FILE: &str = "proxy.peer-port";
/// Above the ports that Linux gives to outgoing connections, since the peer port is opened only when it is needed.
const PEER_PORTS: (u16, u16) = (61_000, u16::MAX);

/// Why an agent without a proxy runs no containers on the network of a project.
pub const NO_PROXY_PROBLEM: &str = "it has no proxy; remove --proxy off";

pub struct ProjectNetworks {
    dir: PathBuf,
    resolver: Arc<ResolverClient>,
    firewall: Arc<Firewall>,
    problem: OnceCell<Option<String>>,
    /// As the proxy has reported it.
    peer_problem: Mutex<Option<String>>,
}

impl fmt::Debug for ProjectNetworks {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ProjectNetworks").finish_non_exhaustive()
    }
}

/// The peer port that the agent with this data directory has chosen.
pub fn stored_peer_port(dir: &Path) -> Option<u16> {
    std::fs::read_to_string(dir.join(PEER_PORT_FILE)).ok()?.trim().parse().ok().filter(|port| *port != 0)
}

impl ProjectNetworks {
    pub(super) fn new(dir: &Path, resolver: Arc<ResolverClient>, firewall: Arc<Firewall>) -> Self {
        Self {
            dir: dir.to_owned(),
            resolver,
            firewall,
            problem: OnceCell::new(),
            peer_problem: Mutex::default(),
        }
    }

    /// Why this host cannot provide the networks. Checked once.
    pub async fn problem(&self) -> Option<String> {
        self.problem.get_or_init(|| self.find_problem()).await.clone()
    }

    async fn find_problem(&self) -> Option<String> {
        if !self.resolver.is_enabled() {
            return Some(
                "its proxy is not the name server of containers; remove '--dns off' or an agent's --dns-for-tasks".into(),
            );
        }
        if let Err(error) = self.firewall.check_project_rules().await {
            return Some(format!("{error}; install nftables, and start platformd as root"));
        }
        // No other agent tries this address, and it fails as that of a gateway would.
        let [.., b, c, d] = std::process::id().to_be_bytes();
        match UdpSocket::bind((Ipv4Addr::new(127, 128 | b, c, d), RESOLVER_PORT)).err()?.kind() {
            io::ErrorKind::AddrInUse => Some(
                "another name server has port 53 on all addresses; let it listen on single ones, and restart platformd"
                    .to_owned(),
            ),
            io::ErrorKind::PermissionDenied => Some("no permission for port 53; start platformd as root".to_owned()),
            _ => None,
        }
    }

    /// Checks the host, and chooses the peer port unless one is `given`. Call it before the proxy is started.
    pub async fn prepare(&self, listen: IpAddr, given: Option<u16>) -> ProjectSupport {
        let unsupported =
            |text: &str| ProjectSupport { peer_port: None, problem: Some(condition_message(text)) };
        if let Some(problem) = self.problem().await {
            return unsupported(&problem);
        }
        let Some(port) = (if given.is_some() { given } else { self.choose_peer_port(listen).await }) else {
            return unsupported("found no free peer port; set --peer-port");
        };
        self.resolver.set_peer_address(SocketAddr::new(listen, port));
        ProjectSupport { peer_port: Some(port), problem: None }
    }

    /// Keeps the port of earlier runs, for which a firewall may have a rule.
    async fn choose_peer_port(&self, listen: IpAddr) -> Option<u16> {
        let is_free = |port: &u16| TcpListener::bind((listen, *port)).is_ok();
        if let Some(stored) = stored_peer_port(&self.dir)
            && (is_free(&stored) || is_proxy_running(&self.dir).await)
        {
            return Some(stored);
        }
        // The agents of one machine start at different ports.
        let (first, last) = PEER_PORTS;
        let offset = fingerprint(self.dir.as_os_str().as_encoded_bytes()) % u64::from(last - first);
        let start = first + u16::try_from(offset).unwrap_or(0);
        let port = (start..=last).chain(first..start).find(is_free)?;
        let file = self.dir.join(PEER_PORT_FILE);
        if let Err(error) =
            env::blocking(move || env::fs::write_atomic(&file, format!("{port}\n").as_bytes())).await
        {
            tracing::warn!(%error, "failed to record the peer port");
        }
        Some(port)
    }

    /// Returns once the containers of `network` reach the apps of `project`. The error is a message for users.
    pub async fn open(&self, project: &str, network: ContainerNetwork) -> Result<(), String> {
        self.resolver.open_project(project, network).await?;
        self.firewall.write().await.map_err(|error| error.to_string())
    }

    /// Call it before the networks of the other projects are removed.
    pub async fn retain(&self, is_used: impl Fn(&str) -> bool) {
        for project in self.resolver.projects().0.keys().filter(|project| !is_used(project)) {
            self.resolver.close_project(project).await;
            self.firewall.notify_changed();
        }
    }

    /// `path` is that of the network namespace of the task's container.
    pub fn set_namespace(&self, task: &TaskId, path: String) {
        self.firewall.set_namespace(task, path);
    }

    pub(super) fn set_peer_problem(&self, problem: Option<String>) {
        *self.peer_problem.lock() = problem;
    }

    /// What is wrong at the moment, for `platformd status`.
    pub(super) fn current_problem(&self) -> Option<String> {
        let blocked = self.resolver.has_blocked_project().then(|| {
            "a firewall keeps the containers of projects from this host; allow the interfaces pd-*, as with \
             'ufw allow in on pd-+', set firewalld's StrictForwardPorts to no, and restart an app of each project"
                .to_owned()
        });
        let of_peers = || self.peer_problem.lock().clone();
        blocked.or_else(|| self.firewall.project_problem()).or_else(of_peers)
    }
}
