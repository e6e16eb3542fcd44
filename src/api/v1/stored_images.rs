//! Pushes and lists the images that the masters store.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::invalid;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query, incomplete};
use crate::wire::decode::parse_body;
use platformd_base::env::blocking;
use platformd_core::api_types::images::{
    ImageConfigList, PushRequest, PushResponse, StoredImageInfo, StoredImageList,
};
use platformd_core::domain::{AppId, Digest};
use platformd_core::state::{ClusterState, stored_bytes};
use platformd_master::image_store::{PushError, PushOutcome, WriteError};
use platformd_master::service::status::LackingBlobs;

/// An upload fails if no data arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn push(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<(StatusCode, Json<PushResponse>), ApiError> {
    let PushRequest { app, config, upload_bytes } =
        serde_json::from_value(parse_body(&bytes)?).map_err(invalid)?;
    let app = AppId::parse(&app)
        .map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, format!("invalid app '{app}': {error}")))?;
    let (name, outcome) = context.images.push(&caller, &app, &config, upload_bytes).await.map_err(refusal)?;
    let is_stored = outcome == PushOutcome::Stored;
    let missing_layers = if let PushOutcome::MissingLayers(layers) = outcome { layers } else { Vec::new() };
    let status = if is_stored { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, Json(PushResponse { name: name.to_string(), is_stored, missing_layers })))
}

fn parse_digest(text: &str) -> Result<Digest, ApiError> {
    Digest::try_from(text.to_owned())
        .map_err(|expected| ApiError::new(StatusCode::BAD_REQUEST, format!("invalid digest: {expected}")))
}

pub(super) async fn configs(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> Result<Json<ImageConfigList>, ApiError> {
    let layers = query.get("layers").into_iter().flat_map(|list| list.split(',')).map(parse_digest);
    let layers = layers.collect::<Result<Vec<_>, _>>()?;
    Ok(Json(ImageConfigList {
        configs: context.images.find_configs(&caller, &layers, query.get("path")).await,
    }))
}

pub(super) async fn upload(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(digest): Path<String>,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let digest = parse_digest(&digest)?;
    let (mut upload, mut body) =
        (context.images.begin_upload(digest).await.map_err(refusal)?, request.into_body());
    let stalled = |_| {
        let message =
            format!("No part of the layer has arrived for {} s. Try again.", IDLE_TIMEOUT.as_secs());
        ApiError::new(StatusCode::REQUEST_TIMEOUT, message)
    };
    while let Some(frame) = timeout(IDLE_TIMEOUT, body.frame()).await.map_err(stalled)? {
        if let Some(data) = frame.map_err(|_| incomplete())?.data_ref() {
            upload.write(data).await.map_err(|error| refusal(error.into()))?;
        }
    }
    context.images.finish_upload(&caller, upload).await.map_err(refusal)?;
    Ok(StatusCode::NO_CONTENT)
}

fn refusal(error: PushError) -> ApiError {
    let error = match error {
        PushError::Service(error) => return error.into(),
        PushError::Write(error) => error,
    };
    let (status, advice) = match error {
        WriteError::WrongContent(_) => {
            (StatusCode::UNPROCESSABLE_ENTITY, "Save the image again, and repeat the push")
        }
        WriteError::TooLarge(_) => (
            StatusCode::INSUFFICIENT_STORAGE,
            "Their layers are deleted after a day; an admin can make room with 'platformd settings set image-store-size SIZE'",
        ),
        WriteError::DiskFull(_) | WriteError::Io(_) => {
            (StatusCode::INSUFFICIENT_STORAGE, "Check the disk of its data directory")
        }
    };
    ApiError::new(status, format!("The leader cannot store the image: {error}. {advice}."))
}

pub(super) async fn list(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<StoredImageList>, ApiError> {
    let (view, lacking) = (context.read(query.is_stale()).await?, context.images.lacking());
    Ok(Json(blocking(move || describe(&view, &lacking)).await))
}

fn describe(state: &ClusterState, lacking: &[LackingBlobs]) -> StoredImageList {
    let apps = state.apps.iter().filter_map(|(id, _)| Some((id.as_str(), &state.current(id)?.spec)));
    let mut users: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (user, spec) in apps.chain(state.jobs.values().map(|job| (job.id.as_str(), &job.definition.spec))) {
        spec.stored_images().for_each(|image| users.entry(image).or_default().push(user.to_owned()));
    }
    let images = state.stored_images.iter().map(|(name, image)| StoredImageInfo {
        name: name.clone(),
        bytes: stored_bytes([&**image]),
        pushed_at: image.pushed_at.to_string(),
        pushed_by: image.pushed_by.as_deref().map(str::to_owned),
        used_by: users.get(name.as_str()).cloned().unwrap_or_default(),
        missing_on: lacking.iter().filter(|it| it.lacks(image)).map(|it| it.master.clone()).collect(),
    });
    StoredImageList {
        index: state.index,
        images: images.collect(),
        bytes: stored_bytes(state.stored_images.values().map(|image| &**image)),
        bytes_max: state.image_store_bytes_max(),
    }
}
