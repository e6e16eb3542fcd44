//! Under which URL each host name of an app answers, or why it does not.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{AppHosts, RoutingTable, ServiceRoutes, claims};
use crate::domain::{AgentId, AppId, HostRoute, is_in_ingress_group};
use crate::protocol::IngressReport;
use crate::state::ClusterState;

/// The response to `GET /v1/hosts`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostList {
    pub hosts: Vec<HostStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostStatus {
    pub host: String,
    pub path: String,
    pub app: String,
    pub service_port: u16,
    /// False for the name that every app has in `platformd dev`.
    pub is_from_label: bool,
    /// `None` while no agent listens for the host.
    pub url: Option<String>,
    /// Set if `url` has plain HTTP, and an agent serves HTTPS, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https_url: Option<String>,
    /// The host name to which requests are redirected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirects_to: Option<String>,
    /// Whether some or all paths need a password or an allowed address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_protected: bool,
    /// Only if just these paths of the route do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protected_paths: Vec<String>,
    pub problem: Option<HostProblem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostProblem {
    pub code: HostProblemCode,
    /// Follows the name of the host.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostProblemCode {
    NoIngress,
    IngressClosed,
    PortConflict,
    NoInstance,
    Shared,
    /// The secret with the passwords is missing or cannot be used.
    PasswordsUnusable,
    /// The brake of a restored cluster is on, so the state does not say what the proxies serve.
    Braked,
    /// Of a later release.
    #[serde(other)]
    Other,
}

/// What the leader knows about the agents that serve host names.
#[derive(Clone, Debug, Default)]
pub struct Ingresses {
    pub reports: Vec<(AgentId, IngressReport)>,
    pub app_hosts: AppHosts,
    /// Why the passwords in a secret cannot be used, by its name.
    pub password_problems: Arc<BTreeMap<String, String>>,
}

impl Ingresses {
    /// Whether any agent serves one of these groups of marathon-lb.
    pub fn serves_group(&self, groups: &str) -> bool {
        self.reports_for(Some(groups)).next().is_some()
    }

    fn reports_for<'a>(
        &'a self,
        groups: Option<&'a str>,
    ) -> impl Iterator<Item = &'a (AgentId, IngressReport)> {
        self.reports.iter().filter(move |(_, report)| {
            groups.is_none_or(|groups| {
                report.group.as_ref().is_some_and(|own| is_in_ingress_group(groups, own))
            })
        })
    }

    /// Omits the hosts that are left to marathon-lb.
    pub fn hosts_of(&self, state: &ClusterState, app: &AppId) -> Vec<HostStatus> {
        if state.current(app).is_none_or(|current| self.app_hosts.of(state, current).is_empty()) {
            return Vec::new();
        }
        let table = RoutingTable::of_app(state, app);
        let mut found = Vec::new();
        for service in claims(state, app, self.app_hosts).into_values().map(|claim| claim.routes) {
            let groups = service.exposure.group.as_deref();
            if groups.is_some_and(|groups| !self.serves_group(groups)) {
                continue;
            }
            let problem = self.port_problem(state, &table, &service);
            for route in &service.exposure.hosts {
                let other = state.apps_with_route(route).find(|other| *other != app);
                let shared = other.map(|other| HostProblem {
                    code: HostProblemCode::Shared,
                    message: format!("may lead to {other}, which has it, too; remove it from one app"),
                });
                let (url, https_url) = self.urls(groups, route);
                let is_forwarded = route.target.is_none();
                let problem =
                    problem.clone().filter(|it| is_forwarded || it.code != HostProblemCode::NoInstance);
                let protection = service.exposure.protection.as_ref().filter(|_| is_forwarded);
                let protected_paths = protection.and_then(|it| it.paths_of_route(&route.path));
                found.push(HostStatus {
                    host: route.host.clone(),
                    path: route.path.clone(),
                    app: app.to_string(),
                    service_port: service.service_port,
                    is_from_label: state.apps_with_route(route).any(|it| it == app),
                    url,
                    https_url,
                    redirects_to: route.target.clone(),
                    is_protected: protected_paths.is_some(),
                    protected_paths: protected_paths.unwrap_or_default(),
                    problem: problem.or_else(|| self.front_door_problem(&service, route)).or(shared),
                });
            }
        }
        found
    }

    /// Follows the name of a host or a port.
    pub fn password_problem(&self, secret: &str) -> Option<String> {
        let problem = self.password_problems.get(secret)?;
        Some(format!("answers with 503, since secret {secret} has no usable passwords: {problem}"))
    }

    fn front_door_problem(&self, service: &ServiceRoutes, route: &HostRoute) -> Option<HostProblem> {
        let secret = service.exposure.protection.as_ref()?.secret().filter(|_| route.target.is_none())?;
        let message = self.password_problem(secret)?;
        Some(HostProblem { code: HostProblemCode::PasswordsUnusable, message })
    }

    fn port_problem(
        &self,
        state: &ClusterState,
        table: &RoutingTable,
        service: &ServiceRoutes,
    ) -> Option<HostProblem> {
        let (reports, port) = (|| self.reports_for(service.exposure.group.as_deref()), service.service_port);
        let closed = reports().find_map(|(agent, report)| Some((agent, report.problems.first()?)));
        let conflict = table.conflicts().find(|it| *it.app == service.app && it.service_port == port);
        let is_open = reports().any(|(_, report)| report.http.or(report.https).is_some());
        let (code, message) = match (conflict, closed) {
            _ if state.is_braked_after_restore() => (
                HostProblemCode::Braked,
                "keeps the routes that the proxies had before the restore, if any, until the brake is released".to_owned(),
            ),
            (_, None) if !is_open => (
                HostProblemCode::NoIngress,
                "does not answer, since no agent has an ingress; set --ingress-http or --ingress-https on one".to_owned(),
            ),
            (Some(conflict), _) => (
                HostProblemCode::PortConflict,
                format!("does not answer, since {} has service port {port}; choose another one", conflict.used_by),
            ),
            _ if is_open && service.exposure.is_awaited => (
                HostProblemCode::NoInstance,
                "does not lead to this app yet, since no instance is ready; an earlier route, if any, still serves it".to_owned(),
            ),
            _ if is_open && service.endpoints.is_empty() => {
                (HostProblemCode::NoInstance, "answers with 503, since no instance is ready".to_owned())
            }
            (None, Some((agent, problem))) => {
                let name = state.agents.get(agent).map_or(agent.as_str(), |row| row.info.hostname.as_str());
                (HostProblemCode::IngressClosed, format!("does not answer on {name}: {problem}"))
            }
            (None, None) => return None,
        };
        Some(HostProblem { code, message })
    }

    /// HTTPS if an agent has it. It comes second for names below `localhost`, whose certificates no browser trusts at first.
    fn urls(&self, groups: Option<&str>, route: &HostRoute) -> (Option<String>, Option<String>) {
        let url = |scheme: &str, default: u16, port: u16| {
            let port = if port == default { String::new() } else { format!(":{port}") };
            format!("{scheme}://{}{port}{}", route.host, route.path)
        };
        let http = self.reports_for(groups).find_map(|(_, it)| Some(url("http", 80, it.http?.port())));
        let https = self.reports_for(groups).find_map(|(_, it)| Some(url("https", 443, it.https?.port())));
        let is_local = route.host.rsplit('.').next() == Some("localhost") && !route.redirects;
        if is_local && http.is_some() { (http, https) } else { (https.or(http), None) }
    }
}
