//! The apps of projects as the main thread sees them: applies the agent's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::sync::Notify;

use super::balancer::Balancer;
use super::peer::PeerKeyring;
use super::projects::{ProjectRoutes, RoutedApp};
use super::upstream::Upstream;
use platformd_core::domain::{AppId, TaskId};
use platformd_core::protocol::{Endpoint, ProjectApp, ProjectChanges, ProjectTask};

/// Takes the place of the service port for an instance that is reached by name.
const NO_SERVICE_PORT: u16 = 0;

impl ProjectRoutes {
    /// Returns the instances that have left the table, and are to be drained.
    pub fn apply(&mut self, changes: ProjectChanges, drained: &Arc<Notify>) -> Vec<Arc<Upstream>> {
        let ProjectChanges { full, apps, mut removed, peer_keys } = changes;
        if let Some(keys) = peer_keys {
            self.keys = Arc::new(PeerKeyring::new(keys));
        }
        if full {
            let kept: BTreeSet<&AppId> = apps.iter().map(|it| &it.app).collect();
            removed = self.all().map(|it| &it.routes.app).filter(|it| !kept.contains(it)).cloned().collect();
            self.has_table = true;
        }
        let mut left = Vec::new();
        for app in removed {
            left.extend(self.remove(&app).into_values());
        }
        for routes in apps {
            let mut known = self.remove(&routes.app);
            let app = routed_app(routes, &mut known, drained);
            let id = app.routes.app.clone();
            self.apps.entry(id.parent().to_owned()).or_default().insert(id, app);
            left.extend(known.into_values());
        }
        left
    }

    fn remove(&mut self, app: &AppId) -> BTreeMap<TaskId, Arc<Upstream>> {
        let Some(apps) = self.apps.get_mut(app.parent()) else { return BTreeMap::new() };
        let removed = apps.remove(app);
        if apps.is_empty() {
            self.apps.remove(app.parent());
        }
        removed.map(|app| app.upstreams).unwrap_or_default()
    }

    fn all(&self) -> impl Iterator<Item = &RoutedApp> {
        self.apps.values().flat_map(BTreeMap::values)
    }

    /// What makes another table equal to this one.
    pub fn copy(&self) -> ProjectChanges {
        let apps = self.all().map(|app| app.routes.clone()).collect();
        ProjectChanges {
            full: self.has_table,
            apps,
            removed: Vec::new(),
            peer_keys: self.keys.source.clone(),
        }
    }

    /// Probes the peer ports that have failed. Describes one of them, unless the leader knows that its host is away.
    pub fn check_peers(&self) -> Option<String> {
        let mut problem = None;
        for upstream in self.all().flat_map(|app| app.upstreams.values()).filter(|it| it.is_avoided()) {
            upstream.probe_if_avoided();
            let Endpoint { host, port, weight, .. } = &upstream.endpoint;
            if *weight > 0 && problem.is_none() {
                problem = Some(format!(
                    "cannot connect to the peer port {port} of {host}; if that machine is up, allow the port in its firewall"
                ));
            }
        }
        problem
    }
}

impl RoutedApp {
    /// The instance with this address of its own, even if the app's name does not lead to it.
    pub fn instance_at(&self, address: Ipv4Addr) -> Option<Arc<Upstream>> {
        let has_address =
            |it: &&ProjectTask| it.task.parts().is_some_and(|(id, _)| id.project_address() == address);
        let task = self.routes.tasks.iter().find(has_address)?;
        let unlisted = || Arc::new(Upstream::new(NO_SERVICE_PORT, peer_endpoint(task), 0, Arc::default()));
        Some(self.upstreams.get(&task.task).map_or_else(unlisted, Arc::clone))
    }
}

fn peer_endpoint(task: &ProjectTask) -> Endpoint {
    let (port, weight) = (task.peer_port.unwrap_or(0), task.weight.unwrap_or(0).min(1));
    Endpoint { task: task.task.clone(), host: task.host.clone(), port, weight }
}

/// Takes the instances that stay from `known`.
fn routed_app(
    routes: ProjectApp,
    known: &mut BTreeMap<TaskId, Arc<Upstream>>,
    drained: &Arc<Notify>,
) -> RoutedApp {
    let (mut upstreams, mut weighted) = (BTreeMap::new(), Vec::new());
    for (task, weight) in routes.tasks.iter().filter_map(|task| Some((task, task.weight?))) {
        let endpoint = peer_endpoint(task);
        let is_same = known.get(&task.task).is_some_and(|it| it.endpoint == endpoint);
        let upstream = is_same.then(|| known.remove(&task.task)).flatten();
        let upstream = upstream
            .unwrap_or_else(|| Arc::new(Upstream::new(NO_SERVICE_PORT, endpoint, 0, Arc::clone(drained))));
        weighted.push((weight, Arc::clone(&upstream)));
        upstreams.insert(task.task.clone(), upstream);
    }
    RoutedApp { address: routes.app.project_address(), routes, upstreams, balancer: Balancer::new(weighted) }
}
