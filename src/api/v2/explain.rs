//! Explains why instances of an app are pending or where they are placed. Not part of Marathon's API.

mod notes;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};

use self::notes::{certificate_notes, host_notes, proxy_notes};
use super::app_path::{AppPath, PathId};
use super::apps;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::api_types::explain::Explanation;
use platformd_core::api_types::failure::FailedTask;
use platformd_core::scheduler;
use platformd_master::service::key_status;

/// `GET /v2/apps/{id}/explain`. If there is an app with the id `{id}/explain`, returns that app instead.
pub(super) async fn show(
    State(context): State<Context>,
    id: PathId,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let literal_id = AppPath::Explain(id.clone()).as_app();
    let view = context.read(query.is_stale()).await?;
    let is_app = |id: &PathId| id.app().is_some_and(|app| view.apps.contains(&app));
    if let Some(literal_id) = literal_id.filter(is_app) {
        return apps::show(State(context), literal_id, query, headers).await;
    }
    let now = context.now();
    let (ineligible_agents, strategy) = (context.ineligible_agents(&view), context.strategy);
    let missing = || ApiError::missing_app(id.as_str());
    let app = id.app().ok_or_else(missing)?;
    let mut proxy_notes = proxy_notes(&context, &view, &app);
    proxy_notes.extend(host_notes(&context, &view, &app));
    proxy_notes.extend(certificate_notes(&context, &app));
    let work = move || {
        let mut explanation = scheduler::explain(&view, &app, &ineligible_agents, now, strategy)?;
        explanation.notes.extend(proxy_notes);
        let keys = key_status(&view, &app);
        if keys.is_pending {
            explanation.notes.push("a changed key or secret is not deployed yet".to_owned());
        }
        explanation
            .notes
            .extend(keys.errors.iter().map(|error| format!("{error}; instances keep the earlier value")));
        if let Some(current) = view.current(&app) {
            let earlier = current
                .spec
                .secret_names()
                .into_iter()
                .filter(|name| view.keeps_earlier_secret(current, name));
            explanation.notes.extend(earlier.map(|name| {
                format!("instances keep an earlier value of secret {name} since a rollback; correct the secret, or try its current value again with 'platformd restart {app}'")
            }));
        }
        let body = Explanation {
            has_pending_keys: keys.is_pending,
            last_failure: FailedTask::latest(&view, &app),
            ..Explanation::of(&explanation)
        };
        Some(Json(body).into_response())
    };
    blocking(work).await.ok_or_else(missing)
}
