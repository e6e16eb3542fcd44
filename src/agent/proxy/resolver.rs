//! Tells the resolver in the proxy's process which networks of containers it serves, and sends it the service catalog.
//!
//! A network is added when a container starts in it, so a host without containers opens no port. Running containers keep
//! their name server, so the networks are stored, for a proxy that is started after a restart of the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::firewall::Firewall;
use crate::ProjectTasks;
use crate::storage::checksummed_file;
use platformd_base::env;
use platformd_base::transport::Connection;
use platformd_core::domain::AgentId;
use platformd_core::protocol::{
    CatalogChanges, ContainerNetwork, ResolverFailure, ResolverRequest, ResolverResponse, ResolverState,
};

const NETWORKS_FILE: &str = "proxy.networks";
/// Longest delay of a container's start. Covers the start of the proxy.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest wait until the resolver has left a network.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of different warnings.
const WARNINGS_MAX: usize = 100;

/// Returns what has changed in the agent's catalog since the previous call, or all of it if the argument is true. `None`
/// while the agent has no catalog.
pub type CatalogFeed = Box<dyn FnMut(bool) -> Option<CatalogChanges> + Send>;

pub struct ResolverClient {
    file: PathBuf,
    state: Mutex<ClientState>,
    changed: Notify,
}

#[derive(Default)]
struct ClientState {
    /// `None` if the resolver is off.
    catalog: Option<CatalogFeed>,
    ttl: Duration,
    networks: Networks,
    /// The content of the file.
    stored: Networks,
    status: ResolverStatus,
    /// Containers that wait for their network to be served.
    waiting: Vec<(ContainerNetwork, oneshot::Sender<Option<ResolverFailure>>)>,
    /// Networks that are about to be removed.
    closing: Vec<(ContainerNetwork, oneshot::Sender<()>)>,
    /// Empty until the agent has loaded its tasks.
    project_tasks: BTreeMap<AgentId, ProjectTasks>,
    peer_address: Option<SocketAddr>,
    /// The address is `None` for failures that concern all networks.
    warned: BTreeSet<(Option<Ipv4Addr>, ResolverFailure)>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Networks {
    served: BTreeSet<ContainerNetwork>,
    /// Served networks whose containers do not reach the resolver.
    blocked: BTreeSet<ContainerNetwork>,
    /// By the id of the project.
    projects: BTreeMap<String, ContainerNetwork>,
}

#[derive(Default, PartialEq, Eq)]
enum ResolverStatus {
    /// The networks are those of the agent's previous run.
    #[default]
    Unconfirmed,
    Running,
    Unavailable,
}

impl fmt::Debug for ResolverClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ResolverClient").finish_non_exhaustive()
    }
}

impl ResolverClient {
    pub(super) fn new(dir: &Path) -> Self {
        Self { file: dir.join(NETWORKS_FILE), state: Mutex::default(), changed: Notify::new() }
    }

    /// Call it before the proxy is started. Otherwise the proxy of an earlier run is told to serve no network.
    pub fn enable(&self, catalog: CatalogFeed, ttl: Duration) {
        let stored = std::fs::read(&self.file).and_then(|bytes| checksummed_file::open(&bytes));
        let mut state = self.state.lock();
        (state.catalog, state.ttl, state.stored) = (Some(catalog), ttl, stored.unwrap_or_default());
        state.networks = state.stored.clone();
    }

    pub fn is_enabled(&self) -> bool {
        self.state.lock().catalog.is_some()
    }

    /// The bridges whose containers the resolver serves.
    pub(super) fn networks(&self) -> BTreeSet<ContainerNetwork> {
        self.state.lock().networks.served.iter().copied().filter(|network| !network.is_loopback()).collect()
    }

    pub fn notify_catalog_changed(&self) {
        self.changed.notify_one();
    }

    /// Returns whether the resolver listens on the gateway of `network`. Warns once if not.
    pub async fn open(&self, network: ContainerNetwork) -> bool {
        let (respond, response) = oneshot::channel();
        {
            let mut state = self.state.lock();
            match state.status {
                ResolverStatus::Running if state.networks.served.contains(&network) => return true,
                ResolverStatus::Unavailable => drop(respond),
                _ => {
                    state.waiting.retain(|(_, respond)| !respond.is_closed());
                    state.waiting.push((network, respond));
                }
            }
        }
        self.changed.notify_one();
        let failure = match timeout(OPEN_TIMEOUT, response).await {
            Ok(Ok(None)) => return true,
            Ok(Ok(Some(failure))) => failure,
            _ => ResolverFailure::Other("the traffic proxy does not respond".to_owned()),
        };
        self.warn_once(network, failure);
        false
    }

    /// Like [`Self::open`], for a network whose containers cannot do without the resolver. Waits for a proxy that
    /// restarts. The error is a message for users.
    pub(super) async fn open_project(&self, project: &str, network: ContainerNetwork) -> Result<(), String> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        loop {
            let (respond, response) = oneshot::channel();
            {
                let mut state = self.state.lock();
                state.closing.retain(|(closing, _)| closing.gateway != network.gateway);
                state.networks.projects.retain(|_, known| known.gateway != network.gateway);
                state.networks.projects.insert(project.to_owned(), network);
                state.waiting.push((network, respond));
            }
            self.changed.notify_one();
            match timeout_at(deadline, response).await {
                Ok(Ok(failure)) => return failure.map_or(Ok(()), |failure| Err(reason(&failure))),
                Ok(Err(_unavailable)) => {}
                Err(_) => {
                    return Err(
                        "the traffic proxy does not respond; see proxy.log in the data directory".into()
                    );
                }
            }
        }
    }

    /// Frees the gateway of a project's network, which the engine may give to another network.
    pub(super) async fn close_project(&self, project: &str) {
        let (respond, response) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let Some(network) = state.networks.projects.remove(project) else { return };
            state.closing.retain(|(closing, _)| *closing != network);
            state.closing.push((network, respond));
        }
        self.changed.notify_one();
        let _closed_later = timeout(CLOSE_TIMEOUT, response).await;
    }

    /// The projects that have a network on this host, and their tasks.
    pub(super) fn projects(&self) -> (BTreeMap<String, ContainerNetwork>, ProjectTasks) {
        let state = self.state.lock();
        (state.networks.projects.clone(), state.project_tasks.values().flat_map(Clone::clone).collect())
    }

    /// Whether the firewall blocks the network of a project.
    pub(super) fn has_blocked_project(&self) -> bool {
        let networks = &self.state.lock().networks;
        networks.projects.values().any(|network| networks.blocked.contains(network))
    }

    /// Returns whether they have changed.
    pub(super) fn set_project_tasks(&self, agent: &AgentId, tasks: ProjectTasks) -> bool {
        let is_changed = self.state.lock().project_tasks.insert(agent.clone(), tasks.clone()) != Some(tasks);
        if is_changed {
            self.changed.notify_one();
        }
        is_changed
    }

    /// Call it before the proxy is started.
    pub(super) fn set_peer_address(&self, address: SocketAddr) {
        self.state.lock().peer_address = Some(address);
    }

    /// Whether the latest container that started in `network` could not reach the resolver.
    pub fn is_blocked(&self, network: ContainerNetwork) -> bool {
        self.state.lock().networks.blocked.contains(&network)
    }

    pub fn set_blocked(&self, network: ContainerNetwork, is_blocked: bool) {
        let blocked = &mut self.state.lock().networks.blocked;
        let is_changed = if is_blocked { blocked.insert(network) } else { blocked.remove(&network) };
        if is_changed {
            self.changed.notify_one();
        }
    }

    pub fn warn_once(&self, network: ContainerNetwork, failure: ResolverFailure) {
        let reason = reason(&failure);
        let address = Some(network.gateway).filter(|_| failure != ResolverFailure::NotPermitted);
        let mut state = self.state.lock();
        if state.warned.len() < WARNINGS_MAX && state.warned.insert((address, failure)) {
            let gateway = network.gateway;
            tracing::warn!(%gateway, reason, "containers cannot resolve names of apps, and keep Docker's name servers");
        }
    }

    /// Lets containers start without waiting for the resolver.
    pub(super) fn on_unavailable(&self) {
        let mut state = self.state.lock();
        state.status = ResolverStatus::Unavailable;
        state.waiting.clear();
    }

    /// Keeps the resolver of the running proxy up to date.
    pub(super) async fn run(&self, socket: &Path, firewall: &Firewall) -> Infallible {
        loop {
            let Err(error) = self.exchange(socket, firewall).await;
            tracing::debug!(%error, "lost the resolver for containers");
            // The proxy may be restarting, or be of a version without a resolver.
            sleep(RETRY_DELAY).await;
            self.on_unavailable();
        }
    }

    async fn exchange(&self, socket: &Path, firewall: &Firewall) -> io::Result<Infallible> {
        let mut resolver = Connection::local(UnixStream::connect(socket).await?);
        self.state.lock().status = ResolverStatus::Unconfirmed;
        let (mut has_catalog, mut tasks) = (false, None);
        loop {
            let update = self.next_update(has_catalog);
            has_catalog |= update.catalog.is_some();
            // A new container waits for its first answer. Its connections must then pass the barriers.
            if std::mem::replace(&mut tasks, update.project_tasks.clone()) != tasks && firewall.has_barriers()
            {
                let _logged = firewall.write().await;
            }
            let networks = update.networks.clone();
            resolver.send(&ResolverRequest::Apply(update)).await?;
            let Some(ResolverResponse::Applied(failures)) = resolver.receive().await? else {
                return Err(io::ErrorKind::UnexpectedEof.into());
            };
            self.on_applied(&networks, &failures).await;
            self.changed.notified().await;
        }
    }

    fn next_update(&self, has_catalog: bool) -> ResolverState {
        let mut state = self.state.lock();
        let mut networks = state.networks.served.clone();
        for (network, _) in &state.waiting {
            // A network may have been created again, with another size.
            networks.retain(|known| known.gateway != network.gateway);
            networks.insert(*network);
        }
        networks.retain(|network| state.closing.iter().all(|(closing, _)| closing != network));
        let feed = state.catalog.as_mut().filter(|_| !networks.is_empty());
        let catalog = feed.and_then(|feed| feed(!has_catalog));
        let tasks = state.project_tasks.values().flatten();
        let tasks = tasks.filter_map(|(task, address)| Some((task.clone(), (*address)?)));
        ResolverState {
            networks,
            catalog,
            ttl: state.ttl,
            projects: state.networks.projects.clone(),
            project_tasks: (!state.project_tasks.is_empty()).then(|| tasks.collect()),
            peer_address: state.peer_address,
        }
    }

    /// A network that failed is tried again only for the next container. Retries in the background would take the port from
    /// another name server while that restarts.
    async fn on_applied(
        &self,
        sent: &BTreeSet<ContainerNetwork>,
        failures: &BTreeMap<ContainerNetwork, ResolverFailure>,
    ) {
        let before = {
            let networks = &mut self.state.lock().networks;
            let served: BTreeSet<_> = sent.iter().copied().filter(|it| !failures.contains_key(it)).collect();
            networks.blocked.retain(|network| served.contains(network));
            std::mem::replace(&mut networks.served, served)
        };
        self.store().await;
        for (network, failure) in failures {
            if before.contains(network) && *failure != ResolverFailure::NoSuchAddress {
                let gateway = network.gateway;
                tracing::warn!(%gateway, ?failure, "lost the name server of running containers; restart their apps");
            }
        }
        let mut state = self.state.lock();
        state.status = ResolverStatus::Running;
        for (_, respond) in state.closing.extract_if(.., |(network, _)| !sent.contains(network)) {
            let _may_have_timed_out = respond.send(());
        }
        for (network, respond) in state.waiting.extract_if(.., |(network, _)| sent.contains(network)) {
            let _may_have_timed_out = respond.send(failures.get(&network).cloned());
        }
    }

    async fn store(&self) {
        let networks = {
            let mut state = self.state.lock();
            if state.stored == state.networks {
                return;
            }
            state.stored = state.networks.clone();
            checksummed_file::seal(&state.stored)
        };
        let file = self.file.clone();
        if let Err(error) = env::blocking(move || env::fs::write_atomic(&file, &networks?)).await {
            tracing::warn!(%error, path = %self.file.display(), "failed to record the networks of containers");
        }
    }
}

fn reason(failure: &ResolverFailure) -> String {
    let text = match failure {
        ResolverFailure::NotPermitted => {
            "no permission for port 53; run as root, or set the sysctl net.ipv4.ip_unprivileged_port_start=53"
        }
        ResolverFailure::PortInUse => {
            "port 53 is in use; stop the other program, or let it forward the zones consul and mesos to --dns"
        }
        ResolverFailure::NoSuchAddress => {
            "the gateway is not an address of this host; use an engine that runs as root on this host"
        }
        ResolverFailure::NotPrivate => {
            "other machines are in the same network; let their name server forward the zones consul and mesos to --dns"
        }
        ResolverFailure::Blocked => {
            "a firewall blocks port 53 of the gateway, so containers that have just started resolve no name at all; \
                 allow it, as with 'ufw allow in on docker0', or restart their apps"
        }
        ResolverFailure::Other(error) => return format!("{error}; see proxy.log in the data directory"),
    };
    text.to_owned()
}
