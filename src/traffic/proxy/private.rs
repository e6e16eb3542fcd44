//! Who may use private service ports: this host, its containers, the other hosts of the cluster, and trusted networks.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use ipnet::{IpNet, Ipv4Net};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use platformd_base::env;
use platformd_core::protocol::ContainerNetwork;

/// How long the addresses of a host's name are used, and when a failed lookup is repeated.
const RESOLVED_TIME: Duration = Duration::from_secs(300);
const LOOKUP_RETRY: Duration = Duration::from_secs(10);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_LOOKUPS_MAX: usize = 8;
const BRIDGES_TIME: Duration = Duration::from_secs(2);

/// The addresses of each host, by its name or address. A trusted network is listed without any.
pub type HostAddresses = BTreeMap<String, Vec<IpAddr>>;

#[derive(Default)]
pub struct PrivateClients {
    state: Mutex<State>,
    is_resolving: AtomicBool,
}

#[derive(Default)]
struct State {
    hosts: HostAddresses,
    /// When to look up the hosts that have names.
    lookups: BTreeMap<String, Instant>,
    /// All addresses in `hosts`.
    addresses: HashSet<IpAddr>,
    /// All networks in `hosts`.
    trusted: Vec<IpNet>,
    /// The networks that the agent has named. It names none if containers use another name server.
    networks: BTreeSet<ContainerNetwork>,
    /// The project of each network that has one.
    projects: BTreeMap<ContainerNetwork, String>,
    bridges: Vec<Ipv4Net>,
    bridges_read_at: Option<Instant>,
}

impl State {
    fn index(&mut self) {
        self.addresses = self.hosts.values().flatten().map(IpAddr::to_canonical).collect();
        self.trusted = self.hosts.keys().filter_map(|host| host.parse().ok()).collect();
    }
}

impl PrivateClients {
    /// The port of a `project` accepts no containers besides those of the project.
    pub fn contains(&self, client: IpAddr, project: Option<&str>) -> bool {
        let client = client.to_canonical();
        let is_known = || {
            let state = self.state.lock();
            if state.networks.iter().any(|network| network.contains(client))
                || matches!(client, IpAddr::V4(client) if state.bridges.iter().any(|it| it.contains(&client)))
            {
                let own = || state.projects.iter().find(|(network, _)| network.contains(client));
                return project.is_none_or(|project| own().is_some_and(|(_, own)| own == project));
            }
            state.addresses.contains(&client) || state.trusted.iter().any(|network| network.contains(&client))
        };
        client.is_loopback() || is_known() || is_own_address(client)
    }

    pub fn set_networks(
        &self,
        networks: BTreeSet<ContainerNetwork>,
        projects: BTreeMap<ContainerNetwork, String>,
    ) {
        let mut state = self.state.lock();
        (state.networks, state.projects) = (networks, projects);
    }

    /// Names that were known before keep their addresses. Others have none until [`PrivateClients::refresh`].
    pub fn set_hosts(&self, hosts: Vec<String>) {
        let mut state = self.state.lock();
        let (mut known, mut lookups) = (std::mem::take(&mut state.hosts), std::mem::take(&mut state.lookups));
        for host in hosts.into_iter().collect::<BTreeSet<_>>() {
            let addresses = if let Ok(address) = host.parse() {
                vec![address]
            } else if host.parse::<IpNet>().is_ok() {
                Vec::new()
            } else {
                state.lookups.insert(host.clone(), lookups.remove(&host).unwrap_or_else(Instant::now));
                known.remove(&host).unwrap_or_default()
            };
            state.hosts.insert(host, addresses);
        }
        state.index();
    }

    pub fn hosts(&self) -> HostAddresses {
        self.state.lock().hosts.clone()
    }

    /// Takes the addresses that the previous proxy has found, so that no host is refused until they are looked up again.
    pub fn inherit(&self, hosts: HostAddresses) {
        let names = hosts.keys().cloned().collect();
        self.state.lock().hosts = hosts;
        self.set_hosts(names);
    }

    /// Reads the bridges of this host, and starts the lookups that are due. Needed only while a port is private.
    pub fn refresh(self: &Arc<Self>) {
        let now = Instant::now();
        if self.state.lock().bridges_read_at.is_none_or(|at| now >= at + BRIDGES_TIME) {
            let bridges = env::bridges::container_bridges().into_iter().map(|(_, network)| network).collect();
            let mut state = self.state.lock();
            (state.bridges, state.bridges_read_at) = (bridges, Some(now));
        }
        let due: Vec<String> = self
            .state
            .lock()
            .lookups
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(it, _)| it.clone())
            .collect();
        if due.is_empty() || self.is_resolving.swap(true, Ordering::Relaxed) {
            return;
        }
        let clients = Arc::clone(self);
        env::spawn(async move {
            let hosts = futures_util::stream::iter(due);
            hosts.for_each_concurrent(CONCURRENT_LOOKUPS_MAX, |host| clients.look_up(host)).await;
            clients.state.lock().index();
            clients.is_resolving.store(false, Ordering::Relaxed);
        });
    }

    /// A host keeps its addresses if the lookup fails.
    async fn look_up(&self, host: String) {
        let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host.clone(), 0))).await;
        let mut state = self.state.lock();
        let Some(due) = state.lookups.get_mut(&host) else { return };
        let Ok(Ok(found)) = found else {
            *due = Instant::now() + LOOKUP_RETRY;
            return;
        };
        *due = Instant::now() + RESOLVED_TIME;
        let addresses: Vec<IpAddr> = found.map(|address| address.ip().to_canonical()).collect();
        state.addresses.extend(&addresses);
        state.hosts.insert(host, addresses);
    }
}

/// The kernel reaches only its own addresses from themselves. No packet is sent. A successful `bind` would prove nothing,
/// since hosts with a floating address allow any.
fn is_own_address(address: IpAddr) -> bool {
    let source = || {
        let socket = UdpSocket::bind((unspecified(address), 0))?;
        socket.connect((address, 1))?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == address)
}

/// The wildcard address of the same family.
pub fn unspecified(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}
