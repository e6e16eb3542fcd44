//! `GET /v1/apps/{id}/requests`: what the proxies of all hosts have logged about an app or a group.

use axum::extract::State;
use axum::response::Response;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::group::Group;
use super::past::{PastLine, ask_agents};
use super::{Lines, merge, with_prefix};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::http::headers::warn;
use crate::route::Resource;
use crate::v1::logs;
use platformd_core::domain::request_log::{LoggedRequests, REQUEST_LOG_LABEL};
use platformd_core::domain::{AppId, RunSpec};
use platformd_core::state::ClusterState;

pub(crate) async fn stream(
    State(context): State<Context>,
    query: Query,
    Resource { id, .. }: Resource,
) -> Result<Response, ApiError> {
    let id = AppId::parse(&id).map_err(|_| ApiError::unknown_uri())?;
    logs::filter(&query)?;
    let (permit, view) = (logs::permit()?, context.read(/* stale */ true).await?);
    let group = (!view.apps.contains(&id)).then(|| Group::of(&view, &id));
    let omitted = describe_omitted(&view, &id)?;
    drop(view);
    let request = format!("/v1/requests?{}", logs::agent_query(&query));
    let (answers, mut notes) = ask_agents(&context, &id, &request, |agent| agent.has_proxy).await;
    notes.extend(omitted);
    let format = move |line: PastLine| {
        let prefix = group.as_ref().map(|group| group.column(line.app.as_ref()) + "| ").unwrap_or_default();
        Ok((line.at, with_prefix(&prefix, line.at, &line.text)))
    };
    let outputs: Vec<Lines> = answers.into_iter().map(|lines| lines.map(format.clone()).boxed()).collect();
    let parts = if query.flag("follow", false) {
        stream::select_all(outputs).map_ok(|(_, text)| text).boxed()
    } else {
        merge(outputs)
    };
    let mut response = logs::continuing(parts, permit);
    warn(&mut response, &notes);
    Ok(response)
}

/// Says which requests are not logged, so that an empty log is not taken for a quiet night.
fn describe_omitted(state: &ClusterState, id: &AppId) -> Result<Option<String>, ApiError> {
    let apps = state.apps_in_group(id.as_str()).chain([id]);
    let mut specs: Vec<&RunSpec> = apps.filter_map(|app| Some(&state.current(app)?.spec)).collect();
    if specs.is_empty() {
        return Err(ApiError::missing_app(id));
    }
    specs.retain(|spec| spec.has_counted_requests());
    let all_log =
        |requests: LoggedRequests| specs.iter().all(|spec| spec.request_logging().requests == requests);
    Ok(if specs.is_empty() {
        Some(format!(
            "the proxy passes connections to {id} on unread; a port needs a host name, or the label PLATFORMD_0_MODE=http"
        ))
    } else if all_log(LoggedRequests::None) {
        Some(format!("the label {REQUEST_LOG_LABEL} has turned the log off"))
    } else if all_log(LoggedRequests::FailedOrSlow) {
        Some(format!(
            "only requests that fail or take 1 s are logged; the label {REQUEST_LOG_LABEL}=all adds the others"
        ))
    } else {
        None
    })
}
