//! The chains of the firewall's table that concern projects and VIPs.
//!
//! A container reaches other hosts with the address of its own host, which their private ports accept. So the host of
//! the container has to keep it from the private ports of other projects.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use tokio::time::Instant;

use super::barriers::Barriers;
use super::direct_routes::{DirectRoute, DirectRoutes, Target, TcpPath};
use platformd_base::env::bridges::PROJECT_BRIDGE_PREFIX;
use platformd_core::domain::PROJECT_ADDRESSES;
use platformd_core::domain::dcos::VIP_ADDRESSES;
use platformd_core::protocol::{ProjectTask, RESOLVER_PORT};

/// Packets are redirected to this port of the gateway in order to be refused. Older kernels cannot refuse them before routing,
/// where the blackhole route discards them.
const REFUSAL_PORT: u16 = 9;

/// The name of a project's network on this host, and of its bridge. `dir` is the directory of the proxy.
pub fn project_bridge(dir: &Path, project: &str) -> String {
    let text = [dir.as_os_str().as_encoded_bytes(), b"\0", project.as_bytes()].concat();
    let digest = ring::digest::digest(&ring::digest::SHA256, &text);
    // The name of an interface has at most 15 bytes.
    let id = hex::encode(digest.as_ref().get(..6).unwrap_or_default());
    format!("{PROJECT_BRIDGE_PREFIX}{id}")
}

/// The private ports of an app of a project, as the leader has sent them.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct ProjectPorts {
    pub(super) service_ports: Vec<u16>,
    pub(super) tasks: Vec<ProjectTask>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectRules {
    /// The bridges of this host's projects, each with the private ports of its project.
    pub bridges: BTreeMap<String, ClosedPorts>,
    /// The private ports of all projects.
    pub closed: ClosedPorts,
    /// Keeps the closed ports that the table has, because the agent does not know them yet.
    pub keeps_closed: bool,
    /// The addresses of the cluster's machines. Empty unless there are closed service ports.
    pub machines: BTreeSet<IpAddr>,
    /// The other bridges of containers on this host.
    pub other_bridges: BTreeSet<String>,
    /// `None` if the kernel lacks what they need.
    pub direct: Option<DirectRoutes>,
    /// By bridge. `None` keeps those that the table has, because the agent does not know the apps yet.
    pub barriers: Option<BTreeMap<String, Barriers>>,
    /// Rules that translate the addresses of VIPs.
    pub vips: Vec<String>,
}

/// The rules for direct routes, by chain.
#[derive(Default)]
struct DirectRules {
    zones: Vec<String>,
    redirect: Vec<String>,
    forward: Vec<String>,
    refusals: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClosedPorts {
    /// On all machines. The proxy guards those of this one.
    pub service_ports: BTreeSet<u16>,
    pub host_ports: BTreeSet<(IpAddr, u16)>,
    /// Host ports of this machine, on any of its addresses.
    pub local_ports: BTreeSet<u16>,
}

impl ClosedPorts {
    /// The conditions of nftables that match packets to these ports.
    pub(super) fn conditions(&self, machines: &BTreeSet<IpAddr>) -> Vec<String> {
        let mut all = Vec::new();
        all.extend(
            set(self.local_ports.iter()).map(|ports| format!("th dport {ports} fib daddr type local")),
        );
        for (family, is_v4) in [("ip", true), ("ip6", false)] {
            let machines = set(machines.iter().filter(|it| it.is_ipv4() == is_v4));
            let services = machines.zip(set(self.service_ports.iter()));
            all.extend(
                services.map(|(machines, ports)| format!("{family} daddr {machines} th dport {ports}")),
            );
            let pairs = self.host_ports.iter().filter(|(address, _)| address.is_ipv4() == is_v4);
            let pairs = set(pairs.map(|(address, port)| format!("{address} . {port}")));
            all.extend(pairs.map(|pairs| format!("{family} daddr . th dport {pairs}")));
        }
        all.iter().map(|condition| format!("meta l4proto {{ tcp, udp }} {condition}")).collect()
    }
}

impl ProjectRules {
    pub(super) fn is_empty(&self) -> bool {
        self.bridges.is_empty()
            && self.closed == ClosedPorts::default()
            && !self.keeps_closed
            && self.vips.is_empty()
    }

    /// Commands for `nft -f`. `table` includes the family.
    pub(super) fn script(&self, table: &str) -> String {
        let mut script = String::new();
        let DirectRules { zones, mut redirect, mut forward, refusals } = self
            .direct
            .as_ref()
            .map(|routes| self.direct_rules(routes, table, &mut script))
            .unwrap_or_default();
        // A chain without rules is deleted, so that a host without projects needs no support for NAT.
        let mut chain = |name: &str, hook: &str, rules: Vec<String>| {
            let _ = writeln!(
                script,
                "add chain {table} {name}\nflush chain {table} {name}\ndelete chain {table} {name}"
            );
            if !rules.is_empty() {
                let _ = writeln!(script, "add chain {table} {name} {{ {hook}; }}");
            }
            for rule in rules {
                let _ = writeln!(script, "add rule {table} {name} {rule}");
            }
        };
        for bridge in self.bridges.keys() {
            let by_name = format!("iifname \"{bridge}\" ip daddr {PROJECT_ADDRESSES}");
            redirect.push(format!("{by_name} meta l4proto tcp redirect to :{RESOLVER_PORT}"));
            forward.push(format!("{by_name} reject"));
            // Only published ports lead into the network. Not every engine sees to that.
            let from_outside = format!("oifname \"{bridge}\" iifname != \"{bridge}\"");
            forward.push(format!("{from_outside} ct state new ct status & dnat == 0 drop"));
        }
        // Before connection tracking (-200).
        chain("project_zones", "type filter hook prerouting priority -300", zones);
        chain("project_refusals", "type filter hook input priority -10", refusals);
        // Before the engine changes the destination (-100).
        chain("project_names", "type nat hook prerouting priority -110", redirect);
        chain("project_bridges", "type filter hook forward priority -10", forward);
        if !self.keeps_closed {
            chain("project_ports", "type filter hook prerouting priority -140", self.isolation());
            let others =
                Vec::from_iter(self.vips.first().map(|_| format!("ip daddr {VIP_ADDRESSES} reject")));
            for (name, translation, filter) in
                [("vips", "prerouting", "forward"), ("host_vips", "output", "output")]
            {
                chain(name, &format!("type nat hook {translation} priority -110"), self.vips.clone());
                chain(
                    &format!("{name}_refused"),
                    &format!("type filter hook {filter} priority -10"),
                    others.clone(),
                );
            }
        }
        if let Some(barriers) = &self.barriers {
            let rules = barriers.iter().flat_map(|(bridge, it)| it.rules(bridge, &self.machines)).collect();
            chain("project_barriers", "type filter hook prerouting priority -145", rules);
        }
        script
    }

    /// Adds the objects that the rules refer to to `script`.
    fn direct_rules(&self, routes: &DirectRoutes, table: &str, script: &mut String) -> DirectRules {
        // By default, the kernel forgets a connection a minute after one side has stopped sending.
        let policy = "protocol tcp; l3proto ip; policy = { close_wait: 3600, fin_wait: 3600 };";
        let _ = writeln!(script, "add ct timeout {table} half_closed {{ {policy} }}");
        let _ = writeln!(script, "add set {table} starting {{ type ipv4_addr; flags timeout; }}");
        let _ = writeln!(script, "flush set {table} starting");
        let was_by_name = format!("ct original ip daddr {PROJECT_ADDRESSES}");
        let is_refusal = "tcp flags & rst == rst tcp sequence 0 ct direction reply";
        let mut rules = DirectRules {
            zones: vec!["meta l4proto tcp accept".to_owned()],
            redirect: vec![format!(
                "ip daddr {PROJECT_ADDRESSES} meta l4proto tcp ct timeout set \"half_closed\""
            )],
            forward: vec![
                format!("{is_refusal} ip saddr @starting {was_by_name} drop"),
                "ct state established accept".to_owned(),
            ],
            refusals: vec![format!("th dport {REFUSAL_PORT} {was_by_name} reject")],
        };
        for (app, DirectRoute { bridge, tcp, target }) in routes {
            let to_app = format!("iifname \"{bridge}\" ip daddr {}", app.project_address());
            match tcp {
                TcpPath::Wait => rules.redirect.push(format!("{to_app} drop")),
                TcpPath::Refuse => {
                    rules.redirect.push(format!("{to_app} meta l4proto tcp redirect to :{REFUSAL_PORT}"));
                }
                TcpPath::Target | TcpPath::Proxy => {}
            }
            let Some(Target { address, starting_until, .. }) = target else { continue };
            let protocols = if *tcp == TcpPath::Target { "" } else { "meta l4proto != tcp" };
            // A container that is sent to itself would get no reply.
            rules.redirect.push(format!("{to_app} ip saddr != {address} {protocols} dnat ip to {address}"));
            // Another zone for each target, or a steady sender would stay with the previous one.
            rules.zones.push(format!("{to_app} ct original zone set {}", address.to_bits() & 0xffff));
            if let millis @ 1.. = starting_until.saturating_duration_since(Instant::now()).as_millis() {
                let _ = writeln!(
                    script,
                    "add element {table} starting {{ {address} timeout {}s }}",
                    millis.div_ceil(1000)
                );
            }
        }
        for bridge in self.bridges.keys() {
            let from = format!("iifname \"{bridge}\"");
            rules.redirect.push(format!(
                "{from} ip daddr {PROJECT_ADDRESSES} meta l4proto udp redirect to :{REFUSAL_PORT}"
            ));
            // Such a packet keeps the server's own address, and the client would reset the connection.
            rules.forward.push(format!("{from} oifname \"{bridge}\" meta l4proto tcp ct state invalid drop"));
        }
        rules
    }

    fn isolation(&self) -> Vec<String> {
        let closed = self.closed.conditions(&self.machines);
        let bridges =
            set(self.other_bridges.iter().chain(self.bridges.keys()).map(|name| format!("\"{name}\"")));
        let Some(bridges) = bridges.filter(|_| !closed.is_empty()) else { return Vec::new() };
        let mut rules = vec!["ct state established,related accept".to_owned()];
        for (bridge, own) in &self.bridges {
            let own = own.conditions(&self.machines);
            rules.extend(own.iter().map(|condition| format!("iifname \"{bridge}\" {condition} accept")));
        }
        rules.extend(closed.iter().map(|condition| format!("iifname {bridges} {condition} drop")));
        rules
    }
}

/// `None` if it would be empty, which nftables does not allow.
pub(super) fn set(elements: impl Iterator<Item = impl ToString>) -> Option<String> {
    let elements: Vec<String> = elements.map(|it| it.to_string()).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}
