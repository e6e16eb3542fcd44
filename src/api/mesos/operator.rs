//! Mesos' operator API: `POST /api/v1`, and the older endpoints that show the same.

pub(super) mod changes;
mod cluster;
pub(super) mod endpoints;
mod frameworks;
mod marathon;
pub(super) mod metrics;
mod stream;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};

use self::cluster::{Cluster, describe};
use super::wire::{MesosError, accepted_encoding, read_call};
use crate::access::Admitted;
use crate::context::Context;
use platformd_core::mesos::operator::{self, Call, CallType, ResponseType};

/// `POST /api/v1`
pub(super) async fn call(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    request: Request,
) -> Result<Response, MesosError> {
    let (request, body) = request.into_parts();
    let call: Call = read_call(&request.headers, body).await?;
    let Some(kind) = call.r#type else {
        return Err(MesosError::bad_request(
            "Failed to validate master::Call: Expecting 'type' to be present",
        ));
    };
    let encoding = accepted_encoding(&request.headers)?;
    if kind == CallType::Subscribe {
        return stream::respond(context, request, encoding).await;
    }
    if let Some(permission) = changes::permission(kind) {
        return changes::respond(
            &context,
            &caller,
            Request::from_parts(request, Body::empty()),
            call,
            permission,
        )
        .await;
    }
    let Some(kind) = ResponseType::from_name(kind.name()).filter(|kind| *kind != ResponseType::Unknown)
    else {
        return Err(changes::not_implemented(format!(
            "{} is not supported; see /ui/docs/mesos-api",
            kind.name()
        )));
    };
    let metrics =
        if kind == ResponseType::GetMetrics { metrics::measure(&context).await } else { Default::default() };
    let body = describe(
        &context,
        /* stale */ false,
        move |cluster| encoding.encode(&answer(kind, &cluster, metrics)),
    )
    .await?;
    Ok(([(header::CONTENT_TYPE, encoding.media_type())], body).into_response())
}

fn answer(kind: ResponseType, cluster: &Cluster, metrics: metrics::Metrics) -> operator::Response {
    let mut response = operator::Response { r#type: Some(kind), ..Default::default() };
    match kind {
        ResponseType::Unknown => {}
        ResponseType::GetHealth => response.get_health = Some(operator::Health { healthy: true }),
        ResponseType::GetFlags => response.get_flags = Some(operator::Flags::default()),
        ResponseType::GetVersion => {
            response.get_version =
                Some(operator::Version { version_info: platformd_core::mesos::version_info() });
        }
        ResponseType::GetMetrics => {
            let metrics =
                metrics.into_iter().map(|(name, value)| operator::Metric { name, value: Some(value) });
            response.get_metrics = Some(operator::Metrics { metrics: metrics.collect() });
        }
        ResponseType::GetState => response.get_state = Some(cluster.everything()),
        ResponseType::GetAgents => response.get_agents = Some(operator::Agents { agents: cluster.agents() }),
        ResponseType::GetFrameworks => response.get_frameworks = Some(cluster.frameworks()),
        ResponseType::GetExecutors => {
            response.get_executors = Some(operator::Executors { executors: cluster.executors() });
        }
        ResponseType::GetTasks => response.get_tasks = Some(cluster.tasks_by_state()),
        ResponseType::GetRoles => response.get_roles = Some(operator::Roles { roles: cluster.roles() }),
        ResponseType::GetWeights => {
            response.get_weights = Some(operator::Weights { weight_infos: cluster.weights() });
        }
        ResponseType::GetMaster => response.get_master = Some(cluster.master.clone()),
        ResponseType::GetQuota => {
            let configs = cluster.quotas();
            let infos = configs
                .iter()
                .map(|config| operator::QuotaInfo { role: Some(config.role.clone()) })
                .collect();
            response.get_quota = Some(operator::Quota { status: operator::QuotaStatus { infos, configs } });
        }
    }
    response
}
