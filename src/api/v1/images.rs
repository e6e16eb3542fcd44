//! `GET /v1/images`: the digests that versions of apps and pods run, and the pulls that their tasks wait for.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::read_for_optional_app;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::api_types::images::{ImageList, Pull, VersionImage};
use platformd_core::domain::{AppId, AppVersion, PullProgress, SpecVersion, TaskState};
use platformd_core::state::ClusterState;

/// Lists all stored versions of one app, or else the current version of each app.
pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let pulls = context.availability.pulls();
    let work = move || {
        let versions: Vec<(SpecVersion, &AppVersion)> = match &app {
            Some(app) => view.app_versions(app).collect(),
            None => {
                view.apps.values().filter_map(|row| Some((row.version, view.current(&row.id)?))).collect()
            }
        };
        let images = versions.into_iter().flat_map(|(at, version)| images(&view, at, version)).collect();
        ImageList { index: view.index, images, pulls: awaited_pulls(&view, &pulls, app.as_ref()) }
    };
    Ok(Json(blocking(work).await).into_response())
}

fn images(state: &ClusterState, at: SpecVersion, version: &AppVersion) -> Vec<VersionImage> {
    let pinned = state.pinned_images(version);
    let images = version.spec.images().map(|docker| {
        let digest = pinned.and_then(|pinned| pinned.digests.get(&docker.image)).cloned();
        let is_pinned = digest.is_some() && pinned.is_some_and(|pinned| pinned.applies_to(docker));
        let (app, image) = (version.app.to_string(), docker.image.clone());
        VersionImage { app, version: at.to_string(), image, digest, is_pinned }
    });
    images.collect()
}

/// The pulls for which tasks of `app`, or of any app, wait.
pub(super) fn awaited_pulls(state: &ClusterState, pulls: &[PullProgress], app: Option<&AppId>) -> Vec<Pull> {
    let pull = |pull: &PullProgress| {
        let (row, task) = state.task(&pull.task)?;
        (task.status.state < TaskState::Running && app.is_none_or(|app| *app == row.app)).then(|| Pull {
            app: row.app.to_string(),
            task: pull.task.to_string(),
            hostname: task.hostname.clone(),
            image: pull.image.clone(),
            downloaded_bytes: pull.downloaded_bytes,
            total_bytes: pull.total_bytes,
            extracted_bytes: pull.extracted_bytes,
        })
    };
    pulls.iter().filter_map(pull).collect()
}
