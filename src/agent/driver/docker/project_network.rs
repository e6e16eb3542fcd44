//! Creates a network for each project that has containers on this host, and removes it after the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, Weak};

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, EndpointSettings, NetworkCreateRequest, NetworkInspect,
};
use bollard::query_parameters::ListNetworksOptionsBuilder;
use tokio::sync::Mutex;

use super::DockerDriver;
use super::engine::{CHANGE_TIMEOUT, CallError, QUERY_TIMEOUT, within};
use super::name_server::{FirewallCheck, container_network};
use crate::driver::DriverError;
use crate::proxy::{NO_PROXY_PROBLEM, ProjectNetworks, default_route_mtu, project_bridge};
use platformd_base::env;
use platformd_core::domain::{LaunchProject, TaskId};

/// On networks: [`ProjectSettings::dir`].
const LABEL_DIR: &str = "platformd.dir";
const LABEL_PROJECT: &str = "platformd.project";
/// On containers: the name of their project's network.
pub(super) const LABEL_NETWORK: &str = "platformd.network";
/// Source: `HOST_NAME_MAX` in gethostname(2), without the terminating NUL byte.
const HOST_NAME_BYTES_MAX: usize = 63;
const DEFAULT_MTU: u32 = 1500;

/// The networks in which a container is being created. Locked while networks are created or removed. The agents of
/// `platformd dev` share their networks, so there is one for the process.
static RESERVED: Mutex<BTreeMap<String, Weak<()>>> = Mutex::const_new(BTreeMap::new());

#[derive(Clone, Debug, Default)]
pub struct ProjectSettings {
    /// The directory of the proxy. Agents with the same one share their networks.
    pub dir: PathBuf,
    /// `None` without a proxy.
    pub networks: Option<Arc<ProjectNetworks>>,
    /// Whether Docker's aliases may replace the proxy, because all containers are on this engine.
    pub allows_aliases: bool,
}

/// Whether the engine may have networks of this agent. Spares the others a request for each task.
#[derive(Debug)]
pub(super) struct MayHaveNetworks(AtomicBool);

impl Default for MayHaveNetworks {
    fn default() -> Self {
        Self(AtomicBool::new(true))
    }
}

/// Keeps a network until its container exists.
pub(super) type Reservation = Arc<()>;

impl DockerDriver {
    /// Puts the container into the network of its project, with the resolver as its first name server.
    pub(super) async fn join_project(
        &self,
        task: &TaskId,
        project: &LaunchProject,
        request: &mut ContainerCreateBody,
    ) -> Result<(Reservation, Option<FirewallCheck>), DriverError> {
        let name = project_bridge(&self.settings.projects.dir, &project.id);
        let (reservation, found) = self.reserve_network(&name, &project.id).await.map_err(|error| {
            let is_refused = matches!(error, CallError::Refused(_) | CallError::NotFound(_));
            match error.into_driver_error(format!("cannot create a network for project {}", project.id)) {
                DriverError::Failed(text) if is_refused => DriverError::Failed(format!(
                    "{text}; if Docker has no addresses left, add default-address-pools to /etc/docker/daemon.json"
                )),
                error => error,
            }
        })?;
        request.labels.get_or_insert_default().insert(LABEL_NETWORK.to_owned(), name.clone());
        request.hostname = request.hostname.take().or_else(|| host_name(task, project));
        request.host_config.get_or_insert_default().network_mode = Some(name.clone());
        // Aliases of parameters were meant for another network.
        request.networking_config = None;
        let check = match self.open_project(&project.id, found).await {
            Ok(check) => {
                let servers = request.host_config.get_or_insert_default().dns.get_or_insert_default();
                servers.insert(0, check.network.gateway.to_string());
                Some(check)
            }
            Err(reason) if self.settings.projects.allows_aliases => {
                warn_about_aliases(&reason);
                let endpoint =
                    EndpointSettings { aliases: Some(project.names.clone()), ..Default::default() };
                request.networking_config.get_or_insert_default().endpoints_config =
                    Some([(name, endpoint)].into());
                self.choose_name_server(request).await
            }
            Err(reason) => {
                let text =
                    format!("this agent cannot provide the network of project {}: {reason}", project.id);
                return Err(DriverError::Failed(text));
            }
        };
        Ok((reservation, check))
    }

    /// Lets the agent see the connections of a running container that do not pass the proxy.
    pub(super) fn record_namespace(&self, task: &TaskId, container: &ContainerInspectResponse) {
        let labels = container.config.as_ref().and_then(|config| config.labels.as_ref());
        if labels.is_some_and(|labels| labels.contains_key(LABEL_NETWORK))
            && let Some(networks) = &self.settings.projects.networks
            && let Some(path) = container.network_settings.as_ref().and_then(|it| it.sandbox_key.clone())
        {
            networks.set_namespace(task, path);
        }
    }

    async fn reserve_network(
        &self,
        name: &str,
        project: &str,
    ) -> Result<(Reservation, NetworkInspect), CallError> {
        let (docker, mut reserved) = (self.engine.docker()?, RESERVED.lock().await);
        self.may_have_networks.0.store(true, Ordering::Relaxed);
        let found = match within(QUERY_TIMEOUT, docker.inspect_network(name, None)).await {
            Err(CallError::NotFound(_)) => {
                let labels = [
                    (LABEL_DIR, self.settings.projects.dir.display().to_string()),
                    (LABEL_PROJECT, project.into()),
                ];
                // Otherwise the engine's own setting applies.
                let mtu = env::blocking(default_route_mtu).await.filter(|mtu| *mtu < DEFAULT_MTU);
                let mtu = mtu.map(|mtu| ("com.docker.network.driver.mtu".to_owned(), mtu.to_string()));
                let bridge = ("com.docker.network.bridge.name".to_owned(), name.to_owned());
                let request = NetworkCreateRequest {
                    name: name.to_owned(),
                    driver: Some("bridge".to_owned()),
                    options: Some(mtu.into_iter().chain([bridge]).collect()),
                    labels: Some(labels.map(|(label, value)| (label.to_owned(), value)).into()),
                    ..NetworkCreateRequest::default()
                };
                within(CHANGE_TIMEOUT, docker.create_network(request)).await?;
                within(QUERY_TIMEOUT, docker.inspect_network(name, None)).await?
            }
            found => found?,
        };
        if found.labels.as_ref().and_then(|labels| labels.get(LABEL_PROJECT)).is_none_or(|it| it != project) {
            return Err(CallError::Conflict(format!("another network has the name {name}; remove it")));
        }
        let reservation = reserved.get(name).and_then(Weak::upgrade).unwrap_or_default();
        reserved.insert(name.to_owned(), Arc::downgrade(&reservation));
        Ok((reservation, found))
    }

    /// The error is a message for users.
    async fn open_project(&self, project: &str, found: NetworkInspect) -> Result<FirewallCheck, String> {
        let settings = self.settings.projects.networks.as_ref().zip(self.settings.resolver.as_ref());
        let (networks, resolver) = settings.ok_or(NO_PROXY_PROBLEM)?;
        if let Some(problem) = networks.problem().await {
            return Err(problem);
        }
        if self.engine_info().await.is_ok_and(|info| info.is_rootless) {
            return Err("Docker runs without root; use an engine that runs as root".to_owned());
        }
        let network = container_network(found).ok_or("Docker has given it no IPv4 addresses")?;
        networks.open(project, network).await?;
        Ok(FirewallCheck { resolver: Arc::clone(resolver), network, is_of_project: true })
    }

    /// A failure is logged, and the next call tries again.
    pub(super) async fn remove_unused_networks(&self) {
        if self.may_have_networks.0.load(Ordering::Relaxed)
            && let Err(error) = self.try_to_remove_networks().await
        {
            tracing::debug!(?error, "failed to remove the unused networks of projects");
        }
    }

    async fn try_to_remove_networks(&self) -> Result<(), CallError> {
        let ProjectSettings { dir, networks, .. } = &self.settings.projects;
        let (docker, mut reserved) = (self.engine.docker()?, RESERVED.lock().await);
        // First, since a reservation ends only when its container exists.
        reserved.retain(|_, reservation| reservation.strong_count() > 0);
        let filters = [("label".to_owned(), vec![format!("{LABEL_DIR}={}", dir.display())])].into();
        let options = ListNetworksOptionsBuilder::default().filters(&filters).build();
        let own = within(QUERY_TIMEOUT, docker.list_networks(Some(options))).await?;
        let own: BTreeSet<String> = own.into_iter().filter_map(|network| network.name).collect();
        let mut used: BTreeSet<String> = reserved.keys().cloned().collect();
        if !own.is_empty() {
            let containers = self.engine.list_labelled(LABEL_NETWORK.to_owned()).await?;
            used.extend(
                containers.into_iter().filter_map(|container| container.labels?.remove(LABEL_NETWORK)),
            );
        }
        if let Some(networks) = networks {
            networks.retain(|project| used.contains(&project_bridge(dir, project))).await;
        }
        let mut result = Ok(());
        for name in own.difference(&used) {
            result = result.and(within(CHANGE_TIMEOUT, docker.remove_network(name)).await);
        }
        self.may_have_networks.0.store(result.is_err() || !own.is_disjoint(&used), Ordering::Relaxed);
        result
    }
}

/// Docker writes the first label of the host name into the container's own `/etc/hosts`, and tells no other container.
fn host_name(task: &TaskId, project: &LaunchProject) -> Option<String> {
    let service = project.names.first().filter(|name| !name.contains('.'))?;
    Some(format!("{service}.{}", task.parts()?.0.short())).filter(|name| name.len() <= HOST_NAME_BYTES_MAX)
}

fn warn_about_aliases(reason: &str) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            reason,
            "projects use Docker's aliases instead of the proxy, so their connections do not wait for ready instances"
        );
    });
}
