//! `GET /v1/hosts`: the host names of apps, and whether they are served.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::read_for_optional_app;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::endpoints::HostList;
use platformd_master::service::ServiceError;

pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let ingresses = context.ingresses(&view).ok_or(ServiceError::NotLeader)?;
    let work = move || match &app {
        Some(app) => ingresses.hosts_of(&view, app),
        None => view.apps.iter().flat_map(|(app, _)| ingresses.hosts_of(&view, app)).collect(),
    };
    Ok(Json(HostList { hosts: blocking(work).await }).into_response())
}
