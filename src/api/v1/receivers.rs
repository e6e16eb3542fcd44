//! `/v1/receivers`: where notifications and heartbeats go.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::settings::decode;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_core::api_types::notifications::{ReceiverInfo, ReceiverList, ReceiverRequest};
use platformd_core::domain::ReceiverKind;
use platformd_core::state::Receiver;
use platformd_master::service::notifications::{find_receiver, test_notification};
use platformd_master::webhooks::Webhook;

pub(super) async fn list(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<ReceiverList>, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(Json(ReceiverList { receivers: view.receivers().map(|it| info(&context, &it)).collect() }))
}

pub(super) async fn put(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<ReceiverInfo>, ApiError> {
    let ReceiverRequest { url, kind } =
        decode(&bytes, r#"{"url": "...", "kind": "webhook" or "heartbeat"}"#)?;
    let invalid =
        |expected| ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("Invalid URL; {expected}."));
    let origin = Webhook::parse(&url).map_err(invalid)?.origin();
    context.service.set_receiver(&caller, (kind, &name), origin, &url).await?;
    Ok(Json(info(&context, &find_receiver(&context.store().snapshot(), &name)?)))
}

pub(super) async fn delete(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<ReceiverInfo>, ApiError> {
    let before = context.service.remove_receiver(&caller, &name).await?;
    Ok(Json(info(&context, &find_receiver(&before, &name)?)))
}

/// The outcome is in the body.
pub(super) async fn test(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Json<ReceiverInfo>, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let receiver = find_receiver(&view, &name)?;
    let message = (receiver.kind == ReceiverKind::Webhook).then(|| test_notification(&view, &receiver));
    let delivering = context.deliveries.deliver(&context.service, &context.clock, &view, &receiver, message);
    let failure = delivering.await.err();
    Ok(Json(ReceiverInfo { failure, ..info(&context, &receiver) }))
}

fn info(context: &Context, receiver: &Receiver<'_>) -> ReceiverInfo {
    let (row, delivery) = (receiver.row, context.deliveries.latest(receiver));
    ReceiverInfo {
        name: receiver.name.to_owned(),
        kind: receiver.kind,
        origin: row.text.clone(),
        changed_at: row.changed_at.to_string(),
        changed_by: row.changed_by.as_deref().map(str::to_owned),
        last_attempt_at: delivery.as_ref().map(|it| it.at.to_string()),
        failure: delivery.and_then(|it| it.failure),
    }
}
