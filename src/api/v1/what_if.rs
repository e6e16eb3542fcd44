//! `POST /v1/what-if`: simulates changes of the cluster. Records nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::definitions::{not_valid, refused};
use super::invalid;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::decoding::in_background;
use crate::extract::{JsonBytes, Query};
use crate::v2::app_writes::parse_listed_app;
use crate::wire::app::warnings_about;
use crate::wire::decode::{AppError, parse_body};
use crate::wire::definitions::{Decoder, is_plain_app};
use crate::wire::limits::check_listed;
use crate::wire::what_if::{self, WhatIfRequest};
use platformd_base::env::blocking;
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::AppId;
use platformd_core::state::ClusterState;
use platformd_master::service::{Definitions, Edit, WhatIf};

pub(crate) async fn simulate(
    State(context): State<Context>,
    query: Query,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let (state, force) = (Arc::clone(&view), query.flag("force", false));
    let (scenario, warnings) = in_background(&bytes, move |bytes| decode(bytes, &state, force)).await?;
    let ineligible_agents = context.ineligible_agents(&view);
    let outcome = context.service.what_if(view, scenario, ineligible_agents).await;
    let outcome = outcome.map_err(|error| refused(error, &warnings))?;
    Ok(blocking(move || Json(what_if::outcome(&outcome, warnings)).into_response()).await)
}

fn decode(bytes: &[u8], state: &ClusterState, force: bool) -> Result<(WhatIf, Vec<Warning>), ApiError> {
    let mut body = parse_body(bytes)?;
    // `null` means the same as a missing field.
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    for (name, list) in body.as_object().into_iter().flatten() {
        check_listed(list, &format!("/{name}")).map_err(AppError::from)?;
    }
    let request: WhatIfRequest = serde_json::from_value(body).map_err(invalid)?;
    let mut edits: Vec<(AppId, Edit)> = Vec::new();
    for (app, instances) in request.scale {
        edits.push((AppId::parse(&app).map_err(invalid)?, Edit::Scale(instances)));
    }
    let (definitions, warnings) = decode_put(state, request.put);
    let mut definitions = definitions.map_err(|error| not_valid(&error, &warnings))?;
    edits.append(&mut definitions.apps);
    for app in request.delete {
        edits.push((AppId::parse(&app).map_err(invalid)?, Edit::Remove));
    }
    let mut seen = BTreeSet::new();
    if let Some((app, _)) = edits.iter().find(|(app, _)| !seen.insert(app)) {
        return Err(invalid(format!("app '{app}' changes more than once")));
    }
    let add = request.add.into_iter().map(|added| added.into_agents().map_err(invalid));
    let add = add.collect::<Result<_, _>>()?;
    definitions.apps = edits;
    Ok((WhatIf { lose: request.lose, drain: request.drain, add, definitions, force }, warnings))
}

/// An app on its own is a partial update, as in `PUT /v2/apps`. Everything else is read as by `POST /v1/definitions`.
fn decode_put(state: &ClusterState, put: Vec<Value>) -> (Result<Definitions, AppError>, Vec<Warning>) {
    let (mut decoder, mut updates) = (Decoder::default(), Vec::new());
    for (index, body) in put.into_iter().enumerate() {
        let path = format!("/put({index})");
        if !is_plain_app(&body) {
            decoder.add(&body, &path);
            continue;
        }
        decoder.warn(&path, warnings_about(&body));
        match parse_listed_app(state, body) {
            Ok(update) => updates.push(update),
            Err(error) => return (Err(error.below(&path)), decoder.finish().1),
        }
    }
    let (mut definitions, warnings) = decoder.finish();
    if let Ok(definitions) = &mut definitions {
        definitions.apps.append(&mut updates);
    }
    (definitions, warnings)
}
