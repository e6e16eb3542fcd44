//! Translates the labels of Traefik to host names. What may protect a service, and has no counterpart, is an error.

mod middlewares;

use std::collections::BTreeMap;

use super::field::{Field, parse_flag};
use super::front_door::FrontDoor;
use super::mounts::is_docker_socket;
use super::ports::{Route, container_ports};
use platformd_core::domain::ImageName;

/// Limits of a rule: its routes, and the depth of its parentheses.
const ALTERNATIVES_MAX: usize = 256;
const DEPTH_MAX: usize = 8;

/// The usual names of the entry points for ports 80 and 443.
const PUBLIC_ENTRY_POINTS: [&str; 6] = ["web", "websecure", "web-secure", "secure", "http", "https"];

/// They keep no client out.
const HARMLESS_MIDDLEWARES: [&str; 7] =
    ["redirectscheme", "compress", "headers", "retry", "stripprefix", "addprefix", "buffering"];
const OWN_PROTECTION: &str = "add 'allowFrom' or 'basicAuth' there, or remove the label";

/// Whether the service is a Traefik that finds containers through Docker. The ingress takes its place.
pub(super) fn is_traefik(service: Field) -> bool {
    let image = service.get("image").text().unwrap_or_default();
    ImageName::parse(&image).is_some_and(|name| name.repository.rsplit('/').next() == Some("traefik"))
        && service.get("volumes").items().into_iter().any(is_docker_socket)
}

pub(super) fn is_label(name: &str) -> bool {
    name.to_ascii_lowercase().starts_with("traefik.")
}

pub(super) fn all_labels(service: Field<'_>) -> Vec<Field<'_>> {
    [service.get("labels").entries(), service.get("deploy").get("labels").entries()].concat()
}

/// The labels of Traefik, each with the rest of its name in lower case.
fn labels(service: Field<'_>) -> Vec<(String, Field<'_>)> {
    let named = |label: Field| label.key.to_ascii_lowercase().strip_prefix("traefik.").map(str::to_owned);
    all_labels(service).into_iter().filter_map(|label| Some((named(label)?, label))).collect()
}

pub(super) struct Traefik<'a> {
    /// Of all services, since one may define a middleware for another.
    labels: Vec<(String, Field<'a>)>,
    is_exposed_by_default: bool,
    /// The addresses that Traefik's own settings give to entry points.
    entry_points: BTreeMap<String, String>,
}

impl<'a> Traefik<'a> {
    pub(super) fn new(services: &[Field<'a>]) -> Self {
        let (mut is_exposed_by_default, mut entry_points) = (true, BTreeMap::new());
        for service in services.iter().filter(|service| is_traefik(**service)) {
            service.warn("is left out, with its own configuration; the cluster's ingress serves the host names in the labels");
            let arguments =
                service.get("command").items().into_iter().map(|it| (it.text().unwrap_or_default(), it));
            let variables = service.get("environment").entries().into_iter();
            let variables = variables
                .map(|it| (format!("{}={}", it.key.replace('_', "."), it.text().unwrap_or_default()), it));
            for (setting, origin) in arguments.chain(variables) {
                let setting = setting.to_ascii_lowercase();
                is_exposed_by_default &= !setting.ends_with(".exposedbydefault=false");
                let address =
                    setting.split_once("entrypoints.").and_then(|(_, it)| it.split_once(".address="));
                entry_points.extend(address.map(|(name, address)| (name.to_owned(), address.to_owned())));
                if setting.contains(".http.middlewares") {
                    origin.error("a middleware of an entry point is not supported, and may protect the services; do its work in them, and remove it");
                }
            }
        }
        Self {
            labels: services.iter().flat_map(|service| labels(*service)).collect(),
            is_exposed_by_default,
            entry_points,
        }
    }

    /// Empty if Traefik would ignore the service.
    fn active_labels(&self, service: Field<'a>) -> Vec<(String, Field<'a>)> {
        let labels = labels(service);
        let enable =
            labels.iter().find(|(name, _)| name == "enable").and_then(|(_, it)| parse_flag(&it.text()?));
        if enable.unwrap_or(self.is_exposed_by_default) { labels } else { Vec::new() }
    }

    fn is_public(&self, entry_point: &str) -> bool {
        let address = self.entry_points.get(entry_point).and_then(|address| address.rsplit_once(':'));
        let (host, port) = address.unwrap_or_default();
        ["", "0.0.0.0", "[::]"].contains(&host)
            && (PUBLIC_ENTRY_POINTS.contains(&entry_point) || ["80", "443"].contains(&port))
    }

    fn has_only_closed_entry_points(&self, label: Field) -> bool {
        let value = label.text().unwrap_or_default().to_ascii_lowercase();
        !value.is_empty() && !value.split(',').any(|name| self.is_public(name.trim()))
    }

    /// Refuses the labels that restrict access, unless the `own` routes that replace them have a protection, too.
    pub(super) fn check_replaced(&self, service: Field<'a>, own: &[Route<'a>]) {
        if own.iter().any(|it| it.front_door.users.is_some() || it.front_door.allow_from.is_some()) {
            return;
        }
        for (name, label) in self.active_labels(service) {
            let value = label.text().unwrap_or_default().to_ascii_lowercase();
            let restricts = match *name.split(['.', '[']).collect::<Vec<_>>() {
                ["http", "routers", _, "entrypoints", ..] => self.has_only_closed_entry_points(label),
                ["http", "routers", _, "middlewares", ..] => {
                    value.split(',').any(|it| !self.is_harmless(it.trim()))
                }
                ["http", "routers", _, "rule"] => ["clientip(", "header"].iter().any(|it| value.contains(it)),
                ["http", "routers", _, "tls", "options"] => true,
                _ => false,
            };
            if restricts {
                label.error(format!(
                    "may restrict access, but x-platformd's 'host' replaces the labels; {OWN_PROTECTION}"
                ));
            }
        }
    }

    fn is_harmless(&self, middleware: &str) -> bool {
        let prefix = format!("http.middlewares.{}.", middleware.split('@').next().unwrap_or_default());
        let mut kinds =
            self.labels.iter().filter_map(|(name, _)| name.strip_prefix(&prefix)?.split('.').next());
        middleware.is_empty() || kinds.next().is_some_and(|kind| HARMLESS_MIDDLEWARES.contains(&kind))
    }

    pub(super) fn routes(&self, service: Field<'a>) -> Vec<Route<'a>> {
        let labels = self.active_labels(service);
        let find = |name: &str| labels.iter().find(|(other, _)| other == name).map(|(_, label)| *label);
        let enable = find("enable");
        let mut routes = Vec::new();
        for (name, label) in &labels {
            match *name.split('.').collect::<Vec<_>>() {
                ["http", "routers", router, "rule"] => {
                    let backend = find(&format!("http.routers.{router}.service")).and_then(Field::text);
                    let mut own = read_router(*label, backend, &labels, service);
                    if let Some(list) = find(&format!("http.routers.{router}.middlewares")) {
                        self.apply_middlewares(list, &mut own, 0);
                    }
                    routes.extend(own);
                }
                ["http", "routers", router, option, ..] => {
                    if find(&format!("http.routers.{router}.rule")).is_none() {
                        label.error("the router has no rule; add one with Host(`NAME`)");
                    }
                    if option.starts_with("entrypoints") && self.has_only_closed_entry_points(*label) {
                        label.error("may restrict access, but host names are served to everyone; name a public entry point, or set 'host' and 'allowFrom' in x-platformd");
                    }
                    check_router_option(option, name, *label);
                }
                ["http", "services", _, "loadbalancer", "server", "port" | "scheme"]
                | ["http", "services", _, "loadbalancer", "sticky", "cookie", ..]
                | ["http", "middlewares", ..]
                | ["enable" | "docker" | "swarm" | "constraint-label", ..] => {}
                ["tcp" | "udp", ..] => {
                    label.error("only HTTP is routed by name; publish the port in 'ports'");
                }
                ["frontend" | "port", ..] | [_, "frontend", ..] => {
                    label.error(
                        "labels of Traefik 1 are not translated; use 'x-platformd: {host: NAME, port: PORT}'",
                    );
                }
                _ => label.warn("has no effect"),
            }
        }
        if let Some(enable) = enable.filter(|_| !labels.iter().any(|(name, _)| name.ends_with(".rule"))) {
            enable.warn("the service gets no host name without a rule; add 'x-platformd: {host: NAME}'");
        }
        routes
    }
}

fn check_router_option(option: &str, name: &str, label: Field) {
    match option {
        "tls" if name.ends_with(".tls.options") => {
            label.error(
                "options of TLS are not supported, and may ask for client certificates; remove the label",
            );
        }
        "priority" => label.warn("has no effect; the most exact host wins, then the longest path"),
        "middlewares" if !name.ends_with(".middlewares") => {
            label.error("expected one list, separated by commas");
        }
        _ if option.starts_with("middlewares[") => label.error("expected one list, separated by commas"),
        _ => {}
    }
}

/// `backend` is the name of the router's service in Traefik.
fn read_router<'a>(
    rule: Field<'a>,
    backend: Option<String>,
    labels: &[(String, Field<'a>)],
    service: Field<'a>,
) -> Vec<Route<'a>> {
    let backend = backend.map(|name| {
        name.to_ascii_lowercase().trim_end_matches("@docker").trim_end_matches("@swarm").to_owned()
    });
    if backend.as_deref() == Some("noop@internal") {
        return Vec::new();
    }
    let server = |option: &str| {
        let name = |label: &'_ str| {
            Some(
                label
                    .strip_prefix("http.services.")?
                    .strip_suffix(option)?
                    .strip_suffix(".loadbalancer.server.")?
                    .to_owned(),
            )
        };
        let is_used = |name: String| backend.as_ref().is_none_or(|backend| *backend == name);
        labels
            .iter()
            .filter(|(label, _)| name(label).is_some_and(is_used))
            .map(|(_, it)| *it)
            .collect::<Vec<_>>()
    };
    let port = match *server("port") {
        [only] => only.port(),
        // Traefik takes the lowest, too.
        [] if backend.as_ref().is_none_or(|name| !name.contains('@')) => {
            container_ports(service).first().copied()
        }
        _ => None,
    };
    let Some(port) = port else {
        rule.error("the port of the container is not known; name one service with loadbalancer.server.port for this router");
        return Vec::new();
    };
    let scheme = server("scheme").first().copied();
    if let Some(scheme) = scheme.filter(|it| !it.is("http") && !it.is("h2c")) {
        scheme.error("the ingress speaks only http and h2c to services; name a port without TLS");
    }
    let Some(hosts) = parse_rule(&rule.text().unwrap_or_default()) else {
        rule.error("expected Host(`NAME`), which may be combined with PathPrefix(`/PATH`), && and ||; change the rule");
        return Vec::new();
    };
    let is_grpc = scheme.is_some_and(|it| it.is("h2c"));
    let is_sticky = |(name, label): &&(String, Field<'a>)| {
        let parts = name
            .strip_prefix("http.services.")
            .and_then(|rest| rest.split_once(".loadbalancer.sticky.cookie"));
        parts.is_some_and(|(name, option)| {
            backend.as_ref().is_none_or(|backend| backend == name)
                && !(option.is_empty() && label.is("false"))
        })
    };
    let labels =
        Vec::from_iter(labels.iter().find(is_sticky).map(|(_, label)| ("STICKY", "true".to_owned(), *label)));
    let front_door = FrontDoor { labels, ..FrontDoor::default() };
    hosts
        .into_iter()
        .map(|host| Route { host, port, is_grpc, front_door: front_door.clone(), origin: rule })
        .collect()
}

/// The host and the path of one alternative of a rule.
type Alternative<'t> = (Option<&'t str>, Option<&'t str>);

/// Routes such as `example.com/api`. `None` if the rule has another matcher, or matches any host.
fn parse_rule(mut text: &str) -> Option<Vec<String>> {
    let alternatives = parse_any(&mut text, 0).filter(|_| text.trim().is_empty())?;
    let route = |(host, path): Alternative| {
        Some(format!("{}{}", host?, path.unwrap_or_default().trim_end_matches('/')))
    };
    alternatives.into_iter().map(route).collect()
}

fn take(text: &mut &str, token: &str) -> bool {
    text.trim_start().strip_prefix(token).map(|rest| *text = rest).is_some()
}

fn parse_any<'t>(text: &mut &'t str, depth: usize) -> Option<Vec<Alternative<'t>>> {
    let mut any = Vec::new();
    loop {
        let mut all = parse_matcher(text, depth)?;
        while take(text, "&&") {
            let others = parse_matcher(text, depth).filter(|it| it.len() * all.len() <= ALTERNATIVES_MAX)?;
            let pairs = all.iter().flat_map(|a| others.iter().map(move |b| (*a, *b)));
            let both = |(a, b): (Alternative<'t>, Alternative<'t>)| {
                (a.0.and(b.0).is_none() && a.1.and(b.1).is_none()).then_some((a.0.or(b.0), a.1.or(b.1)))
            };
            all = pairs.map(both).collect::<Option<_>>()?;
        }
        any.extend(all);
        if any.len() > ALTERNATIVES_MAX || !take(text, "||") {
            return Some(any).filter(|any| any.len() <= ALTERNATIVES_MAX);
        }
    }
}

fn parse_matcher<'t>(text: &mut &'t str, depth: usize) -> Option<Vec<Alternative<'t>>> {
    if depth < DEPTH_MAX && take(text, "(") {
        return parse_any(text, depth + 1).filter(|_| take(text, ")"));
    }
    let is_host = take(text, "Host(");
    if !is_host && !take(text, "PathPrefix(") {
        return None;
    }
    let (arguments, rest) = text.split_once(')')?;
    *text = rest;
    let read = |argument: &'t str| {
        let value = ['`', '"']
            .into_iter()
            .find_map(|quote| argument.trim().strip_prefix(quote)?.strip_suffix(quote))?;
        if is_host {
            Some((Some(value), None))
        } else {
            value.starts_with('/').then_some((None, Some(value)))
        }
    };
    arguments.split(',').map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_only_rules_that_name_their_hosts() {
        let routes = |rule: &str| parse_rule(rule).map(|routes| routes.join(" "));
        assert_eq!(routes("Host(`a.example`, \"b.example\")").unwrap(), "a.example b.example");
        let rule = "Host(`a.example`) && (PathPrefix(`/api/`) || PathPrefix(`/`)) || Host(`c.example`)";
        assert_eq!(routes(rule).unwrap(), "a.example/api a.example c.example");
        let nested = format!("{}Host(`a`){}", "(".repeat(100), ")".repeat(100));
        for rule in [
            "PathPrefix(`/api`)",
            "Host(`a`) || PathPrefix(`/x`)",
            "Host(`a`) && ClientIP(`10.0.0.0/8`)",
            "Host(`a`) && !PathPrefix(`/admin`)",
            "Host(`a`) && Host(`b`)",
            "Host(`a`) x",
            "(Host(`a`)",
            "",
            &nested,
        ] {
            assert_eq!(routes(rule), None, "{rule}");
        }
    }
}
