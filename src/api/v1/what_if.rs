//! `POST /v1/what-if`: simulates changes of the cluster. Records nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::invalid;
use crate::api::context::Context;
use crate::api::error::ApiError;
use crate::api::extract::{JsonBytes, Query};
use crate::api::v2::app_writes::parse_listed_app;
use crate::api::wire::decode::parse_body;
use crate::api::wire::deprecated;
use crate::api::wire::what_if::{WhatIfRequest, outcome_json};
use crate::domain::AppId;
use crate::env::blocking;
use crate::service::{Edit, WhatIf};

pub(in crate::api) async fn simulate(
    State(context): State<Context>,
    query: Query,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    let mut body = parse_body(&bytes)?;
    let mut add = deprecated::take_added_agents(&mut body)?;
    let request: WhatIfRequest = serde_json::from_value(body).map_err(invalid)?;
    let view = context.read(query.is_stale()).await?;
    let mut edits: Vec<(AppId, Edit)> = Vec::new();
    for (app, instances) in request.scale {
        edits.push((AppId::parse(&app).map_err(invalid)?, Edit::Scale(instances)));
    }
    for (index, body) in request.put.into_iter().enumerate() {
        edits.push(parse_listed_app(&view, body).map_err(|error| error.below(&format!("/put({index})")))?);
    }
    for app in request.delete {
        edits.push((AppId::parse(&app).map_err(invalid)?, Edit::Remove));
    }
    let mut seen = BTreeSet::new();
    if let Some((app, _)) = edits.iter().find(|(app, _)| !seen.insert(app)) {
        return Err(invalid(format!("app '{app}' changes more than once")));
    }
    for added in request.add {
        add.push(added.into_agents().map_err(invalid)?);
    }
    let scenario =
        WhatIf { lose: request.lose, drain: request.drain, add, edits, force: query.flag("force", false) };
    let ineligible_agents = context.ineligible_agents(&view);
    let outcome = context.service.what_if(Arc::clone(&view), scenario, ineligible_agents).await?;
    let respond = move || {
        let mut body = outcome_json(&outcome);
        deprecated::extend_outcome(&mut body, &outcome, &view);
        Json(body).into_response()
    };
    Ok(blocking(respond).await)
}
