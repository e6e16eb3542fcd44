//! Parses `--resources` and `--attributes`, which have Mesos' syntax.

use std::collections::BTreeMap;

use super::BadSetting;
use crate::domain::resources::{RANGES_MAX, RESOURCE_AMOUNT_MAX};
use crate::domain::separator_warning;
use crate::domain::{
    ANY_ROLE, AttributeValue, Attributes, HOSTNAME, PortRanges, Reserved, Resources, Scalar, agent_limits,
    role, shadowed_by,
};

/// Longest part of an invalid value that an error quotes.
const QUOTED_CHARS_MAX: usize = 100;

/// Configured resources. The agent measures those that are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceSettings {
    pub cpus: Option<Scalar>,
    /// Memory in MiB.
    pub mem: Option<Scalar>,
    /// Disk in MiB.
    pub disk: Option<Scalar>,
    pub gpus: Option<Scalar>,
    pub ports: Option<PortRanges>,
    /// Reserved for roles, in addition to the above.
    pub reserved: Reserved,
}

/// Parses `cpus:4;mem:8192;disk:10000;gpus:1;ports:[31000-32000]`. `cpus(db):2` reserves CPUs for the role `db`.
/// A resource that is given only for roles has no unreserved part, and is not measured.
/// Source: Mesos, "Attributes and resources", "Roles".
pub(super) fn resources(given: Option<String>) -> Result<ResourceSettings, BadSetting> {
    let Some(raw) = given else { return Ok(ResourceSettings::default()) };
    let invalid = |problem: String| BadSetting::new("--resources", quoted(&raw), problem);
    let mut by_role: BTreeMap<&str, ResourceSettings> = BTreeMap::new();
    for item in raw.split(';').map(str::trim).filter(|item| !item.is_empty()) {
        let Some((key, value)) = item.split_once(':') else {
            return Err(invalid(format!(
                "{:?} has no colon; expected 'cpus:4;mem:8192;ports:[31000-32000]'",
                quoted(item)
            )));
        };
        let (name, role) = split_role(key.trim()).map_err(&invalid)?;
        let is_repeated = by_role.entry(role).or_default().set(name, value.trim()).map_err(&invalid)?;
        if is_repeated {
            return Err(invalid(format!("{} is given twice; give it once", quoted(key.trim()))));
        }
    }
    let mut settings = by_role.remove(ANY_ROLE).unwrap_or_default();
    if by_role.len() > agent_limits::ROLES_MAX {
        return Err(invalid(format!(
            "reserves resources for {} roles; expected at most {}",
            by_role.len(),
            agent_limits::ROLES_MAX
        )));
    }
    for (role, part) in by_role {
        settings.reserve(role, part).map_err(&invalid)?;
    }
    Ok(settings)
}

/// Splits `cpus(db)` into resource and role; the default role is `*`.
fn split_role(key: &str) -> Result<(&str, &str), String> {
    let Some((name, rest)) = key.split_once('(') else { return Ok((key, ANY_ROLE)) };
    let invalid = || format!("invalid resource {:?}; expected cpus or cpus(ROLE)", quoted(key));
    let role = rest.strip_suffix(')').ok_or_else(invalid)?.trim();
    match role::role_error(role) {
        Some(error) => Err(format!("invalid role in {:?}: {error}", quoted(key))),
        None => Ok((name.trim(), role)),
    }
}

impl ResourceSettings {
    /// Sets one resource and returns whether it was set before.
    fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        Ok(match name {
            "cpus" => self.cpus.replace(amount(value)?).is_some(),
            "mem" => self.mem.replace(amount(value)?).is_some(),
            "disk" => self.disk.replace(amount(value)?).is_some(),
            "gpus" => self.gpus.replace(amount(value)?).is_some(),
            "ports" => self.ports.replace(port_ranges(value)?).is_some(),
            other => {
                return Err(format!(
                    "unknown resource {:?}; expected cpus, mem, disk, gpus or ports",
                    quoted(other)
                ));
            }
        })
    }

    /// Reserves `part` for a role. Resources that are given only for roles get an unreserved amount of 0.
    fn reserve(&mut self, role: &str, part: Self) -> Result<(), String> {
        fn reserved<T: Clone + Default>(unreserved: &mut Option<T>, part: Option<T>) -> T {
            if part.is_some() {
                unreserved.get_or_insert_with(T::default);
            }
            part.unwrap_or_default()
        }
        let resources = Resources {
            cpus: reserved(&mut self.cpus, part.cpus),
            mem: reserved(&mut self.mem, part.mem),
            disk: reserved(&mut self.disk, part.disk),
            gpus: reserved(&mut self.gpus, part.gpus),
            ports: reserved(&mut self.ports, part.ports),
        };
        let others = self
            .reserved
            .values()
            .fold(self.ports.clone().unwrap_or_default(), |sum, other| sum.plus(&other.ports));
        let shared = resources.ports.minus(&resources.ports.minus(&others));
        if shared != PortRanges::default() {
            return Err(format!("ports {shared} of role {role} are given twice; expected each port once"));
        }
        self.reserved.insert(role.to_owned(), resources);
        Ok(())
    }
}

fn quoted(raw: &str) -> String {
    let start: String = raw.chars().take(QUOTED_CHARS_MAX).collect();
    if start.len() < raw.len() { format!("{start}...") } else { start }
}

fn amount(raw: &str) -> Result<Scalar, String> {
    let number = raw.parse::<f64>().ok().filter(|number| *number >= 0.0).ok_or_else(|| {
        let raw = quoted(raw);
        format!("invalid amount {raw:?}; expected a number of 0 or more, memory and disk in MiB")
    })?;
    let amount = Scalar::from_f64(number).filter(|amount| *amount <= RESOURCE_AMOUNT_MAX);
    amount.ok_or_else(|| {
        let raw = quoted(raw);
        format!("amount {raw:?} is too large; expected at most {RESOURCE_AMOUNT_MAX}, memory and disk in MiB")
    })
}

fn port_ranges(raw: &str) -> Result<PortRanges, String> {
    let invalid =
        || format!("invalid ports {:?}; expected ranges such as [31000-31999,32500-32600]", quoted(raw));
    let inner = raw.strip_prefix('[').and_then(|raw| raw.strip_suffix(']')).ok_or_else(invalid)?;
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for part in inner.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (from, to) = part.split_once('-').ok_or_else(invalid)?;
        let (Ok(from), Ok(to)) = (from.trim().parse::<u16>(), to.trim().parse::<u16>()) else {
            return Err(invalid());
        };
        if from == 0 || from > to {
            return Err(invalid());
        }
        if let Some((other, end)) = ranges.iter().find(|(other, end)| from <= *end && *other <= to) {
            return Err(format!("{from}-{to} overlaps {other}-{end}; expected each port once"));
        }
        ranges.push((from, to));
    }
    let ports = PortRanges::new(ranges);
    let count = ports.ranges().len();
    if count > RANGES_MAX {
        return Err(format!("too many port ranges: {count}; expected at most {RANGES_MAX}"));
    }
    Ok(ports)
}

/// Parses `rack:r1;zone:a;jdk:[6-7]`.
pub fn attributes(given: Option<String>) -> Result<Attributes, BadSetting> {
    let mut attributes = Attributes::new();
    let Some(raw) = given else { return Ok(attributes) };
    let invalid = |problem: String| BadSetting::new("--attributes", quoted(&raw), problem);
    for item in raw.split(';').map(str::trim).filter(|item| !item.is_empty()) {
        let pair = item.split_once(':').map(|(name, value)| (name.trim(), value.trim()));
        let Some((name, value)) = pair.filter(|(name, value)| !name.is_empty() && !value.is_empty()) else {
            return Err(invalid(format!("invalid attribute {:?}; expected 'rack:r1;zone:a'", quoted(item))));
        };
        if attributes.insert(name.to_owned(), AttributeValue::parse(value)).is_some() {
            return Err(invalid(format!("{} is given twice; give it once", quoted(name))));
        }
    }
    match agent_limits::attributes_error(&attributes) {
        Some(error) => Err(invalid(error)),
        None => Ok(attributes),
    }
}

/// Warnings about attributes that constraints cannot refer to: the name has another meaning there, or is part of a value.
pub fn shadowed_attributes(attributes: &Attributes) -> Vec<String> {
    let joined = attributes.iter().filter_map(|(name, value)| separator_warning(name, &value.to_string()));
    let shadowed = attributes.keys().filter_map(|name| Some((name, shadowed_by(name)?)));
    shadowed
        .map(|(name, meaning)| match meaning {
            HOSTNAME => format!(
                "--attributes: constraints cannot use {name:?}, which means the agent's host name there; rename \
                 the attribute, or set --hostname"
            ),
            other => format!(
                "--attributes: constraints cannot use {name:?}, which means the attribute {other:?} there; name \
                 it {other:?}"
            ),
        })
        .chain(joined.map(|warning| format!("--attributes: {warning}")))
        .collect()
}
