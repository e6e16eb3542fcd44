//! The networks of a project, which become segments of one, and the names of services in it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::Cluster;
use super::draft::{Draft, entry};
use super::field::Field;
use super::mounts::is_external;
use platformd_core::domain::{AppId, Membership, RunSpec};

const NETWORK_KEYS: &str =
    "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name";
const ATTACHMENT_KEYS: &str = "aliases driver_opts gw_priority interface_name ipv4_address ipv6_address link_local_ips mac_address priority";

/// The segment of each network by its key, and whether it is internal. Empty if the project has no barriers.
pub(super) struct Segments<'a>(BTreeMap<&'a str, (&'a str, bool)>);

impl<'a> Segments<'a> {
    pub(super) fn new(root: Field<'a>, services: &[Field<'a>], cluster: &Cluster) -> Self {
        let attachments = services.iter().flat_map(|service| service.get("networks").entries());
        let used: BTreeSet<&str> = attachments.map(|attachment| attachment.key).collect();
        let mut networks = root.get("networks").entries();
        networks.retain(|network| used.contains(network.key));
        check_networks(&networks);
        // Keys with the same `name` are one network.
        let (mut keys, mut all) = (BTreeMap::new(), BTreeMap::new());
        for network in networks {
            let name = network.get("name").text().unwrap_or_else(|| network.key.to_owned());
            let segment = *keys.entry(name).or_insert(network.key);
            all.insert(network.key, (segment, network.get("internal").flag()));
        }
        // The services of a profile that is not enabled may be on other networks.
        let is_divided = cluster.apps.values().filter_map(RunSpec::membership).any(|it| !it.is_default());
        let has_barriers = is_divided || keys.len() > 1 || all.values().any(|(_, is_internal)| *is_internal);
        Self(if has_barriers { all } else { BTreeMap::new() })
    }

    fn of(&self, service: Field) -> Membership {
        let attached = service.get("networks").entries();
        let own: Vec<_> = attached.iter().filter_map(|network| self.0.get(network.key)).collect();
        // With `network_mode: bridge`.
        let default = (own.is_empty() && !self.0.is_empty()).then_some("default");
        Membership {
            segments: own.iter().map(|(name, _)| *name).chain(default).map(str::to_owned).collect(),
            is_internal: !own.is_empty() && own.iter().all(|(_, is_internal)| *is_internal),
        }
    }
}

/// Reports what the network of a project cannot do.
fn check_networks(networks: &[Field]) {
    for &network in networks {
        let driver = network.check_keys(NETWORK_KEYS).get("driver");
        if driver.text().is_some_and(|it| it != "bridge" && it != "overlay") {
            driver.error("only bridge and overlay are supported; remove it, and publish ports");
        }
        if is_external(network) {
            network.warn("an external network is not joined; reach other projects at their published ports");
        }
        if network.get("enable_ipv6").flag() || network.get("enable_ipv4").optional_flag() == Some(false) {
            network.warn("services reach each other over IPv4 only");
        }
        network.get("driver_opts").warn_if_set("has no effect; the network takes the MTU of each machine, and traffic between hosts is always encrypted");
        network.get("ipam").warn_if_set("has no effect; Docker chooses the addresses on each agent, from default-address-pools in its daemon.json");
    }
}

/// The further names of each service, by its key. `ids` has the name that each has anyway.
pub(super) fn aliases<'a>(
    services: &[Field<'a>],
    ids: &BTreeMap<&'a str, AppId>,
) -> BTreeMap<&'a str, Vec<String>> {
    let mut claims: Vec<(&str, String, Field)> = Vec::new();
    claims.extend(services.iter().map(|service| (service.key, service.key.to_owned(), *service)));
    for service in services {
        let of_networks =
            service.get("networks").entries().into_iter().flat_map(|it| it.get("aliases").items());
        for field in of_networks.chain([service.get("container_name"), service.get("hostname")]) {
            claims.extend(
                field.text().filter(|name| !is_template(name)).map(|name| (service.key, name, field)),
            );
        }
        for link in service.get("links").items() {
            let text = link.text().unwrap_or_default();
            let Some((target, alias)) = text.split_once(':') else { continue };
            claims.extend(ids.get_key_value(target).map(|(target, _)| (*target, alias.to_owned(), link)));
        }
    }
    let name = |id: &AppId| id.as_str().rsplit('/').next().unwrap_or_default().to_owned();
    let mut owners: BTreeMap<String, &str> = ids.iter().map(|(service, id)| (name(id), *service)).collect();
    let mut aliases: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (service, name, origin) in claims {
        let name = name.to_ascii_lowercase();
        match owners.get(&name) {
            Some(owner) if *owner != service => {
                origin.warn(format!("the name '{name}' leads only to {owner}"));
            }
            Some(_) => {}
            None => {
                owners.insert(name.clone(), service);
                aliases.entry(service).or_default().push(name);
            }
        }
    }
    aliases
}

/// Swarm fills these in.
fn is_template(text: &str) -> bool {
    text.contains("{{")
}

impl Draft<'_> {
    pub(super) fn add_network(&mut self, aliases: &[String], segments: &Segments) {
        let (service, mode) = (self.service, self.service.get("network_mode"));
        match mode.text().as_deref() {
            None | Some("host") => {}
            Some("bridge" | "default") => {
                mode.warn("the service joins the project's network, like all others");
            }
            Some("none") => mode.error("a service cannot be cut off from the network; remove the key"),
            Some(_) => mode.error(
                "services cannot share a network stack, since they may run on different hosts; use a pod",
            ),
        }
        if mode.is("host") {
            mode.warn("on the host's network, the service and the others do not find each other by name");
            self.set("/networks", json!([{"mode": "host"}]), mode);
            self.set("/portDefinitions", json!([]), mode);
        } else {
            let Membership { segments, is_internal } = segments.of(service);
            let mut network = json!({"mode": "project", "aliases": aliases});
            if !segments.is_empty() {
                *entry(&mut network, "segments") = json!(segments);
                *entry(&mut network, "internal") = json!(is_internal);
            }
            self.set("/networks", [network], service.get("networks"));
            if is_internal {
                service.get("ports").warn_if_set(
                    "are private, since all networks of the service are internal; add another network to open them",
                );
            }
            service
                .get("dns")
                .refuse_if_set("the names of services would not resolve; set the name servers on the agents");
        }
        let exposed = service.get("expose").texts();
        // Of a range, the first port stands for all.
        let udp: Vec<&str> =
            exposed.iter().filter_map(|it| it.strip_suffix("/udp")?.split('-').next()).collect();
        if !udp.is_empty() && !mode.is("host") {
            self.insert("/labels", RunSpec::UDP_PORTS_LABEL, udp.join(","), service.get("expose"));
        }
        for server in service.get("dns").items().into_iter().filter(|_| mode.is("host")) {
            self.parameter("dns", server.text().unwrap_or_default(), server);
        }
        for attachment in service.get("networks").entries() {
            attachment.check_keys(ATTACHMENT_KEYS);
            for key in ["ipv4_address", "ipv6_address", "link_local_ips", "mac_address"] {
                attachment
                    .get(key)
                    .refuse_if_set("fixed addresses are not supported; use the name of the service");
            }
            attachment.get("interface_name").warn_if_set("has no effect; the interface is eth0");
            attachment.get("driver_opts").warn_if_set("has no effect");
        }
        let hostname = service.get("hostname");
        match hostname.text() {
            Some(name) if is_template(&name) => {
                hostname.warn("is ignored, since templates are not supported");
            }
            Some(name) => self.parameter("hostname", name, hostname),
            None => {}
        }
        for item in service.get("extra_hosts").items() {
            let text = item.text().unwrap_or_default();
            match text.split_once('=').or(text.split_once(':')) {
                Some((name, address)) => {
                    self.parameter("add-host", format!("{name}:{}", address.trim_matches(['[', ']'])), item);
                }
                None => item.error("expected NAME=ADDRESS"),
            }
        }
    }
}
