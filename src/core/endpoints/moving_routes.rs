//! Host names that a running deployment gives to an app, or takes from it. Until the app that gets one has a ready
//! instance, its requests go where they went before.

use super::{AppHosts, ServiceRoutes};
use crate::domain::{AppId, HostRoute, RoutedPort};
use crate::state::ClusterState;

type Routes = Vec<(RoutedPort, HostRoute)>;

/// The routes that are added, and those that are removed. `None` unless a deployment changes the app.
fn changes(state: &ClusterState, app: &AppId) -> Option<(Routes, Routes)> {
    let row = state.apps.get(app)?;
    state.deployments.get(row.deployment.as_ref()?)?;
    let routes_of = |version| {
        let version = state.versions.get(&(app.clone(), version));
        version.map(|it| AppHosts::OfLabels.of(state, it)).unwrap_or_default()
    };
    let (after, before) = (routes_of(row.version), row.last_good.map(routes_of).unwrap_or_default());
    let without = |routes: &Routes, others: &Routes| -> Routes {
        let has =
            |route: &HostRoute| others.iter().any(|(_, it)| it.host == route.host && it.path == route.path);
        routes.iter().filter(|(_, route)| !has(route)).cloned().collect()
    };
    Some((without(&after, &before), without(&before, &after)))
}

pub(super) fn are_moving(state: &ClusterState, app: &AppId) -> bool {
    changes(state, app).is_some_and(|(added, removed)| !added.is_empty() || !removed.is_empty())
}

pub(super) fn mark<'a>(
    state: &ClusterState,
    app: &AppId,
    ports: impl Iterator<Item = &'a mut ServiceRoutes>,
) {
    let Some((added, removed)) = changes(state, app) else { return };
    for routes in ports {
        let is_own = |(port, _): &&(RoutedPort, HostRoute)| port.service_port == routes.service_port;
        if routes.endpoints.is_empty() {
            routes.exposure.is_awaited = added.iter().any(|it| is_own(&it));
        } else {
            routes.exposure.former_hosts =
                removed.iter().filter(is_own).map(|(_, route)| route.clone()).collect();
        }
    }
}
