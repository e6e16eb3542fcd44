//! Checks the ports of this machine's servers, their encryption, and DNS for tasks.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use super::{Check, Finding, Setup};
use crate::agent::stored_direct_obstacle;
use crate::domain::Address;
use crate::env::process::owner_of_port;
use crate::settings::{AgentSettings, MasterSettings, source_address};

const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// A DNS header without a question. A server responds with an error.
const DNS_PROBE: [u8; 12] = [0; 12];

pub(super) fn check(setup: &Setup) -> Vec<Finding> {
    let mut listeners = Vec::new();
    if let Some(master) = &setup.master {
        listeners.extend(master.https.iter().map(|https| ("master", "https", &https.address.listen)));
        listeners.extend(master.http.iter().map(|http| ("master", "http", &http.listen)));
        listeners.push(("master", "cluster", &master.cluster));
    }
    listeners.extend(setup.agent.iter().map(|agent| ("agent", "http", &agent.http)));
    let is_set_up = setup.file.is_some();
    let mut findings: Vec<Finding> =
        listeners.into_iter().map(|(server, key, address)| port(server, key, address, is_set_up)).collect();
    findings.extend(addresses(setup));
    findings.extend(setup.configured_master().map(encryption));
    findings.extend(setup.agent.iter().map(|agent| dns(agent, is_set_up)));
    findings.extend(setup.agent.iter().filter_map(|agent| stored_direct_obstacle(&agent.data_dir)).map(|reason| {
        Check("projects").warning(
            format!("all their connections pass the proxy, which is slower and carries no UDP: {reason}"),
            "use a kernel with br_netfilter and a current nft, and let the firewall forward from pd-* to pd-*",
        )
    }));
    findings
}

fn port(server: &str, key: &str, address: &Address, is_set_up: bool) -> Finding {
    let (check, what) = (Check("ports"), format!("{address} ({key} of the {server})"));
    let other_port = format!("choose another address with '{key}' in [{server}]");
    match TcpListener::bind(address.as_str()) {
        Ok(_) if is_set_up => check.problem(
            format!("nothing listens on {what}"),
            format!("run 'systemctl start platformd-{server}'"),
        ),
        Ok(_) => check.ok(format!("{what} is free")),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => match owner_of_port(address.port()) {
            Some((name, _)) if is_platformd(&name) => check.ok(format!("platformd listens on {what}")),
            Some((name, pid)) => check
                .problem(format!("{name}, process {pid}, has {what}"), format!("stop it, or {other_port}")),
            None => check.not_checked(format!("an unknown process has {what}"), "run this command as root"),
        },
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            check.not_checked(format!("cannot try {what}: {error}"), "run this command as root")
        }
        Err(error) => check.problem(format!("cannot listen on {what}: {error}"), other_port),
    }
}

/// Whether the machine has the IP addresses at which others look for it.
fn addresses(setup: &Setup) -> Vec<Finding> {
    let of_master = setup.master.iter().map(|master| master.advertise_cluster.host());
    let hosts = of_master.chain(setup.agent.iter().filter_map(|agent| agent.hostname.as_deref()));
    let addresses: BTreeSet<IpAddr> = hosts.filter_map(|host| host.parse().ok()).collect();
    let finding = |address: IpAddr| {
        match source_address((address, 9)) == Some(address) {
        true => Check("address").ok(format!("this machine has {address}")),
        false => Check("address").warning(
            format!("others look for this machine at {address}, which it does not have"),
            "unless a router forwards that address, repeat 'platformd init' or 'platformd join' with --address",
        ),
    }
    };
    addresses.into_iter().filter(|address| !address.is_loopback()).map(finding).collect()
}

/// The binary may have another name.
fn is_platformd(process_name: &str) -> bool {
    let own_name = crate::env::proc_files::process_name(std::process::id().cast_signed());
    process_name.starts_with("platformd") || own_name.as_deref() == Some(process_name)
}

fn encryption(master: &MasterSettings) -> Finding {
    let check = Check("plain HTTP");
    if master.cluster_secret_file.is_none() && !master.cluster.is_loopback() {
        let message = format!("anybody who reaches {} can join, and nothing is encrypted", master.cluster);
        return check.warning(message, "set cluster-secret-file on all masters and agents");
    }
    match master.http.as_ref().map(|http| &http.listen) {
        Some(address) if !address.is_loopback() => check.warning(
            format!("passwords and tokens reach {address} unencrypted"),
            format!("set https, and http = \"127.0.0.1:{}\" or \"off\"", address.port()),
        ),
        Some(_) => check.ok("is on loopback only"),
        None => check.ok("is off"),
    }
}

fn dns(agent: &AgentSettings, is_set_up: bool) -> Finding {
    let check = Check("DNS");
    let Some(dns) = &agent.dns else {
        return check.warning("tasks cannot resolve the names of apps", "remove dns = \"off\" from [agent]");
    };
    if dns.has_resolver && agent.proxy.is_none() {
        let message = "containers cannot resolve the names of apps, because their name server is the proxy";
        return check.warning(message, "remove proxy = \"off\" from [agent], or set dns-for-tasks");
    }
    if dns.has_resolver && is_port_53_taken_everywhere() {
        return check.warning(
            "another name server has port 53 on all addresses, so containers cannot resolve the names of apps",
            "let it listen on single addresses; for dnsmasq, set bind-interfaces",
        );
    }
    if !is_set_up {
        return check.ok("no other name server has port 53 on all addresses");
    }
    match probe(dns.address) {
        Ok(()) => check.ok(format!("a name server for apps answers at {}", dns.address)),
        Err(error) => check.problem(
            format!("no name server answers at {}: {error}", dns.address),
            "start the agent; its log says why it cannot listen there",
        ),
    }
}

fn is_port_53_taken_everywhere() -> bool {
    let mut sockets = [procfs::net::udp(), procfs::net::udp6()].into_iter().flatten().flatten();
    sockets.any(|socket| socket.local_address.ip().is_unspecified() && socket.local_address.port() == 53)
}

fn probe(server: SocketAddr) -> io::Result<()> {
    let (any, loopback): (IpAddr, IpAddr) = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::LOCALHOST.into()),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((if server.ip() == any { loopback } else { server.ip() }, server.port()))?;
    socket.set_read_timeout(Some(DNS_TIMEOUT))?;
    socket.send(&DNS_PROBE)?;
    socket.recv(&mut [0; DNS_PROBE.len()]).map(drop)
}
