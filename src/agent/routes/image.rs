//! `GET /v1/image`: tells a master what an image declares, and what its tag names in the registry.

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::{Context, FromMaster, not_found};
use crate::driver::image_store::{ImageQuery, PULL_CONFIG};
use platformd_core::domain::TaskId;

#[derive(Deserialize)]
pub(super) struct Parameters {
    name: String,
    digest: Option<String>,
    /// A task with this image, whose credentials apply.
    task: Option<TaskId>,
    resolve: bool,
}

pub(super) async fn inspect(
    State(context): State<Context>,
    _: FromMaster,
    Query(parameters): Query<Parameters>,
) -> Response {
    let Some(images) = context.driver.images() else {
        return not_found("this agent runs no containers".to_owned());
    };
    let Parameters { name, digest, task, resolve } = parameters;
    let record = task.and_then(|task| context.view.task(&task));
    let pull_secret = record.map(|record| context.tasks_dir.join(record.task().as_str()).join(PULL_CONFIG));
    match images.inspect(ImageQuery { name, digest, pull_secret, resolve }).await {
        Ok(details) => axum::Json(details).into_response(),
        Err(why) => (StatusCode::FAILED_DEPENDENCY, why + "\n").into_response(),
    }
}
