//! Service ports that the proxies of all hosts forward to instances.

use super::{HealthProtocol, PortProtocol, RunSpec};

/// Apps with this label are served by marathon-lb, which listens on their service ports. `HAPROXY_{n}_GROUP` does the
/// same for one port.
const MARATHON_LB_LABEL: &str = "HAPROXY_GROUP";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutedPort {
    pub service_port: u16,
    /// Position in the host ports of a task.
    pub host_port_index: usize,
    /// Whether the proxy balances HTTP requests instead of TCP connections.
    pub is_http: bool,
}

impl RunSpec {
    /// Leaves out ports without a service port or host port, UDP ports and those that marathon-lb serves.
    pub fn routed_ports(&self) -> Vec<RoutedPort> {
        if self.labels.contains_key(MARATHON_LB_LABEL) {
            return Vec::new();
        }
        let mappings = self.container.iter().flat_map(|container| &container.port_mappings);
        let ports: Vec<(u16, PortProtocol, bool)> = if self.is_host_network() {
            self.port_definitions.iter().map(|port| (port.port, port.transport, true)).collect()
        } else {
            mappings.map(|port| (port.service_port, port.transport, port.host_port.is_some())).collect()
        };
        let mut routed: Vec<RoutedPort> = Vec::new();
        let on_host = ports.into_iter().enumerate().filter(|(_, (.., has_host_port))| *has_host_port);
        for (host_port_index, (index, (service_port, transport, _))) in on_host.enumerate() {
            let is_duplicate = routed.iter().any(|port| port.service_port == service_port);
            let is_external = self.labels.contains_key(&format!("HAPROXY_{index}_GROUP"));
            if service_port != 0 && transport != PortProtocol::Udp && !is_duplicate && !is_external {
                let is_http = self.is_http_port(index, service_port);
                routed.push(RoutedPort { service_port, host_port_index, is_http });
            }
        }
        routed
    }

    /// Names of the labels that assign service ports to marathon-lb.
    pub fn marathon_lb_labels(&self) -> impl Iterator<Item = &str> {
        self.labels.keys().map(String::as_str).filter(|name| {
            let index = name.strip_prefix("HAPROXY_").and_then(|rest| rest.strip_suffix("_GROUP"));
            *name == MARATHON_LB_LABEL || index.is_some_and(|index| index.parse::<usize>().is_ok())
        })
    }

    /// Whether the port at `index` speaks HTTP: by the label `PLATFORMD_{n}_MODE`, or else if it has an HTTP health
    /// check.
    fn is_http_port(&self, index: usize, service_port: u16) -> bool {
        if let Some(mode) = self.labels.get(&format!("PLATFORMD_{index}_MODE")) {
            return mode.eq_ignore_ascii_case("http");
        }
        self.health_checks.iter().any(|check| {
            let is_http = matches!(check.protocol, HealthProtocol::Http | HealthProtocol::MesosHttp);
            let checked = check.port_index.and_then(|checked| usize::try_from(checked).ok()).unwrap_or(0);
            is_http && check.port.map_or(checked == index, |port| port == service_port)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Container, Network, PortDefinition, PortMapping};
    use crate::testkit::an_app;

    fn with_ports(ports: &[u16]) -> RunSpec {
        let definition = |port: &u16| PortDefinition { port: *port, ..PortDefinition::default() };
        RunSpec { port_definitions: ports.iter().map(definition).collect(), ..RunSpec::default() }
    }

    fn label(spec: RunSpec, name: &str, value: &str) -> RunSpec {
        RunSpec { labels: [(name.to_owned(), value.to_owned())].into(), ..spec }
    }

    /// Expects service port, position of the host port and whether it is an HTTP port.
    #[track_caller]
    fn check(spec: &RunSpec, expected: &[(u16, usize, bool)]) {
        let routed = spec.routed_ports();
        let found: Vec<_> =
            routed.iter().map(|port| (port.service_port, port.host_port_index, port.is_http)).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn routes_service_ports_unless_marathon_lb_serves_them() {
        let two = with_ports(&[10_000, 10_001]);
        check(&two, &[(10_000, 0, false), (10_001, 1, false)]);
        check(&label(two.clone(), "HAPROXY_GROUP", "external"), &[]);
        check(&label(two, "HAPROXY_0_GROUP", "external"), &[(10_001, 1, false)]);
        let mut udp = with_ports(&[10_000, 0, 10_000]);
        check(&udp, &[(10_000, 0, false)]);
        udp.port_definitions[0].transport = PortProtocol::Udp;
        check(&udp, &[(10_000, 2, false)]);
    }

    #[test]
    fn skips_container_ports_that_are_not_published() {
        let mapping =
            |service_port, host_port| PortMapping { service_port, host_port, ..PortMapping::default() };
        let port_mappings = vec![mapping(10_000, None), mapping(10_001, Some(0)), mapping(10_002, Some(80))];
        let spec = RunSpec {
            networks: vec![Network::Bridge],
            container: Some(Container { port_mappings, ..Container::default() }),
            ..RunSpec::default()
        };
        check(&spec, &[(10_001, 0, false), (10_002, 1, false)]);
    }

    #[test]
    fn finds_http_ports_by_health_check_or_label() {
        let mut spec = with_ports(&[10_000, 10_001]);
        spec.health_checks = an_app("/a").health_check().spec().health_checks;
        check(&spec, &[(10_000, 0, false), (10_001, 1, false)]);
        spec.health_checks[0].protocol = HealthProtocol::Http;
        check(&spec, &[(10_000, 0, true), (10_001, 1, false)]);
        spec.health_checks[0].port = Some(10_001);
        check(&spec, &[(10_000, 0, false), (10_001, 1, true)]);
        check(&label(spec, "PLATFORMD_1_MODE", "tcp"), &[(10_000, 0, false), (10_001, 1, false)]);
        check(&label(with_ports(&[10_000]), "PLATFORMD_0_MODE", "http"), &[(10_000, 0, true)]);
    }
}
