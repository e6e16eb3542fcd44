//! Keeps machines outside the cluster from the private host ports of containers, with a table of nftables.
//!
//! The engine forwards published ports in the kernel, past the proxy. The table filters before that, and stays while the
//! agent is down.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use ipnet::Ipv4Net;
use tokio::io::AsyncWriteExt as _;
use tokio::net::lookup_host;
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::ResolverClient;
use platformd_core::domain::fingerprint;
use platformd_core::protocol::ContainerNetwork;

/// Exists while the table may exist.
const MARKER_FILE: &str = "proxy.firewall";
/// How often names are resolved and the table is written again, in case it was deleted.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Longest wait for `nft`, and for all names together.
const TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_LOOKUPS: usize = 16;

/// What the table lets through to its ports, besides this host and the containers on Docker's default bridge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirewallRules {
    pub ports: BTreeSet<u16>,
    /// Of the cluster's hosts. `None` keeps those that the table has.
    pub addresses: Option<BTreeSet<IpAddr>>,
    pub networks: BTreeSet<ContainerNetwork>,
}

impl FirewallRules {
    /// One transaction for `nft -f`. Deletes the table if there are no ports.
    pub fn script(&self, table: &str) -> String {
        let table = format!("inet {table}");
        let mut script = format!("add table {table}\n");
        if self.ports.is_empty() {
            return format!("{script}delete table {table}\n");
        }
        let family = |is_v4: bool| {
            let addresses = self.addresses.as_ref()?.iter().filter(|address| address.is_ipv4() == is_v4);
            Some(addresses.map(ToString::to_string).collect::<Vec<_>>())
        };
        let sets = [
            ("private_ports", "inet_service", Some(self.ports.iter().map(ToString::to_string).collect())),
            ("hosts_v4", "ipv4_addr", family(true)),
            ("hosts_v6", "ipv6_addr", family(false)),
        ];
        for (set, kind, elements) in sets {
            let _ = writeln!(script, "add set {table} {set} {{ type {kind}; }}");
            let Some(elements) = elements else { continue };
            let _ = writeln!(script, "flush set {table} {set}");
            if !elements.is_empty() {
                let _ = writeln!(script, "add element {table} {set} {{ {} }}", elements.join(", "));
            }
        }
        // After connection tracking (-200), and before the engine changes the destination (-100).
        let _ = writeln!(script, "add chain {table} guard {{ type filter hook prerouting priority -150; }}");
        let _ = writeln!(script, "flush chain {table} guard");
        let networks = self.networks.iter().filter_map(|it| Ipv4Net::new(it.gateway, it.prefix_length).ok());
        let allowed = [
            "ct state established,related",
            "iifname { \"lo\", \"docker0\" }",
            "ip saddr @hosts_v4",
            "ip6 saddr @hosts_v6",
        ];
        for condition in allowed
            .map(str::to_owned)
            .into_iter()
            .chain(networks.map(|it| format!("ip saddr {}", it.trunc())))
        {
            let _ = writeln!(script, "add rule {table} guard {condition} accept");
        }
        let private = "meta l4proto { tcp, udp } th dport @private_ports fib daddr type local";
        format!("{script}add rule {table} guard {private} drop\n")
    }
}

pub(super) struct Firewall {
    marker: PathBuf,
    /// Differs between the agents of one machine.
    table: String,
    resolver: Arc<ResolverClient>,
    state: Mutex<FirewallState>,
    /// Held while `nft` runs, so that older rules cannot replace newer ones.
    writing: tokio::sync::Mutex<()>,
    changed: Notify,
}

#[derive(Default)]
struct FirewallState {
    /// `None` until the agent has loaded its tasks.
    ports: Option<BTreeSet<u16>>,
    /// Names and addresses. `None` until the leader has sent them.
    hosts: Option<Vec<String>>,
    addresses: Option<BTreeSet<IpAddr>>,
}

impl Firewall {
    pub(super) fn new(dir: &Path, resolver: Arc<ResolverClient>) -> Self {
        let table = format!("platformd_{:x}", fingerprint(dir.as_os_str().as_encoded_bytes()));
        let (state, writing, changed) = Default::default();
        Self { marker: dir.join(MARKER_FILE), table, resolver, state, writing, changed }
    }

    fn state(&self) -> MutexGuard<'_, FirewallState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_ports(&self, ports: BTreeSet<u16>) {
        if self.state().ports.replace(ports.clone()) != Some(ports) {
            self.changed.notify_one();
        }
    }

    pub(super) fn set_hosts(&self, hosts: Vec<String>) {
        self.state().hosts = Some(hosts);
        self.changed.notify_one();
    }

    /// Keeps the table up to date.
    pub(super) async fn run(&self) -> Infallible {
        let mut resolved = BTreeMap::new();
        let mut last_error = None;
        loop {
            let hosts = self.state().hosts.clone();
            if let Some(hosts) = hosts {
                resolve(hosts, &mut resolved).await;
                self.state().addresses = Some(resolved.values().flatten().copied().collect());
            }
            let error = self.write().await.err().map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(error, "failed to update the firewall of private ports");
            }
            last_error = error;
            tokio::select! {
                () = self.changed.notified() => {}
                () = sleep(REFRESH_INTERVAL) => {}
            }
        }
    }

    /// Writes the current rules to the kernel.
    pub(super) async fn write(&self) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let rules = {
            let state = self.state();
            let Some(ports) = state.ports.clone() else { return Ok(()) };
            FirewallRules { ports, addresses: state.addresses.clone(), networks: self.resolver.networks() }
        };
        match (rules.ports.is_empty(), self.marker.exists()) {
            (true, false) => return Ok(()),
            (false, false) => std::fs::write(&self.marker, &self.table)?,
            (_, true) => {}
        }
        timeout(TIMEOUT, run_nft(&rules.script(&self.table))).await??;
        if rules.ports.is_empty() { std::fs::remove_file(&self.marker) } else { Ok(()) }
    }
}

/// A name that cannot be resolved in time keeps its earlier addresses.
async fn resolve(hosts: Vec<String>, resolved: &mut BTreeMap<String, Vec<IpAddr>>) {
    let mut earlier = std::mem::take(resolved);
    let mut names = Vec::new();
    for host in hosts {
        let addresses = if let Ok(address) = host.parse() {
            vec![address]
        } else {
            names.push(host.clone());
            earlier.remove(&host).unwrap_or_default()
        };
        resolved.insert(host, addresses);
    }
    let look_up = |name: String| async move {
        let addresses = lookup_host((name.as_str(), 0)).await.ok()?.map(|address| address.ip()).collect();
        Some((name, addresses))
    };
    let mut lookups = stream::iter(names).map(look_up).buffer_unordered(CONCURRENT_LOOKUPS);
    let all = async {
        while let Some(found) = lookups.next().await {
            resolved.extend(found);
        }
    };
    let _may_be_incomplete = timeout(TIMEOUT, all).await;
}

async fn run_nft(script: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let spawned = command.kill_on_drop(true).spawn();
    let mut process = spawned.map_err(|error| io::Error::other(format!("cannot run nft: {error}")))?;
    if let Some(mut input) = process.stdin.take() {
        let _reported_by_status = input.write_all(script.as_bytes()).await;
    }
    let output = process.wait_with_output().await?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("nft failed: {}", errors.lines().next().unwrap_or("no message"))))
}
