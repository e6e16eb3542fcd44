//! Selects the tasks of a group whose output is shown, and names their apps.

use std::collections::BTreeMap;

use super::{INSTANCES_MAX, select_tasks};
use crate::error::ApiError;
use crate::extract::Query;
use platformd_core::domain::{AppId, TaskId};
use platformd_core::state::ClusterState;

#[derive(Clone)]
pub(super) struct Group {
    id: AppId,
    /// The first [`INSTANCES_MAX`] apps with their paths below the group, which end in the names of their services.
    names: BTreeMap<AppId, String>,
}

impl Group {
    pub(super) fn of(state: &ClusterState, id: &AppId) -> Self {
        let name = |app: &AppId| {
            let service = state.current(app).and_then(|current| current.spec.name_in_project(app));
            let path = service.map_or_else(|| app.to_string(), |name| format!("{}/{name}", app.parent()));
            (app.clone(), path.get(id.as_str().len() + 1..).unwrap_or_default().to_owned())
        };
        Self {
            id: id.clone(),
            names: state.apps_in_group(id.as_str()).take(INSTANCES_MAX).map(name).collect(),
        }
    }

    pub(super) fn apps(&self) -> impl Iterator<Item = &AppId> {
        self.names.keys()
    }

    /// The name of the app, which may be deleted, padded to the longest name, and a space.
    pub(super) fn column(&self, app: Option<&AppId>) -> String {
        let width = self.names.values().map(String::len).max().unwrap_or(0);
        let name = app.and_then(|app| {
            self.names.get(app).map(String::as_str).or(app.as_str().get(self.id.as_str().len() + 1..))
        });
        format!("{:width$} ", name.unwrap_or_default())
    }

    /// The tasks that the output of each app has. If there are too many, each app keeps the same number.
    pub(super) fn select_tasks(
        &self,
        state: &ClusterState,
        query: &Query,
    ) -> Result<(Vec<TaskId>, Vec<String>), ApiError> {
        let of_apps = self.apps().filter_map(|app| select_tasks(state, app, query).ok());
        let mut tasks: Vec<(usize, TaskId)> =
            of_apps.flat_map(|(tasks, _)| tasks.into_iter().enumerate()).collect();
        tasks.sort_by_key(|(position, _)| *position);
        let (id, mut notes) = (&self.id, Vec::new());
        if tasks.is_empty() && query.flag("follow", false) {
            notes.push(format!("no instance of {id} is running; waiting for one"));
        } else if tasks.is_empty() {
            let what = if query.flag("previous", false) { "task has ended" } else { "instance has run" };
            return Err(ApiError::missing(format!("Group '{id}' has no output: no {what}")));
        }
        if tasks.len() > INSTANCES_MAX || state.apps_in_group(id.as_str()).nth(INSTANCES_MAX).is_some() {
            notes.push(format!(
                "this is the output of at most {INSTANCES_MAX} instances; name an app to see others"
            ));
        }
        Ok((tasks.into_iter().take(INSTANCES_MAX).map(|(_, task)| task).collect(), notes))
    }
}
