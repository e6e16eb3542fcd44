//! `GET /v1/images`: the digests that versions of apps and pods run, and the pulls that their tasks wait for.

use axum::Json;
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt as _, Limited};

use super::{agent_client, read_for_optional_app};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::progress::awaited_pulls;
use crate::route::Resource;
use platformd_base::env::blocking;
use platformd_core::api_types::images::{ImageList, VersionImage};
use platformd_core::domain::image::ImageDetails;
use platformd_core::domain::{AppId, AppVersion, SpecVersion};
use platformd_core::state::{AgentAvailability, AgentRow, ClusterState};

const DETAILS_BYTES_MAX: usize = 64 << 10;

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

/// `GET /v1/apps/{app}/image`: asks an agent that has run the app, since that one has its image and its credentials.
pub(crate) async fn inspect(
    State(context): State<Context>,
    query: Query,
    Resource { id, .. }: Resource,
) -> Result<Json<ImageDetails>, ApiError> {
    let app = AppId::parse(&id).map_err(|_| ApiError::unknown_uri())?;
    let view = context.read(/* stale */ false).await?;
    let current = view.current(&app).ok_or_else(|| ApiError::missing_app(&app))?;
    let name = current.spec.image().ok_or_else(|| ApiError::missing(format!("App '{app}' has no image")))?;
    let digest = view.pinned_images(current).and_then(|pinned| pinned.digests.get(name));
    let can_answer =
        |row: &&AgentRow| row.availability == AgentAvailability::Registered && row.info.has_docker;
    let mut tasks = view.app_instances(&app).filter_map(|row| row.task.as_ref());
    let own =
        tasks.find_map(|task| Some((Some(&**view.agents.get(&task.agent)?).filter(can_answer)?, &task.id)));
    let agent =
        own.map(|(agent, _)| agent).or_else(|| view.agents.values().map(|row| &**row).find(can_answer));
    let agent = agent.ok_or_else(|| ApiError::missing("No reachable agent runs containers".to_owned()))?;
    let resolve = query.flag("resolve", false).to_string();
    let pairs = [
        ("name", Some(name)),
        ("digest", digest.map(String::as_str)),
        ("task", own.map(|(_, task)| task.as_str())),
        ("resolve", Some(&resolve)),
    ];
    let pairs = pairs.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let path =
        format!("/v1/image?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish());
    let response = agent_client::request(&context, &agent.info, Method::GET, &path, None).await?;
    let body = Limited::new(response.into_body(), DETAILS_BYTES_MAX).collect().await.ok();
    let details = body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    let invalid = || {
        ApiError::new(
            StatusCode::BAD_GATEWAY,
            format!("Agent {} sent no valid response", agent.info.hostname),
        )
    };
    details.map(Json).ok_or_else(invalid)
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
