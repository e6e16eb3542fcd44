//! Refuses apps that would have the same address in the network of their project.

use std::collections::{BTreeMap, BTreeSet};

use super::RequestError;
use crate::domain::{AppId, Violation};
use crate::state::{AppChange, ClusterState};

pub(super) fn check(state: &ClusterState, changes: &[AppChange]) -> Result<(), RequestError> {
    let changed = changes.iter().filter_map(|change| change.content.as_deref());
    let changed: Vec<&AppId> =
        changed.filter(|it| it.spec.is_on_project_network()).map(|it| &it.app).collect();
    let projects: BTreeSet<&str> = changed.iter().map(|app| app.parent()).collect();
    let stored = projects.iter().flat_map(|project| state.apps_in_group(project));
    let stored = stored.filter(|app| state.current(app).is_some_and(|it| it.spec.is_on_project_network()));
    let mut apps = BTreeMap::new();
    for app in stored.chain(changed) {
        if let Some(other) = apps.insert((app.parent(), app.project_address()), app).filter(|it| *it != app) {
            let message = format!(
                "{app} would have the address {} of {other}, because addresses are hashes of ids; give it another id, \
                 and keep the name as an alias",
                app.project_address()
            );
            return Err(RequestError::Violations(vec![Violation::new("/id", message)]));
        }
    }
    Ok(())
}
