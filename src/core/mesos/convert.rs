//! Describes platformd's agents and resources in Mesos' terms. An agent has the same id in both.

use std::collections::BTreeMap;

use super::{
    Address, AgentInfo, Attribute, DomainInfo, DomainName, FaultDomain, Id, Label, Labels, Nanoseconds,
    Range, Ranges, ReservationInfo, ReservationType, Resource, Scalar, Set, TaskState, Url, VERSION,
    ValueType, operator,
};
use crate::domain::role::{self, ANY_ROLE};
use crate::domain::{self, AttributeValue, Reserved, ResourceKind, Resources, Timestamp};

/// The host, without the brackets of IPv6, and the port. The port is 0 if there is none.
pub fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

/// Seconds since 1970.
#[expect(clippy::cast_precision_loss, reason = "times stay far below 2^52 milliseconds")]
pub fn seconds(time: Timestamp) -> f64 {
    time.as_millis() as f64 / 1000.0
}

impl From<Timestamp> for Nanoseconds {
    fn from(time: Timestamp) -> Self {
        Self { nanoseconds: time.as_millis().saturating_mul(1_000_000) }
    }
}

impl From<domain::TaskState> for TaskState {
    fn from(state: domain::TaskState) -> Self {
        Self::from_name(state.as_str()).unwrap_or(Self::Unknown)
    }
}

impl Labels {
    /// `None` if there are none.
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let label = |(key, value): (&String, &String)| Label { key: key.clone(), value: Some(value.clone()) };
        (!labels.is_empty()).then(|| Self { labels: labels.iter().map(label).collect() })
    }
}

/// Leaves out what is zero or empty. `role` and reservations are not set.
pub fn resources(resources: &Resources) -> Vec<Resource> {
    let amounts = ResourceKind::ALL.into_iter().map(|kind| (kind.as_str(), resources.amount(kind)));
    let amounts = amounts.filter(|(_, amount)| *amount != domain::Scalar::ZERO);
    let ports = resources.ports.ranges();
    let ports = (!ports.is_empty()).then(|| {
        Resource::ranges("ports", ports.iter().map(|(from, to)| (u64::from(*from), u64::from(*to))))
    });
    amounts.map(|(name, amount)| Resource::scalar(name, amount.to_f64())).chain(ports).collect()
}

/// `total`, of which `reserved` is a part, with the role of each resource: `*` for what is not reserved. With
/// `is_refined`, the role is in `reservations`, as frameworks with `RESERVATION_REFINEMENT` expect.
pub fn resources_by_role(total: &Resources, reserved: &Reserved, is_refined: bool) -> Vec<Resource> {
    let unreserved = total.minus(&role::sum(reserved));
    let parts = [(ANY_ROLE, &unreserved)]
        .into_iter()
        .chain(reserved.iter().map(|(role, part)| (role.as_str(), part)));
    let mut all = Vec::new();
    for (name, part) in parts {
        for mut resource in resources(part) {
            let role = Some(name.to_owned());
            if !is_refined {
                resource.role = role;
            } else if name != ANY_ROLE {
                let r#type = Some(ReservationType::Static);
                resource.reservations.push(ReservationInfo { role, r#type, ..ReservationInfo::default() });
            }
            all.push(resource);
        }
    }
    all
}

pub fn attributes(agent: &domain::AgentInfo) -> Vec<Attribute> {
    let attribute = |(name, value): (&String, &AttributeValue)| {
        let empty = |r#type| Attribute { name: name.clone(), r#type, ..Attribute::default() };
        match value {
            AttributeValue::Text(text) => Attribute::text(name, text),
            AttributeValue::Scalar(_) => {
                let scalar = value.to_string().parse().ok().map(|value| Scalar { value });
                Attribute { scalar, ..empty(ValueType::Scalar) }
            }
            AttributeValue::Ranges(ranges) => {
                let range =
                    |(from, to): &(i64, i64)| Range { begin: from.unsigned_abs(), end: to.unsigned_abs() };
                let range = ranges.iter().map(range).collect();
                Attribute { ranges: Some(Ranges { range }), ..empty(ValueType::Ranges) }
            }
            AttributeValue::Set(items) => Attribute {
                set: Some(Set { item: items.iter().cloned().collect() }),
                ..empty(ValueType::Set)
            },
        }
    };
    agent.attributes.iter().map(attribute).collect()
}

/// From the attributes `region` and `zone`, if the agent has both.
pub fn fault_domain(agent: &domain::AgentInfo) -> Option<DomainInfo> {
    let name = |attribute: &str| Some(DomainName { name: agent.attributes.get(attribute)?.to_string() });
    Some(DomainInfo { fault_domain: Some(FaultDomain { region: name("region")?, zone: name("zone")? }) })
}

pub fn agent_url(agent: &domain::AgentInfo) -> Url {
    let (hostname, ip) = (Some(agent.hostname.clone()), agent.ip_address.clone());
    let address = Address { hostname, ip, port: split_address(&agent.http).1.into() };
    Url { scheme: "http".to_owned(), address, path: Some("/slave(1)".to_owned()) }
}

/// `slave(1)@IP:PORT`. mesos-dns takes the address of tasks from it.
pub fn agent_pid(agent: &domain::AgentInfo) -> String {
    let (host, port) = (agent.ip_address.as_ref().unwrap_or(&agent.hostname), split_address(&agent.http).1);
    if host.contains(':') { format!("slave(1)@[{host}]:{port}") } else { format!("slave(1)@{host}:{port}") }
}

pub fn agent_info(agent: &domain::AgentInfo) -> AgentInfo {
    AgentInfo {
        hostname: agent.hostname.clone(),
        resources: resources_by_role(&agent.totals, &agent.reserved, true),
        attributes: attributes(agent),
        id: Some(Id::new(&agent.id)),
        port: split_address(&agent.http).1.into(),
        domain: fault_domain(agent),
    }
}

/// The name that Marathon gives the tasks of an app: `web.shop` for `/shop/web`.
pub fn marathon_task_name(app: &str) -> String {
    app.rsplit('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join(".")
}

pub fn version_info() -> operator::VersionInfo {
    let build_user = Some(concat!("platformd-", env!("CARGO_PKG_VERSION")).to_owned());
    operator::VersionInfo {
        version: VERSION.to_owned(),
        build_user,
        build_date: Some(String::new()),
        build_time: Some(0.0),
    }
}
