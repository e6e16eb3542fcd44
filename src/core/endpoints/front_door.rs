//! Protection, sticky sessions and plain HTTP in the routes of a port.

use super::{Exposure, ServiceRoutes};
use crate::domain::{AppId, RoutedPort, RunSpec};
use crate::state::ClusterState;

pub(super) fn with_labels(exposure: Exposure, spec: &RunSpec, port: &RoutedPort) -> Exposure {
    Exposure {
        protection: spec.protection(port.index).map(Box::new),
        is_sticky: port.mode.has_requests() && spec.is_sticky_port(port.index),
        vips: spec.ports().nth(port.index).map(|it| spec.vips(&it)).unwrap_or_default(),
        response_timeout: spec.response_timeout(port.index),
        keeps_plain_http: spec.keeps_plain_http(port.index),
        request_logging: spec.request_logging(),
        ..exposure
    }
}

/// Protection begins when a deployment starts, and ends only after the instances that were deployed with it have left.
pub(super) fn keep_protection<'a>(
    state: &ClusterState,
    app: &AppId,
    ports: impl Iterator<Item = &'a mut ServiceRoutes>,
) {
    let Some((row, current)) = state.apps.get(app).zip(state.current(app)) else { return };
    if state.app_instances(app).all(|it| it.version == row.version) {
        return;
    }
    let hosts = current.spec.port_hosts();
    for routes in ports.filter(|routes| routes.exposure.protection.is_none()) {
        // A host name may still lead to the service port of the earlier version.
        let mut moving = hosts.iter().filter(|host| routes.exposure.hosts.contains(&host.route));
        let of_host = moving.find_map(|host| current.spec.protection(host.port_index));
        let of_instance = || {
            let rows = routes.endpoints.iter().filter_map(|endpoint| Some(state.task(&endpoint.task)?.0));
            rows.filter(|it| it.version != row.version).find_map(|it| {
                let spec = &state.app_version_of(it)?.spec;
                spec.protection(spec.ports().find(|port| port.service_port == routes.service_port)?.index)
            })
        };
        routes.exposure.protection = of_host.or_else(of_instance).map(Box::new);
    }
}
