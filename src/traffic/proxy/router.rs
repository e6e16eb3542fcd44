//! What the ingress knows about host names: their routes, their certificates and open ACME challenges.
//!
//! Workers look names up while the main thread changes them. A lookup and a change cost the same with any number of names.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::certificates::Certificate;
use super::path_spellings::may_be_below;
use super::service::Service;
use platformd_base::transport::ServerCertificate;
use platformd_core::protocol::{AcmeChallenge, Exposure, HostRoute, LoadBalancing, SharedPort, TrafficMode};

/// Source: RFC 8555, section 8.3.
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

#[derive(Default)]
pub struct Router(RwLock<Names>);

/// Keys are host names. That of `*.example.com` is `.example.com`, which is a part of the names that it matches.
#[derive(Default)]
pub struct Names {
    /// Until the first table, an unknown name may well belong to an app.
    pub has_table: bool,
    pub load_balancing: LoadBalancing,
    /// Those of `load_balancing`.
    pub trusted_proxies: Vec<IpNet>,
    /// Longest path first.
    routes: HashMap<String, Vec<PathRoute>>,
    /// The apps for requests and connections that no route matches.
    defaults: HashMap<SharedPort, Arc<Service>>,
    /// The last one is served. A name has several only while one replaces another.
    certificates: HashMap<String, Vec<Arc<Certificate>>>,
    /// Key authorizations by token.
    challenges: HashMap<String, String>,
}

struct PathRoute {
    path: String,
    redirects: bool,
    target: Option<Arc<str>>,
    /// See [`Exposure::former_hosts`].
    is_former: bool,
    service: Arc<Service>,
}

pub struct Match {
    pub service: Arc<Service>,
    /// Whether the route asks for HTTPS, whatever certificate the host has.
    pub redirects: bool,
    /// See [`HostRoute::target`].
    pub target: Option<Arc<str>>,
}

impl PathRoute {
    /// A protected route also gets the other spellings of its path, since a less exact one may lead to the same program.
    fn matches(&self, path: &str) -> bool {
        is_below(path, &self.path) || self.protects(path) && may_be_below(path, &self.path)
    }

    fn protects(&self, path: &str) -> bool {
        self.service.routes().guard.as_ref().is_some_and(|guard| guard.covers(path))
    }
}

impl Router {
    pub fn read(&self) -> RwLockReadGuard<'_, Names> {
        self.0.read()
    }

    /// Workers see all changes that are made with one guard, or none.
    pub fn write(&self) -> RwLockWriteGuard<'_, Names> {
        self.0.write()
    }

    pub fn server_certificate(&self, name: &str) -> Option<ServerCertificate> {
        let certificate = Arc::clone(self.read().certificate(&host_name(name)?)?);
        certificate.parsed()
    }
}

impl Names {
    /// `host` is a result of [`host_name`].
    pub fn route(&self, host: &str, path: &str) -> Option<Match> {
        let matching = || self.routes_of(host).filter(|route| route.matches(path));
        let is_awaited = |route: &PathRoute| route.service.routes().is_awaited;
        let mut route = matching().find(|route| !route.is_former)?;
        if is_awaited(route) {
            let is_protected = route.protects(path);
            let earlier = matching().find(|route| !is_awaited(route));
            route = earlier.filter(|earlier| !is_protected || earlier.protects(path)).unwrap_or(route);
        }
        Some(Match {
            service: Arc::clone(&route.service),
            redirects: route.redirects,
            target: route.target.clone(),
        })
    }

    pub fn default_route(&self, port: SharedPort) -> Option<Arc<Service>> {
        self.defaults.get(&port).cloned()
    }

    pub fn has_host(&self, host: &str) -> bool {
        self.routes_of(host).any(|route| !route.is_former)
    }

    pub fn has_grpc(&self, host: &str) -> bool {
        self.routes_of(host).any(|route| route.service.mode() == TrafficMode::Grpc)
    }

    fn routes_of<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a PathRoute> {
        keys(host).filter_map(|key| self.routes.get(key)).flatten()
    }

    pub fn certificate(&self, host: &str) -> Option<&Arc<Certificate>> {
        keys(host).find_map(|key| self.certificates.get(key)?.last())
    }

    /// The response to a request for `path`, if it asks for an open challenge.
    pub fn key_authorization(&self, path: &str) -> Option<&str> {
        self.challenges.get(path.strip_prefix(CHALLENGE_PATH)?).map(String::as_str)
    }

    pub fn add_routes(&mut self, service: &Arc<Service>, exposure: &Exposure) {
        self.defaults.extend(exposure.shared.map(|port| (port, Arc::clone(service))));
        let current = exposure.hosts.iter().map(|route| (route, false));
        let all = current.chain(exposure.former_hosts.iter().map(|route| (route, true)));
        for (HostRoute { host, path, redirects, target }, is_former) in all {
            let routes = self.routes.entry(key(host).to_owned()).or_default();
            let path = path.trim_end_matches('/').to_owned();
            let target = target.as_deref().map(Arc::from);
            routes.push(PathRoute {
                path,
                redirects: *redirects,
                target,
                is_former,
                service: Arc::clone(service),
            });
            // The port decides between equal routes, so that all proxies choose the same.
            routes.sort_by_key(|route| (std::cmp::Reverse(route.path.len()), route.service.port));
        }
    }

    pub fn remove_routes(&mut self, service_port: u16, exposure: &Exposure) {
        self.defaults.retain(|_, service| service.port != service_port);
        for route in exposure.hosts.iter().chain(&exposure.former_hosts) {
            remove_from(&mut self.routes, &route.host, |route| route.service.port == service_port);
        }
    }

    pub fn add_certificate(&mut self, certificate: &Arc<Certificate>) {
        for name in &certificate.source.names {
            self.certificates.entry(key(name).to_owned()).or_default().push(Arc::clone(certificate));
        }
    }

    pub fn remove_certificate(&mut self, certificate: &Arc<Certificate>) {
        for name in &certificate.source.names {
            remove_from(&mut self.certificates, name, |other| Arc::ptr_eq(other, certificate));
        }
    }

    pub fn set_challenges(&mut self, challenges: Vec<AcmeChallenge>) {
        self.challenges = challenges.into_iter().map(|it| (it.token, it.key_authorization)).collect();
    }

    pub fn challenges(&self) -> Vec<AcmeChallenge> {
        let challenges = self.challenges.clone().into_iter();
        challenges.map(|(token, key_authorization)| AcmeChallenge { token, key_authorization }).collect()
    }
}

fn remove_from<T>(map: &mut HashMap<String, Vec<T>>, name: &str, is_removed: impl Fn(&T) -> bool) {
    let Some(values) = map.get_mut(key(name)) else { return };
    values.retain(|value| !is_removed(value));
    if values.is_empty() {
        map.remove(key(name));
    }
}

fn key(name: &str) -> &str {
    name.strip_prefix('*').unwrap_or(name)
}

/// The keys that match a host, the most exact first.
fn keys(host: &str) -> impl Iterator<Item = &str> {
    std::iter::once(host).chain(host.find('.').and_then(|dot| host.get(dot..)))
}

fn is_below(path: &str, prefix: &str) -> bool {
    prefix.is_empty()
        || path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The name in a `Host` header: in lowercase, without port and final dot. `None` if it has none.
pub fn host_name(authority: &str) -> Option<Cow<'_, str>> {
    let (name, port) = authority.split_once(':').unwrap_or((authority, ""));
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_valid = !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
        && port.bytes().all(|byte| byte.is_ascii_digit());
    let has_capitals = name.bytes().any(|byte| byte.is_ascii_uppercase());
    is_valid.then(|| if has_capitals { name.to_ascii_lowercase().into() } else { name.into() })
}
