//! Validates what agents report.
//!
//! An agent validates its own data when it starts. Masters validate it again, because they cannot trust agents and
//! keep the data in memory.

use super::AgentInfo;
use super::agent_conditions::{AgentConditions, CONDITION_CHARS_MAX};
use super::attribute::{AttributeValue, Attributes};
use super::resources::{HELD_RANGES_MAX, PortRanges, RANGES_MAX, RESOURCE_AMOUNT_MAX, Resources};
use super::role;

pub const ATTRIBUTES_MAX: usize = 256;
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 256;
/// Longest value in its text form, which constraints compare.
pub const ATTRIBUTE_VALUE_BYTES_MAX: usize = 1_024;
/// Maximum number of roles that an agent reserves resources for.
pub const ROLES_MAX: usize = 64;
/// Longest id, host name, address, boot id or version.
pub const NAME_BYTES_MAX: usize = 256;

impl AgentInfo {
    /// Returns an error message, such as `has an empty hostname`, if this is invalid. Callers prefix it with `agent`.
    pub fn validation_error(&self) -> Option<String> {
        if self.hostname.is_empty() {
            return Some("has an empty hostname; give it --hostname".to_owned());
        }
        let names = [
            ("id", self.id.as_str()),
            ("hostname", &self.hostname),
            ("IP address", self.ip_address.as_deref().unwrap_or_default()),
            ("HTTP address", &self.http),
            ("boot id", &self.incarnation.boot_id),
            ("data directory id", &self.incarnation.data_dir_id),
            ("version", &self.version),
        ];
        for (what, name) in names {
            if name.len() > NAME_BYTES_MAX {
                let bytes = name.len();
                return Some(format!(
                    "has {bytes} bytes in its {what}, at most {NAME_BYTES_MAX} are allowed"
                ));
            }
            if name.contains(char::is_control) {
                return Some(format!("has a control character in its {what}"));
            }
        }
        let mut problems = self.projects.problem.iter().chain(&self.firewall_problem);
        if problems.any(|text| *text != super::condition_message(text)) {
            return Some("has an invalid message about its network".to_owned());
        }
        attributes_error(&self.attributes).or_else(|| self.resources_error())
    }

    fn resources_error(&self) -> Option<String> {
        if let Some(validation_error) = amounts_error(&self.totals) {
            return Some(format!("{validation_error}; check --resources"));
        }
        if self.reserved.len() > ROLES_MAX {
            let roles = self.reserved.len();
            return Some(format!("has reservations for {roles} roles, at most {ROLES_MAX} are allowed"));
        }
        let mut left = self.totals.clone();
        for (name, part) in &self.reserved {
            let validation_error =
                if name == role::ANY_ROLE { Some("* cannot be reserved") } else { role::role_error(name) };
            if let Some(validation_error) = validation_error {
                return Some(format!("has a reservation for an invalid role: {validation_error}"));
            }
            if let Some(validation_error) = amounts_error(part) {
                return Some(format!("{validation_error} for role {name}; check --resources"));
            }
            if !left.contains(part) {
                return Some(format!(
                    "reserves more than it has, or one port twice, for role {name}; check --resources"
                ));
            }
            left = left.minus(part);
        }
        None
    }
}

fn amounts_error(resources: &Resources) -> Option<String> {
    let amounts = [
        ("cpus", resources.cpus),
        ("mem", resources.mem),
        ("disk", resources.disk),
        ("gpus", resources.gpus),
    ];
    let excessive = amounts.iter().find(|(_, amount)| *amount > RESOURCE_AMOUNT_MAX);
    excessive
        .map(|(name, amount)| format!("has {amount} {name}, at most {RESOURCE_AMOUNT_MAX} are allowed"))
        .or_else(|| resources.ports.validation_error(RANGES_MAX))
}

/// Returns an error message if the ports that an agent reports as used by other processes are invalid.
pub fn held_ports_error(held: &PortRanges) -> Option<String> {
    held.validation_error(HELD_RANGES_MAX)
        .map(|validation_error| format!("reports invalid ports of other processes: it {validation_error}"))
}

/// Returns an error message if the conditions that an agent reports are invalid.
pub fn conditions_error(conditions: &AgentConditions) -> Option<String> {
    let is_bad = |text: &&String| {
        text.is_empty() || text.chars().count() > CONDITION_CHARS_MAX || text.contains(char::is_control)
    };
    conditions.messages().any(|text| is_bad(&text)).then(|| {
        format!(
            "reports a condition whose message is empty, longer than {CONDITION_CHARS_MAX} characters or has \
             control characters"
        )
    })
}

/// Returns an error message if the attributes are invalid.
pub fn attributes_error(attributes: &Attributes) -> Option<String> {
    if attributes.len() > ATTRIBUTES_MAX {
        let count = attributes.len();
        return Some(format!("has {count} attributes, at most {ATTRIBUTES_MAX} are allowed"));
    }
    for (name, value) in attributes {
        let start: String = name.chars().take(40).collect();
        if name.is_empty() || name.len() > ATTRIBUTE_NAME_BYTES_MAX || name.contains(char::is_control) {
            return Some(format!(
                "has an attribute {start:?} whose name is empty, longer than {ATTRIBUTE_NAME_BYTES_MAX} bytes \
                 or has control characters"
            ));
        }
        let parts = match value {
            AttributeValue::Ranges(ranges) => ranges.len(),
            AttributeValue::Set(items) => items.len(),
            AttributeValue::Text(_) | AttributeValue::Scalar(_) => 1,
        };
        // Every part needs at least one byte, so a huge value is rejected before it is formatted.
        if parts > ATTRIBUTE_VALUE_BYTES_MAX || value.to_string().len() > ATTRIBUTE_VALUE_BYTES_MAX {
            return Some(format!(
                "has an attribute {start:?} whose value is longer than {ATTRIBUTE_VALUE_BYTES_MAX} bytes"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{AgentId, Incarnation, Reserved, Scalar, Timestamp};

    fn an_agent() -> AgentInfo {
        let amount = Scalar::from_thousandths;
        AgentInfo {
            id: AgentId::new("a1"),
            hostname: "a1.local".to_owned(),
            http: String::new(),
            ip_address: None,
            totals: Resources {
                cpus: amount(8_000),
                ports: PortRanges::new([(31_000, 31_999)]),
                ..Resources::default()
            },
            reserved: Reserved::new(),
            attributes: Attributes::new(),
            incarnation: Incarnation {
                boot_id: "b".to_owned(),
                started: Timestamp::from_millis(1),
                run: 1,
                data_dir_id: String::new(),
            },
            has_docker: false,
            has_proxy: false,
            version: String::new(),
            level: crate::domain::Level::LATEST,
            refuses_processes: false,
            firewall_problem: None,
            projects: Default::default(),
            architecture: None,
        }
    }

    /// Checks the error for a valid agent after `change`.
    #[track_caller]
    fn check(change: impl FnOnce(&mut AgentInfo), wanted: Option<&str>) {
        let mut info = an_agent();
        change(&mut info);
        let validation_error = info.validation_error();
        match (&validation_error, wanted) {
            (Some(validation_error), Some(part)) => {
                assert!(
                    validation_error.contains(part) && validation_error.len() < 300,
                    "{part:?} is missing in {validation_error:?}"
                );
            }
            (validation_error, wanted) => {
                assert_eq!(validation_error.is_none(), wanted.is_none(), "{validation_error:?}");
            }
        }
    }

    /// Unchecked ranges, as received from an agent.
    fn raw_ports(ranges: &[(u16, u16)]) -> PortRanges {
        rmp_serde::from_slice(&rmp_serde::to_vec(ranges).unwrap()).unwrap()
    }

    fn reserve(info: &mut AgentInfo, role: &str, cpus: u64, ports: &[(u16, u16)]) {
        let cpus = Scalar::from_thousandths(cpus);
        let part = Resources { cpus, ports: raw_ports(ports), ..Resources::default() };
        info.reserved.insert(role.to_owned(), part);
    }

    #[test]
    fn rejects_invalid_agent_info() {
        check(|_| {}, None);
        check(|info| info.hostname.clear(), Some("empty hostname"));
        check(|info| info.hostname = "x".repeat(10_000), Some("10000 bytes in its hostname"));
        check(|info| info.http = "x".repeat(257), Some("HTTP address"));
        check(|info| info.id = AgentId::new("x".repeat(300)), Some("300 bytes in its id"));
        check(|info| info.hostname.push('\n'), Some("control character in its hostname"));
        check(|info| info.totals.cpus = Scalar::from_thousandths(u64::MAX), Some("cpus, at most"));
        check(
            |info| info.totals.mem = RESOURCE_AMOUNT_MAX.plus(Scalar::from_thousandths(1)),
            Some("mem, at most"),
        );
        check(|info| info.totals.mem = RESOURCE_AMOUNT_MAX, None);
        check(|info| info.totals.ports = raw_ports(&[(10, 20), (15, 30)]), Some("10-20 and 15-30"));
        check(|info| info.totals.ports = raw_ports(&[(30, 40), (10, 20)]), Some("out of order"));
        check(|info| info.totals.ports = raw_ports(&[(20, 10)]), Some("20-10, which end before they begin"));
        check(|info| info.totals.ports = raw_ports(&[(0, 65_535); 70_000]), Some("70000 ranges of ports"));
    }

    #[test]
    fn rejects_reservations_exceeding_agent_resources() {
        check(|info| reserve(info, "db", 8_000, &[(31_000, 31_010)]), None);
        check(|info| reserve(info, "db", 8_001, &[]), Some("reserves more than it has"));
        check(|info| reserve(info, "db", 0, &[(80, 80)]), Some("for role db"));
        check(
            |info| {
                reserve(info, "db", 1_000, &[(31_000, 31_010)]);
                reserve(info, "ml", 1_000, &[(31_010, 31_020)]);
            },
            Some("one port twice, for role ml"),
        );
        check(|info| reserve(info, "*", 1, &[]), Some("cannot be reserved"));
        check(|info| reserve(info, "a b", 1, &[]), Some("spaces"));
        check(|info| (0..65).for_each(|at| reserve(info, &format!("r{at}"), 1, &[])), Some("65 roles"));
        check(|info| reserve(info, "db", u64::MAX, &[]), Some("for role db"));
    }

    #[test]
    fn limits_attribute_count_and_length() {
        let text = |text: String| AttributeValue::Text(text);
        let add = |info: &mut AgentInfo, name: &str, value: AttributeValue| {
            info.attributes.insert(name.to_owned(), value);
        };
        check(|info| (0..256).for_each(|at| add(info, &format!("a{at}"), text("x".to_owned()))), None);
        check(
            |info| (0..5_000).for_each(|at| add(info, &format!("a{at}"), text("x".to_owned()))),
            Some("5000 attributes, at most 256"),
        );
        check(|info| add(info, "", text("x".to_owned())), Some("whose name is empty"));
        check(|info| add(info, &"n".repeat(100_000), text("x".to_owned())), Some("whose name"));
        check(|info| add(info, "a", text("x".repeat(1_024))), None);
        check(|info| add(info, "a", text("x".repeat(1_025))), Some("value is longer"));
        check(
            |info| add(info, "a", AttributeValue::Ranges(vec![(i64::MIN, i64::MAX); 1_000_000])),
            Some("value is longer"),
        );
        check(|info| add(info, "a", AttributeValue::Scalar(i64::MIN)), None);
    }
}
