//! The calls of the operator API that change something. Each needs the role of its counterpart below `/v1`, and gets a
//! line in the audit log.

use std::sync::LazyLock;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::access::{Admitted, AuditEntry};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::read_body;
use crate::mesos::wire::MesosError;
use crate::route::{Permission, Resolved, Resource, Route, unlisted};
use platformd_core::domain::access::authorize_role;
use platformd_core::domain::{FrameworkId, Quota, Scalar, quota_role_error};
use platformd_core::mesos::operator::{Call, CallType, QuotaConfig};
use platformd_master::service::{Caller, DrainDeadline, ServiceError};

/// What the audit log sees in place of the route, which counts as a read.
static CHANGE: LazyLock<Route> = LazyLock::new(|| unlisted("POST /api/v1", Permission::Admin, super::call));

/// `None` unless the call is a change that platformd can make.
pub(super) fn permission(call: CallType) -> Option<Permission> {
    match call {
        CallType::Teardown => Some(Permission::Deploy),
        CallType::UpdateQuota
        | CallType::UpdateWeights
        | CallType::DrainAgent
        | CallType::ReactivateAgent => Some(Permission::Admin),
        _ => None,
    }
}

pub(super) async fn respond(
    context: &Context,
    caller: &Caller,
    mut request: Request,
    call: Call,
    permission: Permission,
) -> Result<Response, MesosError> {
    authorize_role(&caller.access, permission).map_err(ApiError::from)?;
    request.extensions_mut().insert(Resolved { route: &CHANGE, resource: Resource::default() });
    let entry = AuditEntry::begin(context, &request);
    let response = change(context, caller, call).await.into_response();
    AuditEntry::end(entry, &response);
    Ok(response)
}

fn required<T>(part: Option<T>, name: &str) -> Result<T, MesosError> {
    part.ok_or_else(|| {
        MesosError::bad_request(format!("Failed to validate master::Call: Expecting '{name}' to be present"))
    })
}

/// Mesos answers 400 for what it does not know.
fn as_mesos(error: ServiceError) -> MesosError {
    match error {
        ServiceError::NotFound(text) | ServiceError::Invalid(text) => MesosError::bad_request(text),
        error => error.into(),
    }
}

async fn change(context: &Context, caller: &Caller, call: Call) -> Result<(), MesosError> {
    let kind = call.r#type.unwrap_or_default();
    let note = |object: &str| caller.note_object(format!("{} {object}", kind.name()));
    match kind {
        CallType::Teardown => {
            let id = required(call.teardown, "teardown")?.framework_id.value;
            note(&id);
            tear_down(context, caller, id).await
        }
        CallType::DrainAgent => {
            let drain = required(call.drain_agent, "drain_agent")?;
            note(&drain.agent_id.value);
            if drain.mark_gone {
                return Err(not_implemented(
                    "mark_gone is not supported; use 'platformd agents remove' after the drain",
                ));
            }
            let draining =
                context.service.drain_agent(caller, &drain.agent_id.value, DrainDeadline::Unchanged, false);
            draining.await.map(drop).map_err(as_mesos)
        }
        CallType::ReactivateAgent => {
            let agent = required(call.reactivate_agent, "reactivate_agent")?.agent_id.value;
            note(&agent);
            context.service.activate_agent(caller, &agent).await.map(drop).map_err(as_mesos)
        }
        _ => {
            let quotas = changed_quotas(context, call).await?;
            note(&quotas.iter().map(|(role, _)| role.as_str()).collect::<Vec<_>>().join(" "));
            for (role, quota) in quotas {
                if quota != Quota::default() {
                    context.service.set_quota(caller, &role, quota).await.map_err(as_mesos)?;
                } else if context.store().snapshot().quotas.contains(&role) {
                    context.service.delete_quota(caller, &role).await.map_err(as_mesos)?;
                }
            }
            Ok(())
        }
    }
}

pub(super) fn not_implemented(text: impl Into<String>) -> MesosError {
    MesosError::new(StatusCode::NOT_IMPLEMENTED, text)
}

/// The quotas after `UPDATE_QUOTA` or `UPDATE_WEIGHTS`. All are checked before one is set.
async fn changed_quotas(context: &Context, call: Call) -> Result<Vec<(String, Quota)>, MesosError> {
    let state = context.read(/* stale */ false).await?;
    let current = |role: &str| match quota_role_error(role) {
        Some(error) => Err(MesosError::bad_request(format!("Invalid role: {error}"))),
        None => Ok(state.quotas.get(role).map(|quota| **quota).unwrap_or_default()),
    };
    let mut quotas = Vec::new();
    if call.r#type == Some(CallType::UpdateQuota) {
        for config in required(call.update_quota, "update_quota")?.quota_configs {
            let Quota { weight, max_priority, .. } = current(&config.role)?;
            let quota = Quota { weight, max_priority, ..limits(&config)? };
            quotas.push((config.role, quota));
        }
        return Ok(quotas);
    }
    for info in required(call.update_weights, "update_weights")?.weight_infos {
        let role = info.role.unwrap_or_default();
        let weight = Scalar::from_f64(info.weight).filter(|_| (0.001..=1_000.0).contains(&info.weight));
        let weight = weight
            .ok_or_else(|| MesosError::bad_request("Invalid weight: must be between 0.001 and 1000"))?;
        let quota = Quota { weight, ..current(&role)? };
        quotas.push((role, quota));
    }
    Ok(quotas)
}

fn limits(config: &QuotaConfig) -> Result<Quota, MesosError> {
    if !config.guarantees.is_empty() {
        return Err(not_implemented(
            "Guarantees are not supported; set only limits, or reserve resources on agents",
        ));
    }
    let mut quota = Quota::default();
    for (name, limit) in &config.limits {
        let field = match name.as_str() {
            "cpus" => &mut quota.cpus,
            "mem" => &mut quota.mem,
            "disk" => &mut quota.disk,
            "gpus" => &mut quota.gpus,
            _ => return Err(MesosError::bad_request("Invalid limits: expected cpus, mem, disk or gpus")),
        };
        let invalid =
            || MesosError::bad_request(format!("Invalid limit of {name}: must be between 0 and 10^12"));
        *field = Some(Scalar::from_f64(limit.value).ok_or_else(invalid)?);
    }
    Ok(quota)
}

async fn tear_down(context: &Context, caller: &Caller, id: String) -> Result<(), MesosError> {
    if super::marathon::id(&context.store().snapshot()).value == id {
        return Err(MesosError::bad_request(
            "The framework 'marathon' stands for all apps and jobs, and cannot be torn down",
        ));
    }
    context.frameworks.tear_down(caller, &FrameworkId::new(id)).await.map_err(as_mesos)
}

/// `POST /master/teardown`
pub(in crate::mesos) async fn teardown(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    request: Request,
) -> Result<(), MesosError> {
    let body = read_body(request.into_body()).await?;
    let id =
        form_urlencoded::parse(&body).find(|(name, _)| name == "frameworkId").map(|(_, id)| id.into_owned());
    let id = id.ok_or_else(|| {
        MesosError::bad_request("Missing 'frameworkId' query parameter in the request body")
    })?;
    caller.note_object(id.as_str());
    tear_down(&context, &caller, id).await
}
