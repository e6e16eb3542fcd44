//! Finds the records of a name in the service catalog.
//!
//! Names are those of Consul (zone `consul`) and of mesos-dns (zone `mesos`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use platformd_base::env;
use platformd_core::domain::{NamedPort, PortProtocol, dns_label};
use platformd_core::endpoints::Catalog;
use platformd_core::protocol::{InstanceEndpoint, MasterAddress};

pub(super) enum Answer {
    /// `additionals` contains the addresses of the names that `answers` refer to.
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    /// The name has no records of this type.
    NoRecords,
    NoSuchName,
    /// The name is in a zone of other servers.
    OtherZone,
    /// The name is in a linked datacenter, of whose catalog there is no copy yet.
    NoCopy,
}

/// A question to answer.
pub(super) struct Question<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) name: &'a Name,
    pub(super) kind: RecordType,
    /// Maximum number of answers. More would not fit into the response.
    pub(super) answers_max: usize,
    /// In seconds.
    pub(super) ttl: u32,
}

/// What a name resolves to.
enum Resolved {
    Endpoints(Vec<(IpAddr, u16)>),
    Addresses(Vec<IpAddr>),
    /// A host name, for a CNAME record.
    Alias(String),
    Zone,
    Nothing,
}

impl Question<'_> {
    pub(super) fn answer(&self) -> Answer {
        let labels: Option<Vec<String>> = self
            .name
            .iter()
            .map(|label| std::str::from_utf8(label).ok().map(str::to_ascii_lowercase))
            .collect();
        let labels = labels.unwrap_or_default();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match labels.as_slice() {
            [rest @ .., datacenter, "consul"] if *datacenter == self.catalog.datacenter().as_str() => {
                self.answer_in_consul(rest)
            }
            [rest @ .., datacenter, "consul"] if self.catalog.is_linked_to(datacenter) => {
                match self.catalog.copy_of(datacenter) {
                    Some(copy) => Question { catalog: copy, ..*self }.answer_in_consul(rest),
                    None => Answer::NoCopy,
                }
            }
            [rest @ .., "consul"] => self.answer_in_consul(rest),
            [rest @ .., "mesos"] => {
                self.records(self.find_in_mesos(rest), 0).unless_parent(|| is_parent_in_mesos(rest))
            }
            [.., "arpa"] => self.reverse_lookup(),
            _ => Answer::OtherZone,
        }
    }

    /// `labels` is the name without zone and datacenter.
    fn answer_in_consul(&self, labels: &[&str]) -> Answer {
        self.records(self.find_in_consul(labels), 1).unless_parent(|| self.is_parent_in_consul(labels))
    }

    /// `priority` is that of SRV records.
    fn records(&self, found: Resolved, priority: u16) -> Answer {
        match found {
            Resolved::Endpoints(endpoints) if endpoints.is_empty() => Answer::NoSuchName,
            Resolved::Endpoints(endpoints) if self.kind == RecordType::SRV => {
                self.srv_records(endpoints, priority)
            }
            Resolved::Endpoints(endpoints) => {
                self.addresses(endpoints.into_iter().map(|(address, _)| address).collect())
            }
            Resolved::Addresses(addresses) if addresses.is_empty() => Answer::NoSuchName,
            Resolved::Addresses(addresses) => self.addresses(addresses),
            Resolved::Alias(host) => match Name::from_ascii(host + ".") {
                Ok(host) => Answer::records(vec![self.record(RData::CNAME(CNAME(host)))]),
                Err(_) => Answer::NoSuchName,
            },
            Resolved::Zone => match self.kind {
                RecordType::SOA => Answer::records(self.start_of_authority().into_iter().collect()),
                RecordType::NS => match zone_name("ns", self.name) {
                    Some(server) => Answer::records(vec![self.record(RData::NS(NS(server)))]),
                    None => Answer::NoRecords,
                },
                _ => Answer::NoRecords,
            },
            Resolved::Nothing => Answer::NoSuchName,
        }
    }

    /// `labels` is the name without zone and datacenter.
    fn find_in_consul(&self, labels: &[&str]) -> Resolved {
        match labels {
            [] => Resolved::Zone,
            ["ns"] | ["consul", "service"] => self.masters(),
            [name, "service"] => self.service(name, None),
            [service, tag, "service"] if service.starts_with('_') && tag.starts_with('_') => {
                self.service_by_rfc_2782(service, tag)
            }
            [tag @ .., name, "service"] => self.service(name, Some(&tag.join("."))),
            [service, tag] if service.starts_with('_') && tag.starts_with('_') => {
                self.service_by_rfc_2782(service, tag)
            }
            [name @ .., "node"] if !name.is_empty() => {
                let name = name.join(".");
                Resolved::Addresses(
                    self.catalog.nodes_with_name(&name).filter_map(|node| node.address).collect(),
                )
            }
            [address, "addr"] => Resolved::Addresses(decode_address(address).into_iter().collect()),
            _ => Resolved::Nothing,
        }
    }

    /// Whether names may exist below this one. `labels` is the name without zone and datacenter.
    fn is_parent_in_consul(&self, labels: &[&str]) -> bool {
        match labels {
            ["service" | "node" | "addr"] => true,
            [tag] | [tag, "service"] => tag.starts_with('_'),
            [domain @ .., "node"] => self.catalog.has_nodes_in_domain(&domain.join(".")),
            // Tags may contain dots.
            [tag @ .., name, "service"] => {
                let (name, end) = (dns_label(name).unwrap_or_default(), format!(".{}", tag.join(".")));
                let mut tags = self.catalog.service_tags(&name);
                tags.any(|tag| tag.to_ascii_lowercase().ends_with(&end))
            }
            _ => false,
        }
    }

    /// Resolves a name such as `_web._tcp`. A second label other than `_tcp` is a tag, as in Consul.
    fn service_by_rfc_2782(&self, service: &str, tag: &str) -> Resolved {
        let tag = tag.trim_start_matches('_');
        self.service(service.trim_start_matches('_'), Some(tag).filter(|tag| *tag != "tcp"))
    }

    fn service(&self, name: &str, tag: Option<&str>) -> Resolved {
        let name = dns_label(name).unwrap_or_default();
        let endpoints = self.catalog.resolve(&name).filter(|endpoint| {
            let has_tag = |tag: &str| endpoint.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
            tag.is_none_or(has_tag)
        });
        Resolved::Endpoints(
            endpoints.filter_map(|endpoint| Some((endpoint.instance.address?, endpoint.port))).collect(),
        )
    }

    /// `labels` is the name without zone.
    fn find_in_mesos(&self, labels: &[&str]) -> Resolved {
        match labels {
            [] => Resolved::Zone,
            ["leader" | "marathon"] => leader(self.catalog.masters()),
            ["master" | "ns"] => self.masters(),
            ["slave"] => Resolved::Addresses(self.catalog.nodes().filter_map(|node| node.address).collect()),
            [address, "addr"] => Resolved::Addresses(decode_address(address).into_iter().collect()),
            [task, "marathon"] => Resolved::Addresses(
                self.instances(task).filter_map(|(_, instance)| instance.address).collect(),
            ),
            [task, "marathon", "slave"] => {
                let node =
                    |(_, instance): (_, &InstanceEndpoint)| self.catalog.node(&instance.agent)?.address;
                Resolved::Addresses(self.instances(task).filter_map(node).collect())
            }
            [task, protocol, "marathon"] => self.ports(task, protocol, None),
            [port, task, protocol, "marathon"] => self.ports(task, protocol, Some(port)),
            _ => Resolved::Nothing,
        }
    }

    /// The instances of an app that receive requests, each with the names of its ports.
    fn instances(&self, name: &str) -> impl Iterator<Item = (&[NamedPort], &InstanceEndpoint)> {
        self.catalog.apps_by_reversed_path(name).flat_map(|app| {
            let status = app.resolved_status();
            app.instances().filter(move |(_, instance)| instance.status == status)
        })
    }

    /// Resolves a name such as `_web-shop._tcp` to all ports of an app, or only to the port named `port`.
    fn ports(&self, task: &str, protocol: &str, port: Option<&str>) -> Resolved {
        let port = port.map(|port| port.strip_prefix('_'));
        let (Some(task), is_udp) = (task.strip_prefix('_'), protocol == "_udp") else {
            return Resolved::Nothing;
        };
        if port == Some(None) || !matches!(protocol, "_tcp" | "_udp") {
            return Resolved::Nothing;
        }
        let is_wanted = |named: &NamedPort| {
            let other = if is_udp { PortProtocol::Tcp } else { PortProtocol::Udp };
            let is_named = |name: &str| named.name.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(name));
            named.protocol != other && port.flatten().is_none_or(is_named)
        };
        let mut endpoints = Vec::new();
        for (names, instance) in self.instances(task) {
            let ports = names.iter().zip(&instance.ports);
            let ports = ports.filter(|(named, port)| **port != 0 && is_wanted(named));
            endpoints.extend(ports.filter_map(|(_, port)| Some((instance.address?, *port))));
        }
        Resolved::Endpoints(endpoints)
    }

    fn masters(&self) -> Resolved {
        let masters = self.catalog.masters();
        let endpoints: Vec<(IpAddr, u16)> = masters
            .iter()
            .filter(|master| master.is_reachable)
            .filter_map(|master| Some((master.host.parse().ok()?, master.http_port)))
            .collect();
        if endpoints.is_empty() { leader(masters) } else { Resolved::Endpoints(endpoints) }
    }

    /// Answers a reverse (PTR) query with the name of the node that has the address.
    fn reverse_lookup(&self) -> Answer {
        let Ok(network) = self.name.parse_arpa_name() else { return Answer::OtherZone };
        let is_single = network.prefix_len() == network.max_prefix_len();
        let node = self.catalog.nodes_with_address(network.addr()).next().filter(|_| is_single);
        let datacenter = self.catalog.datacenter();
        let name =
            node.and_then(|node| Name::from_ascii(format!("{}.node.{datacenter}.consul.", node.name)).ok());
        match (name, self.kind) {
            (None, _) => Answer::OtherZone,
            (Some(name), RecordType::PTR | RecordType::ANY) => {
                Answer::records(vec![self.record(RData::PTR(PTR(name)))])
            }
            _ => Answer::NoRecords,
        }
    }

    fn record(&self, data: RData) -> Record {
        Record::from_rdata(self.name.clone(), self.ttl, data)
    }

    fn addresses(&self, mut addresses: Vec<IpAddr>) -> Answer {
        addresses.retain(|address| match self.kind {
            RecordType::A => address.is_ipv4(),
            RecordType::AAAA => address.is_ipv6(),
            kind => kind == RecordType::ANY,
        });
        let chosen = choose(addresses, self.answers_max);
        if chosen.is_empty() {
            return Answer::NoRecords;
        }
        Answer::records(chosen.into_iter().map(|address| self.record(address_data(address))).collect())
    }

    /// SRV records, whose targets are names that contain the address.
    fn srv_records(&self, endpoints: Vec<(IpAddr, u16)>, priority: u16) -> Answer {
        let (mut answers, mut additionals) = (Vec::new(), Vec::new());
        let mut named = BTreeSet::new();
        for (address, port) in choose(endpoints, self.answers_max) {
            let Some(target) = self.address_name(address) else {
                continue;
            };
            if named.insert(address) {
                additionals.push(Record::from_rdata(target.clone(), self.ttl, address_data(address)));
            }
            answers.push(self.record(RData::SRV(SRV::new(priority, 1, port, target))));
        }
        Answer::Records { answers, additionals }
    }

    /// The name that contains an address. In Consul's zone, it also has the datacenter.
    fn address_name(&self, address: IpAddr) -> Option<Name> {
        let is_consul = self.name.iter().next_back()?.eq_ignore_ascii_case(b"consul");
        let datacenter = if is_consul { format!(".{}", self.catalog.datacenter()) } else { String::new() };
        zone_name(&format!("{}.addr{datacenter}", encode_address(address)), self.name)
    }

    /// The SOA record of the zone. It tells resolvers how long to cache negative answers.
    pub(super) fn start_of_authority(&self) -> Option<Record> {
        let (server, contact) = (zone_name("ns", self.name)?, zone_name("hostmaster", self.name)?);
        let serial = u32::try_from(self.catalog.changed_at() % (1 << 32)).unwrap_or_default();
        let data = SOA::new(server, contact, serial, 3600, 600, 86_400, self.ttl);
        let zone = self.name.trim_to(1);
        Some(Record::from_rdata(zone, self.ttl, RData::SOA(data)))
    }
}

impl Answer {
    fn records(answers: Vec<Record>) -> Self {
        Self::Records { answers, additionals: Vec::new() }
    }

    /// A name with other names below it exists even without records: resolvers conclude from NXDOMAIN that nothing exists
    /// below a name. Source: RFC 8020.
    fn unless_parent(self, is_parent: impl FnOnce() -> bool) -> Self {
        if matches!(self, Self::NoSuchName) && is_parent() { Self::NoRecords } else { self }
    }
}

/// Whether names may exist below this one. `labels` is the name without zone.
fn is_parent_in_mesos(labels: &[&str]) -> bool {
    matches!(labels, ["marathon" | "slave" | "addr"] | ["marathon", "slave"] | ["_tcp" | "_udp", "marathon"])
}

fn leader(masters: &[MasterAddress]) -> Resolved {
    match masters.first() {
        None => Resolved::Nothing,
        Some(leader) => match leader.host.parse() {
            Ok(address) => Resolved::Endpoints(vec![(address, leader.http_port)]),
            Err(_) => Resolved::Alias(leader.host.clone()),
        },
    }
}

/// Appends the zone of `name` to `host`.
fn zone_name(host: &str, name: &Name) -> Option<Name> {
    let zone = std::str::from_utf8(name.iter().next_back()?).ok()?.to_ascii_lowercase();
    if !matches!(zone.as_str(), "consul" | "mesos") {
        return None;
    }
    Name::from_ascii(format!("{host}.{zone}.")).ok()
}

/// At most `max` different items, in random order.
fn choose<T: Ord + Copy>(mut items: Vec<T>, max: usize) -> Vec<T> {
    let (mut chosen, mut seen) = (Vec::new(), BTreeSet::new());
    while chosen.len() < max && !items.is_empty() {
        let count = u64::try_from(items.len()).unwrap_or(u64::MAX);
        let item = items.swap_remove(usize::try_from(env::random_u64() % count).unwrap_or_default());
        if seen.insert(item) {
            chosen.push(item);
        }
    }
    chosen
}

fn address_data(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

/// 8 or 32 hexadecimal digits.
fn encode_address(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", u32::from(address)),
        IpAddr::V6(address) => format!("{:032x}", u128::from(address)),
    }
}

fn decode_address(digits: &str) -> Option<IpAddr> {
    let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    match digits.len() {
        8 if is_hex => Some(IpAddr::V4(u32::from_str_radix(digits, 16).ok()?.into())),
        32 if is_hex => Some(IpAddr::V6(u128::from_str_radix(digits, 16).ok()?.into())),
        _ => None,
    }
}
