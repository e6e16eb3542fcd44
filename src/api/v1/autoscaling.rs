//! `/v1/autoscaling` and `/v1/apps/{app}/autoscaling`: the policies of autoscalers, and what they do.

use axum::Json;
use axum::extract::State;

use super::{invalid, invalid_fields, read_for_optional_app};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use crate::route::Resource;
use crate::wire::decode::parse_body;
use platformd_core::api_types::autoscaling::{AutoscaledApp, AutoscaledApps, PolicyRequest};
use platformd_core::domain::{AppId, AutoscalePolicy, AutoscaleState};
use platformd_core::state::ClusterState;
use platformd_master::service::Caller;

pub(super) async fn list(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<AutoscaledApps>, ApiError> {
    let (view, app) = read_for_optional_app(&context, &query).await?;
    let describe = |app: &AppId| describe(&context, &view, app);
    let apps = match &app {
        Some(app) => describe(app).into_iter().collect(),
        None => view
            .apps
            .values()
            .filter(|row| row.autoscaling.is_some())
            .filter_map(|row| describe(&row.id))
            .collect(),
    };
    Ok(Json(AutoscaledApps { apps }))
}

pub(super) async fn put(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Resource { id, .. }: Resource,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<AutoscaledApps>, ApiError> {
    let request: PolicyRequest = serde_json::from_value(parse_body(&bytes)?).map_err(invalid)?;
    let policy = AutoscalePolicy::from(request);
    let violations = policy.violations();
    if !violations.is_empty() {
        return Err(invalid_fields(&violations));
    }
    set(&context, &caller, &id, Some(policy)).await
}

pub(super) async fn delete(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Resource { id, .. }: Resource,
) -> Result<Json<AutoscaledApps>, ApiError> {
    set(&context, &caller, &id, None).await
}

async fn set(
    context: &Context,
    caller: &Caller,
    id: &str,
    policy: Option<AutoscalePolicy>,
) -> Result<Json<AutoscaledApps>, ApiError> {
    let app = AppId::parse(id).map_err(|_| ApiError::missing_app(id))?;
    context.service.set_autoscaling(caller, &app, policy).await?;
    let apps = describe(context, &context.store().snapshot(), &app).into_iter().collect();
    Ok(Json(AutoscaledApps { apps }))
}

fn describe(context: &Context, state: &ClusterState, app: &AppId) -> Option<AutoscaledApp> {
    let (policy, spec) = (state.apps.get(app)?.autoscaling?, &state.current(app)?.spec);
    let status = context.measurements.autoscale_status(app).unwrap_or_default();
    let message = match status.state {
        AutoscaleState::Steady | AutoscaleState::Unknown => "the number of instances fits the load",
        AutoscaleState::CoolingDown => "fewer instances are enough; they stop after the cooldown",
        AutoscaleState::AtMaximum => "the load needs more instances than the maximum",
        AutoscaleState::NoMeasurements => "measurements are missing or instances are not ready, so none stop",
        AutoscaleState::Deploying => "waits for the end of a deployment",
        AutoscaleState::Stopped => "the app is stopped",
        AutoscaleState::ScaledByUser => "a user has lowered the number; it rises after the cooldown",
        AutoscaleState::Unsupported => policy.conflict(spec).unwrap_or_default(),
    };
    Some(AutoscaledApp {
        app: app.to_string(),
        policy: policy.into(),
        instances: spec.instances,
        cpu_percent: status.cpu_percent,
        requests_per_second: status.requests_per_second,
        state: status.state,
        message: message.to_owned(),
    })
}
