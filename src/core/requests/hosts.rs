//! Keeps two apps from getting the same host and path.

use std::collections::BTreeSet;

use super::RequestError;
use crate::domain::{Access, AppId, Object, PortHost};
use crate::state::{AppChange, ClusterState};

pub(super) fn check(
    access: &Access,
    state: &ClusterState,
    changes: &[AppChange],
) -> Result<(), RequestError> {
    let name = |app: &AppId| match access.can_see(Object::App(app)) {
        true => format!("app '{app}'"),
        false => "an app of another scope".to_owned(),
    };
    if let Some(conflict) = state.host_conflict(changes) {
        let (route, app, other) = (conflict.route, conflict.app, name(&conflict.used_by));
        return Err(RequestError::HostInUse(format!(
            "Host '{route}' of app '{app}' is used by {other}. Remove it there, or choose another host or path."
        )));
    }
    match former_user(state, changes) {
        Some((host, other)) => Err(RequestError::HostInUse(format!(
            "Host '{}' returns to {} if its deployment is rolled back. Try again when that deployment has ended.",
            host.route,
            name(other)
        ))),
        None => Ok(()),
    }
}

/// An added route that a running deployment is taking from another app.
fn former_user<'a>(state: &'a ClusterState, changes: &[AppChange]) -> Option<(PortHost, &'a AppId)> {
    let added = changes.iter().flat_map(|change| state.added_hosts(change));
    let added: BTreeSet<String> =
        added.filter(|it| !it.is_virtual_host).map(|it| it.route.to_string()).collect();
    if added.is_empty() {
        return None;
    }
    let changed: BTreeSet<&AppId> = changes.iter().map(|change| &change.app).collect();
    let running = state.deployments.values().filter(|row| !row.is_rollback).flat_map(|row| &row.changes);
    running.filter(|change| change.after.is_some() && !changed.contains(&change.app)).find_map(|change| {
        let before = state.versions.get(&(change.app.clone(), change.before?))?;
        let host = before.spec.port_hosts().into_iter().find(|it| added.contains(&it.route.to_string()))?;
        Some((host, &change.app))
    })
}
