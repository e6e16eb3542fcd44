//! `POST /v1/progress/changes`: says which changes a client has to follow.

use axum::Json;
use axum::extract::State;

use super::invalid;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::JsonBytes;
use crate::extract::decoding::decode_json;
use platformd_base::env::blocking;
use platformd_core::api_types::awaited::{AwaitedChanges, Subject};
use platformd_core::domain::{AppId, Object, Permission};
use platformd_master::service::awaited_changes;

pub(super) async fn list(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<AwaitedChanges>, ApiError> {
    let subject =
        decode_json(&bytes, |body| normalize(serde_json::from_value(body).map_err(invalid)?)).await?;
    let view = context.read(/* stale */ false).await?;
    let now = context.now().max(view.now);
    let work = move || -> Result<AwaitedChanges, ApiError> {
        match (awaited_changes(&view, &subject, now), &subject) {
            (None, Subject::Id(id)) => {
                caller.authorize(Permission::View, Object::App(id))?;
                Err(ApiError::missing_app(id))
            }
            (awaited, _) => Ok(awaited.unwrap_or_default()),
        }
    };
    blocking(work).await.map(Json)
}

fn normalize(mut subject: Subject) -> Result<Subject, ApiError> {
    let ids = match &mut subject {
        Subject::Id(id) | Subject::VolumeOf(id) => std::slice::from_mut(id),
        Subject::Down(ids) => ids.as_mut_slice(),
        Subject::Secrets(_) | Subject::Key(_) => &mut [],
    };
    for id in ids {
        *id = AppId::parse(id.as_str()).map_err(|error| invalid(format!("invalid id: {error}")))?;
    }
    Ok(subject)
}
