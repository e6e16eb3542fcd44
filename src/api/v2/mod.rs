//! Handlers of Marathon's API.

pub(super) mod app_path;
pub(super) mod app_tasks;
pub(super) mod app_writes;
pub(super) mod apps;
pub(super) mod deployments;
pub(super) mod events;
pub(super) mod explain;
mod group_json;
pub(super) mod group_path;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod leader;
pub(super) mod pods;
pub(super) mod queue;
pub(super) mod routes;
pub(super) mod tasks;
