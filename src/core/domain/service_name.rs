//! Names under which clients find the ports of an app: services with tags, as in Consul.
//!
//! The labels are those of marathon-consul and registrator, so that apps keep their names.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::fingerprint::fingerprint;
use super::{AppId, Port, PortProtocol, RunSpec};

/// Longest label of a DNS name.
pub const DNS_LABEL_MAX: usize = 63;

/// Limits of Consul for the metadata of a service.
const META_ENTRIES_MAX: usize = 64;
const META_KEY_MAX: usize = 128;
const META_VALUE_MAX: usize = 512;

/// Label with the name of a service (marathon-consul). `false` hides the app or port.
const NAME_LABEL: &str = "consul";

/// A label with this value is a tag (marathon-consul).
const TAG_VALUE: &str = "tag";

/// Prefix of registrator's settings, in labels and environment variables.
const SETTING_PREFIX: &str = "SERVICE_";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPort {
    /// Name in the app definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(default)]
    pub protocol: PortProtocol,
    /// Usually one service. By default, unnamed ports other than the first have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceName>,
}

/// A port's entry in a service. Several apps may have the same service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceName {
    /// Lower case letters, digits and hyphens.
    pub name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Only for clients of the API. Agents do not get it.
    #[serde(skip)]
    pub meta: BTreeMap<String, String>,
}

/// Settings of registrator, by their name in lower case and without the prefix.
type Settings = BTreeMap<String, String>;

impl RunSpec {
    /// In the order of port definitions or mappings.
    pub fn named_ports(&self, app: &AppId) -> Vec<NamedPort> {
        let general = self.service_settings(None);
        let own_names = names(self.labels.get(NAME_LABEL));
        let default_name =
            || general.get("name").map_or_else(|| app.as_str().replace('/', "-"), Clone::clone);
        let own_names =
            own_names.map(|names| names.into_iter().map(|name| name.unwrap_or_else(default_name)));
        let own_names: Vec<String> = own_names.map_or_else(|| vec![default_name()], Iterator::collect);
        let named = |port: Port<'_>| {
            let specific = self.service_settings(Some(port.declared()));
            let is_hidden = general.contains_key("ignore") || specific.contains_key("ignore");
            let default_names = match (own_names.first(), specific.get("name"), port.name) {
                (None, ..) => Vec::new(),
                (_, Some(name), _) => vec![name.clone()],
                _ if port.index == 0 => own_names.clone(),
                (Some(first), None, Some(name)) => vec![format!("{first}-{name}")],
                _ => Vec::new(),
            };
            let names = match names(port.labels.get(NAME_LABEL)) {
                _ if is_hidden => Vec::new(),
                None => default_names,
                Some(names) => {
                    let default = || default_names.first().or(own_names.first()).cloned();
                    names.into_iter().filter_map(|name| name.or_else(default)).collect()
                }
            };
            let names: BTreeSet<String> = names.iter().filter_map(|name| dns_label(name)).collect();
            let settings: Settings = general.clone().into_iter().chain(specific).collect();
            let service =
                |name| ServiceName { name, tags: self.tags(&port, &settings), meta: meta(&settings) };
            NamedPort {
                name: port.name.map(str::to_owned),
                protocol: port.transport,
                services: names.into_iter().map(service).collect(),
            }
        };
        self.ports().map(named).collect()
    }

    /// Settings of the port `number`, or the app-wide settings for `None`. Only `name`, `tags` and `ignore` are read
    /// from the environment, since other variables may hold secrets.
    fn service_settings(&self, number: Option<u16>) -> Settings {
        let is_public = |name: &str| matches!(name, "name" | "tags" | "ignore");
        let setting = |(key, value): (&String, &String)| {
            let key = key.strip_prefix(SETTING_PREFIX)?;
            let (own, name) = match key.split_once('_') {
                Some((first, rest)) if first.bytes().all(|byte| byte.is_ascii_digit()) => {
                    (Some(first.parse::<u16>().ok()?), rest)
                }
                _ => (None, key),
            };
            (own == number && !value.is_empty()).then(|| (name.to_ascii_lowercase(), value.clone()))
        };
        let of_env = self.env.iter().filter_map(setting).filter(|(name, _)| is_public(name));
        of_env.chain(self.labels.iter().filter_map(setting)).collect()
    }

    fn tags(&self, port: &Port<'_>, settings: &Settings) -> Vec<String> {
        let labels = self.labels.iter().chain(port.labels);
        let labels = labels.filter(|(_, value)| *value == TAG_VALUE).map(|(name, _)| name.clone());
        let listed = settings.get("tags").map(|tags| split_tags(tags)).unwrap_or_default();
        let tags: BTreeSet<String> = labels.chain(listed).collect();
        tags.into_iter().collect()
    }
}

/// Parses the service names in a label, if the label exists. An element that is `None` stands for the default name.
fn names(label: Option<&String>) -> Option<Vec<Option<String>>> {
    let names = label?.split(',').map(str::trim);
    let names = names.filter(|name| *name != "false");
    Some(names.map(|name| (!matches!(name, "" | "true")).then(|| name.to_owned())).collect())
}

/// Splits at commas that have no backslash before them.
fn split_tags(text: &str) -> Vec<String> {
    let mut tags = vec![String::new()];
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, tags.last_mut()) {
            (',', _) => tags.push(String::new()),
            ('\\', Some(tag)) if characters.peek() == Some(&',') => tag.extend(characters.next()),
            (_, Some(tag)) => tag.push(character),
            _ => {}
        }
    }
    tags.into_iter().map(|tag| tag.trim().to_owned()).filter(|tag| !tag.is_empty()).collect()
}

fn meta(settings: &Settings) -> BTreeMap<String, String> {
    let is_valid = |(name, value): &(&String, &String)| {
        let is_reserved =
            matches!(name.as_str(), "name" | "tags" | "ignore" | "id") || name.starts_with("check_");
        let characters = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        !is_reserved
            && name.bytes().all(characters)
            && (1..=META_KEY_MAX).contains(&name.len())
            && value.len() <= META_VALUE_MAX
    };
    let valid = settings.iter().filter(is_valid).take(META_ENTRIES_MAX);
    valid.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Turns a name into a label of a DNS name: lower case letters, digits and hyphens. Long names end in a hash. `None` if
/// nothing is left.
pub fn dns_label(name: &str) -> Option<String> {
    let to_label = |character: char| match character.to_ascii_lowercase() {
        lower if lower.is_ascii_lowercase() || lower.is_ascii_digit() => lower,
        _ => '-',
    };
    let label: String = name.chars().map(to_label).collect();
    let label = label.trim_matches('-');
    if label.len() <= DNS_LABEL_MAX {
        return (!label.is_empty()).then(|| label.to_owned());
    }
    let hash = format!("-{:08x}", fingerprint(name) & 0xffff_ffff);
    label.get(..DNS_LABEL_MAX - hash.len()).map(|start| start.to_owned() + &hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Container, Network, PortDefinition, PortMapping};

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// `/shop/web` with host networking, a first port, one named `admin`, and one without a name.
    fn three_ports(labels: &[(&str, &str)], port_labels: &[(&str, &str)]) -> RunSpec {
        let port = |port, name: Option<&str>, labels| PortDefinition {
            port,
            name: name.map(str::to_owned),
            labels,
            ..PortDefinition::default()
        };
        let first = port(10_000, Some("http"), map(port_labels));
        let others = [port(10_001, Some("admin"), map(&[])), port(10_002, None, map(&[]))];
        RunSpec {
            labels: map(labels),
            port_definitions: [first].into_iter().chain(others).collect(),
            ..RunSpec::default()
        }
    }

    /// Expects the service names of each port.
    #[track_caller]
    fn check(spec: &RunSpec, expected: &[&[&str]]) {
        let ports = spec.named_ports(&AppId::parse("/shop/web").unwrap());
        let names: Vec<Vec<&str>> = ports
            .iter()
            .map(|port| port.services.iter().map(|service| service.name.as_str()).collect())
            .collect();
        assert_eq!(names, expected);
    }

    #[test]
    fn names_services_by_label_or_id() {
        check(&three_ports(&[], &[]), &[&["shop-web"], &["shop-web-admin"], &[]]);
        check(&three_ports(&[("consul", "")], &[]), &[&["shop-web"], &["shop-web-admin"], &[]]);
        check(&three_ports(&[("consul", "Front End")], &[]), &[&["front-end"], &["front-end-admin"], &[]]);
        check(&three_ports(&[("SERVICE_NAME", "w")], &[]), &[&["w"], &["w-admin"], &[]]);
        check(
            &three_ports(&[("SERVICE_10002_NAME", "w")], &[]),
            &[&["shop-web"], &["shop-web-admin"], &["w"]],
        );
        check(&three_ports(&[], &[("consul", "a,b")]), &[&["a", "b"], &["shop-web-admin"], &[]]);
        let from_env = RunSpec { env: map(&[("SERVICE_NAME", "e")]), ..three_ports(&[], &[]) };
        check(&from_env, &[&["e"], &["e-admin"], &[]]);
    }

    #[test]
    fn hides_apps_and_ports() {
        check(&three_ports(&[("consul", "false")], &[]), &[&[], &[], &[]]);
        check(&three_ports(&[("SERVICE_IGNORE", "true")], &[]), &[&[], &[], &[]]);
        check(&three_ports(&[("SERVICE_10001_IGNORE", "1")], &[]), &[&["shop-web"], &[], &[]]);
        check(&three_ports(&[], &[("consul", "false")]), &[&[], &["shop-web-admin"], &[]]);
    }

    #[test]
    fn reads_tags_and_metadata_from_labels() {
        let labels = [
            ("traefik.enable=true", "tag"),
            ("SERVICE_TAGS", "blue, a\\,b"),
            ("SERVICE_OWNER", "ann"),
            ("SERVICE_10001_TAGS", "internal"),
            ("SERVICE_CHECK_HTTP", "/"),
            ("team", "shop"),
        ];
        let mut spec = three_ports(&labels, &[("port", "tag")]);
        spec.env = map(&[("SERVICE_PASSWORD", "secret")]);
        let ports = spec.named_ports(&AppId::parse("/web").unwrap());
        assert_eq!(ports[0].services[0].tags, ["a,b", "blue", "port", "traefik.enable=true"]);
        assert_eq!(ports[0].services[0].meta, map(&[("owner", "ann")]));
        assert_eq!(ports[1].services[0].tags, ["internal", "traefik.enable=true"]);
    }

    #[test]
    fn names_ports_of_containers_by_container_port() {
        let mapping = PortMapping { container_port: 8080, host_port: Some(0), ..PortMapping::default() };
        let spec = RunSpec {
            networks: vec![Network::Bridge],
            labels: map(&[("SERVICE_8080_NAME", "api")]),
            container: Some(Container { port_mappings: vec![mapping], ..Container::default() }),
            ..RunSpec::default()
        };
        check(&spec, &[&["api"]]);
    }

    #[test]
    fn makes_valid_dns_labels() {
        assert_eq!(dns_label("/Shop/web_1.x").as_deref(), Some("shop-web-1-x"));
        assert_eq!(dns_label("-.-"), None);
        let long = dns_label(&"a".repeat(100)).unwrap();
        assert_eq!((long.len(), long.starts_with("aaa")), (DNS_LABEL_MAX, true));
        assert_ne!(Some(long), dns_label(&"a".repeat(101)));
    }
}
