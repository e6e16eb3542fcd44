//! Routing tables: which instances receive the traffic of a service port.
//!
//! The leader sends [`Routes`] to each agent, which passes them to the proxy of its host. The proxy answers with
//! [`RoutesApplied`]. An instance that left the table may be stopped when every proxy has applied the change and
//! has no open request to the instance.

use std::borrow::Cow;

use serde::{Deserialize, Serialize, Serializer};

use super::{Exposure, Fence, IngressChanges, IngressReport};
pub use crate::domain::TrafficMode;
use crate::domain::{AppId, TaskId};

/// Changes of the routing table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    /// `index` is the state index from which the table was computed. A proxy ignores tables with a lower fence
    /// than the one it has applied.
    pub fence: Fence,
    /// Whether `services` is the whole table, or only what changed.
    pub full: bool,
    pub services: Vec<ServiceRoutes>,
    /// Service ports that no longer exist. Empty if `full`.
    #[serde(default)]
    pub removed: Vec<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ingress: IngressChanges,
}

/// The instances behind one service port.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "EncodedRoutes<'static>")]
pub struct ServiceRoutes {
    /// The proxies of all hosts listen on this port.
    pub service_port: u16,
    pub app: AppId,
    pub mode: TrafficMode,
    /// Sorted by instance id, backups last. Without endpoints the port accepts connections and answers 503 or closes them.
    pub endpoints: Vec<Endpoint>,
    pub exposure: Exposure,
}

/// The instances of a protected port have a field of their own. So a program that would ignore the protection finds none
/// and answers 503, also if it reads the stored routes or takes over from a newer proxy after a downgrade.
#[derive(Serialize, Deserialize)]
struct EncodedRoutes<'a> {
    service_port: u16,
    app: Cow<'a, AppId>,
    mode: TrafficMode,
    endpoints: Cow<'a, [Endpoint]>,
    #[serde(default, skip_serializing_if = "is_default")]
    exposure: Cow<'a, Exposure>,
    #[serde(default, skip_serializing_if = "is_default")]
    protected_endpoints: Cow<'a, [Endpoint]>,
}

impl Serialize for ServiceRoutes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (all, none) = (Cow::Borrowed(self.endpoints.as_slice()), Cow::default());
        let (endpoints, protected_endpoints) =
            if self.exposure.protection.is_some() { (none, all) } else { (all, none) };
        let (app, exposure) = (Cow::Borrowed(&self.app), Cow::Borrowed(&self.exposure));
        EncodedRoutes {
            service_port: self.service_port,
            app,
            mode: self.mode,
            endpoints,
            exposure,
            protected_endpoints,
        }
        .serialize(serializer)
    }
}

impl From<EncodedRoutes<'_>> for ServiceRoutes {
    fn from(encoded: EncodedRoutes<'_>) -> Self {
        let EncodedRoutes { service_port, app, mode, endpoints, exposure, protected_endpoints } = encoded;
        let endpoints =
            if exposure.protection.is_some() { protected_endpoints } else { endpoints }.into_owned();
        Self { service_port, app: app.into_owned(), mode, endpoints, exposure: exposure.into_owned() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub task: TaskId,
    /// Host name or IP address of the agent.
    pub host: String,
    /// Host port of the task.
    pub port: u16,
    /// Share of the requests, relative to the other endpoints of the service port. With 0 the endpoint is a backup, which
    /// gets a request only if all others refuse it.
    #[serde(default = "default_weight")]
    pub weight: u32,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn default_weight() -> u32 {
    1
}

/// The current state of a proxy. Replaces its previous report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutesApplied {
    /// Fence of the table in use; `None` if the proxy has none.
    pub fence: Option<Fence>,
    /// Tasks that left the table and still have open requests or connections.
    #[serde(default)]
    pub busy: Vec<TaskId>,
    /// Service ports on which the proxy does not listen, with the reason.
    #[serde(default)]
    pub closed_ports: Vec<ClosedPort>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ingress: IngressReport,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedPort {
    pub service_port: u16,
    /// A message for users, for example `port is already in use by nginx, process 4711`.
    pub reason: String,
}
