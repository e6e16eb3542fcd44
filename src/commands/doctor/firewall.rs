//! Finds the rules that ufw or firewalld lack for the servers of this machine.

use std::fmt;
use std::process::Command;

use super::visitors::{PublishedPort, check_published};
use super::{Check, Finding, Setup};
use crate::agent::host::resources;
use crate::agent::stored_peer_port;
use crate::domain::{Address, SERVICE_PORTS};
use crate::settings::{AgentSettings, Runtime};

const CHECK: Check = Check("firewall");
/// Stands for the addresses of the cluster's machines in a rule.
const NETWORK: &str = "CLUSTER_NETWORK";

/// TCP ports that others connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Needed {
    ports: (u16, u16),
    /// Whether only the cluster's machines need them.
    is_internal: bool,
}

/// What a firewall lets in from anybody. It cannot be known here whether a rule has the right sources.
#[derive(Debug, Default)]
struct Allowed {
    ports: Vec<(u16, u16)>,
    /// A rule admits some network to all ports.
    has_trusted_network: bool,
    has_bridge: bool,
    has_project_bridges: bool,
}

impl Allowed {
    fn lacks(&self, needed: &Needed) -> bool {
        let (first, last) = needed.ports;
        let is_covered =
            (first..=last).all(|port| self.ports.iter().any(|(from, to)| (*from..=*to).contains(&port)));
        !(is_covered || (needed.is_internal && self.has_trusted_network))
    }

    /// Adds `80,443/tcp`, `10000:20000` or `10000-20000/tcp`, and ignores other words.
    fn add(&mut self, word: &str) {
        let range = |text: &str| {
            let (first, last) = text.split_once([':', '-']).unwrap_or((text, text));
            first.parse().ok().zip(last.parse().ok())
        };
        self.ports.extend(word.trim_end_matches("/tcp").split(',').filter_map(range));
    }
}

struct Range((u16, u16), char);

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self((first, last), separator) = self;
        if first == last { write!(f, "{first}") } else { write!(f, "{first}{separator}{last}") }
    }
}

/// Empty without an active firewall. `published` is `None` if the cluster could not be asked.
pub(super) fn check(setup: &Setup, published: Option<&[PublishedPort]>) -> Vec<Finding> {
    let needed = needed_ports(setup);
    if needed.is_empty() {
        return Vec::new();
    }
    let is_root = rustix::process::geteuid().is_root();
    let unknown = |name: &str| {
        CHECK.not_checked(format!("cannot read the rules of {name}"), "run this command as root")
    };
    let mut findings = Vec::new();
    match output("ufw", &["status", "verbose"]) {
        Some(Ok(status)) => {
            if let Some(allowed) = parse_ufw(&status) {
                findings.push(finding("ufw", &ufw_rules(&allowed, &needed, setup)));
                findings.extend(check_published("ufw", published, |port| {
                    (!port.is_open_in_ufw(&status)).then(|| format!("ufw allow {port}"))
                }));
            }
        }
        Some(Err(())) if !is_root => findings.push(unknown("ufw")),
        _ => {}
    }
    match output("firewall-cmd", &["--list-all"]) {
        Some(Ok(zone)) => {
            let sources = output("firewall-cmd", &["--zone=trusted", "--list-sources"]).and_then(Result::ok);
            let allowed = parse_firewalld(&zone, &sources.unwrap_or_default());
            findings.push(finding("firewalld", &firewalld_rules(&allowed, &needed)));
            findings.extend(check_published("firewalld", published, |port| {
                let ports_of =
                    |name: &str| output("firewall-cmd", &[&format!("--info-service={name}")])?.ok();
                let rule = format!("firewall-cmd --add-port={port}");
                (!port.is_open_in_firewalld(&zone, ports_of)).then(|| format!("{rule}; {rule} --permanent"))
            }));
        }
        Some(Err(())) if !is_root => findings.push(unknown("firewalld")),
        _ => {}
    }
    findings
}

/// `None` if the program is not installed.
fn output(program: &str, arguments: &[&str]) -> Option<Result<String, ()>> {
    let run = |path: &str| Command::new(path).args(arguments).env("LC_ALL", "C").output();
    let output = run(program).or_else(|_| run(&format!("/usr/sbin/{program}"))).ok()?;
    Some(if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(())
    })
}

fn needed_ports(setup: &Setup) -> Vec<Needed> {
    let listening = |address: &Address, is_internal| {
        (!address.is_loopback()).then(|| Needed { ports: (address.port(), address.port()), is_internal })
    };
    let mut needed = Vec::new();
    if let Some(master) = &setup.master {
        let api = master.https.iter().map(|https| &https.address).chain(&master.http);
        needed.extend(
            api.filter_map(|address| listening(&address.listen, false))
                .chain(listening(&master.cluster, true)),
        );
    }
    if let Some(agent) = setup.agent.as_ref().filter(|agent| !agent.masters.iter().all(Address::is_loopback))
    {
        let ingress =
            agent.ingress.http.iter().chain(&agent.ingress.https).filter(|it| !it.ip().is_loopback());
        needed.extend(ingress.map(|it| Needed { ports: (it.port(), it.port()), is_internal: false }));
        needed.extend(listening(&agent.http, true));
        let peer_port =
            agent.peer_port.or_else(|| stored_peer_port(&agent.data_dir)).filter(|_| runs_projects(setup));
        needed.extend(peer_port.map(|port| Needed { ports: (port, port), is_internal: true }));
        let service_ports = setup.master.as_ref().map_or(SERVICE_PORTS, |master| master.service_ports);
        let host_ports =
            agent.resources.ports.clone().or_else(|| Some(resources::measure("/".as_ref()).ok()?.ports));
        let ranges = agent.proxy.map(|_| service_ports).into_iter();
        let ranges = ranges.chain(host_ports.iter().flat_map(|ports| ports.ranges().iter().copied()));
        needed.extend(ranges.map(|ports| Needed { ports, is_internal: true }));
    }
    needed
}

fn runs_projects(setup: &Setup) -> bool {
    let has_containers = |agent: &&AgentSettings| agent.runtime != Runtime::Process;
    setup.agent.as_ref().filter(has_containers).is_some_and(|agent| agent.proxy.is_some())
}

fn finding(name: &str, rules: &[String]) -> Finding {
    if rules.is_empty() {
        return CHECK.ok(format!("{name} lets the ports of platformd in"));
    }
    let note = if rules.iter().any(|rule| rule.contains(NETWORK)) {
        format!(", where {NETWORK} has all machines of the cluster, such as 10.0.0.0/24")
    } else {
        String::new()
    };
    CHECK.warning(format!("{name} blocks ports of platformd"), format!("run '{}'{note}", rules.join("; ")))
}

/// Reads `ufw status verbose`. `None` if ufw is not active.
fn parse_ufw(status: &str) -> Option<Allowed> {
    status.lines().find(|line| *line == "Status: active")?;
    if status.lines().any(|line| line.starts_with("Default: allow (incoming)")) {
        return Some(Allowed {
            ports: vec![(0, u16::MAX)],
            has_trusted_network: true,
            has_bridge: true,
            has_project_bridges: true,
        });
    }
    let mut allowed = Allowed::default();
    for (to, _) in status
        .lines()
        .filter_map(|line| line.split_once(" ALLOW IN").or_else(|| line.split_once(" LIMIT IN")))
    {
        match to.split_whitespace().collect::<Vec<_>>().as_slice() {
            [.., "on", "docker0"] => allowed.has_bridge |= to.starts_with("Anywhere"),
            [.., "on", "pd-+"] => allowed.has_project_bridges |= to.starts_with("Anywhere"),
            ["Anywhere", ..] => allowed.has_trusted_network = true,
            words => words.iter().for_each(|word| allowed.add(word)),
        }
    }
    Some(allowed)
}

fn ufw_rules(allowed: &Allowed, needed: &[Needed], setup: &Setup) -> Vec<String> {
    let ports = |is_internal: bool| {
        let missing = needed.iter().filter(|it| it.is_internal == is_internal && allowed.lacks(it));
        let missing: Vec<String> = missing.map(|it| Range(it.ports, ':').to_string()).collect();
        (!missing.is_empty()).then(|| missing.join(","))
    };
    // Containers use the name server and the service ports of their host.
    let has_containers = setup.agent.as_ref().is_some_and(|agent| agent.runtime != Runtime::Process);
    let rules = [
        ports(false).map(|ports| format!("ufw allow {ports}/tcp")),
        ports(true).map(|ports| format!("ufw allow from {NETWORK} to any port {ports} proto tcp")),
        (has_containers && !allowed.has_bridge).then(|| "ufw allow in on docker0".to_owned()),
        (runs_projects(setup) && !allowed.has_project_bridges).then(|| "ufw allow in on pd-+".to_owned()),
    ];
    rules.into_iter().flatten().collect()
}

/// Reads `firewall-cmd --list-all`, and the sources of the zone `trusted`. Docker gives its bridges a zone of their own.
fn parse_firewalld(zone: &str, trusted_sources: &str) -> Allowed {
    let mut allowed =
        Allowed { has_trusted_network: !trusted_sources.trim().is_empty(), ..Allowed::default() };
    for (key, values) in zone.lines().filter_map(|line| line.trim().split_once(':')) {
        for value in values.split_whitespace() {
            allowed.add(match (key, value) {
                ("target", "ACCEPT") => "0-65535",
                ("services", "http") => "80",
                ("services", "https") => "443",
                ("ports", ports) => ports,
                _ => "",
            });
        }
    }
    allowed
}

fn firewalld_rules(allowed: &Allowed, needed: &[Needed]) -> Vec<String> {
    let (internal, public): (Vec<&Needed>, Vec<&Needed>) =
        needed.iter().filter(|it| allowed.lacks(it)).partition(|it| it.is_internal);
    let ports: String = public.iter().map(|it| format!(" --add-port={}/tcp", Range(it.ports, '-'))).collect();
    let rules = [
        (!public.is_empty()).then(|| format!("firewall-cmd --permanent{ports}")),
        (!internal.is_empty())
            .then(|| format!("firewall-cmd --permanent --zone=trusted --add-source={NETWORK}")),
        (public.len() + internal.len() > 0).then(|| "firewall-cmd --reload".to_owned()),
    ];
    rules.into_iter().flatten().collect()
}
