//! `GET /v1/tasks/{id}/files?path=`: directories and files in the sandbox of a task, from its agent.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{Method, header};
use axum::response::Response;

use super::{agent_client, logs};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_core::domain::TaskId;

pub(crate) async fn read(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, ApiError> {
    let permit = logs::permit()?;
    let task = TaskId::new(id);
    let agent = agent_client::find_agent(&context, &caller, &task).await?;
    let query = [("path", query.get("path").unwrap_or_default())];
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    let path = agent_client::task_path(&task, &format!("files?{query}"));
    let (parts, body) = agent_client::request(&context, &agent, Method::GET, &path, None).await?.into_parts();
    let mut response = logs::continuing(Body::new(body).into_data_stream(), permit);
    for name in [header::CONTENT_TYPE, header::CONTENT_LENGTH, header::CONTENT_DISPOSITION] {
        if let Some(value) = parts.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Ok(response)
}
