//! `?wait=true`: answers a request that starts a deployment when that has ended.
//!
//! The master that has the client's connection waits on its own copy of the state, so the wait outlasts the leader.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde_json::json;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{Query, is_boolean};
use crate::http::headers::{DEPLOYMENT, INDEX, UNFINISHED, VIA};
use crate::progress::evaluate;
use crate::route::Route;
use platformd_base::env::blocking;
use platformd_core::api_types::failure::FailedTask;
use platformd_core::api_types::progress::{Change, ChangeKind, Outcome};
use platformd_core::domain::DeploymentId;
use platformd_core::state::{ClusterState, DeploymentOutcome, DeploymentRow, EndedDeployment};

const SECONDS_DEFAULT: u64 = 1_800;
const SECONDS_MAX: u64 = 86_400;
/// Longest wait for the rollback of a failed deployment, which would lock the client's next request.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(60);
/// Shortest time between two looks at the state.
const PAUSE: Duration = Duration::from_millis(20);
/// Time between two checks whether new apps start at all.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const WAITS_MAX: usize = 1_000;
static WAITS: Semaphore = Semaphore::const_new(WAITS_MAX);

pub(super) struct Wait {
    limit: Duration,
    shutdown: CancellationToken,
    _permit: SemaphorePermit<'static>,
}

/// Why a deployment is no success.
struct Failure {
    status: &'static str,
    message: String,
    rollback: Option<DeploymentId>,
}

impl Failure {
    fn new(status: &'static str, message: String) -> Self {
        Self { status, message, rollback: None }
    }
}

impl Wait {
    /// `None` if the request is to be answered at once.
    pub(super) fn of(route: &Route, request: &Request) -> Result<Option<Self>, ApiError> {
        if !route.has_wait_parameter("wait") || request.headers().contains_key(VIA) {
            return Ok(None);
        }
        let query = Query::of(request.uri());
        let refuse = |status, problem: &str| ApiError::new(status, format!("{problem} Nothing was changed."));
        // Taking it for false, like other flags, would report a failure as a success.
        if !query.all("wait").all(is_boolean) {
            return Err(refuse(StatusCode::BAD_REQUEST, "The parameter 'wait' must be true or false."));
        }
        if !query.flag("wait", false) {
            return Ok(None);
        }
        let seconds = query.get("waitSeconds").map_or(Some(SECONDS_DEFAULT), |text| text.parse().ok());
        let seconds = seconds.filter(|it| (1..=SECONDS_MAX).contains(it)).ok_or_else(|| {
            refuse(
                StatusCode::BAD_REQUEST,
                &format!("The parameter 'waitSeconds' must be 1 to {SECONDS_MAX}."),
            )
        })?;
        let permit = WAITS.try_acquire().map_err(|_| {
            let problem = format!("{WAITS_MAX} requests wait at this master already; use another one.");
            refuse(StatusCode::SERVICE_UNAVAILABLE, &problem)
        })?;
        let shutdown = request.extensions().get::<CancellationToken>().cloned().unwrap_or_default();
        Ok(Some(Self { limit: Duration::from_secs(seconds), shutdown, _permit: permit }))
    }

    /// Returns `started` itself after a success, or if it has started no deployment.
    pub(super) async fn for_result(self, context: &Context, started: Response) -> Response {
        let Some((ids, index)) = deployments_of(&started) else { return started };
        let deadline = Instant::now() + self.limit;
        for id in &ids {
            let waiting = self.shutdown.run_until_cancelled(timeout_at(deadline, end_of(context, id, index)));
            let failure = match waiting.await {
                Some(Ok(Ok(()))) => continue,
                Some(Ok(Err(failure))) => failure,
                Some(Err(_)) => {
                    let (seconds, advice) = (self.limit.as_secs(), "'platformd status' says why");
                    Failure::new(
                        "running",
                        format!("has not ended within {seconds} s, and goes on; {advice}"),
                    )
                }
                None => {
                    let message = format!(
                        "This master stops, and deployment {id} goes on. Retry with the same Idempotency-Key, or read /v1/deployments/{id}."
                    );
                    return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response();
                }
            };
            if let Some(rollback) = &failure.rollback {
                let ending = timeout(ROLLBACK_TIMEOUT.min(self.limit), end_of(context, rollback, index));
                let _may_go_on = self.shutdown.run_until_cancelled(ending).await;
            }
            let mut response = describe(&context.store().snapshot(), id, &failure).into_response();
            for name in [DEPLOYMENT, INDEX, header::WARNING] {
                let values =
                    started.headers().get_all(&name).iter().map(|value| (name.clone(), value.clone()));
                response.headers_mut().extend(values);
            }
            return response;
        }
        started
    }
}

/// Those that the request waits for, and the log index at which the last one has started.
fn deployments_of(started: &Response) -> Option<(Vec<DeploymentId>, u64)> {
    let text = |name| started.headers().get(name)?.to_str().ok();
    let unfinished = text(UNFINISHED).into_iter().flat_map(|ids| ids.split(','));
    Some((unfinished.chain([text(DEPLOYMENT)?]).map(DeploymentId::new).collect(), text(INDEX)?.parse().ok()?))
}

fn describe(state: &ClusterState, id: &DeploymentId, failure: &Failure) -> ApiError {
    let task = state.failures.get(id).and_then(|it| it.tasks.last()).map(|task| FailedTask::of(state, task));
    let message = format!("Deployment {id} {}.", failure.message.trim_end_matches('.'));
    let body =
        json!({"message": message, "deploymentId": id.as_str(), "status": failure.status, "failure": task});
    ApiError::with_body(StatusCode::FAILED_DEPENDENCY, body)
}

/// The deployment has started at the log index `index` or before.
async fn end_of(context: &Context, id: &DeploymentId, index: u64) -> Result<(), Failure> {
    let mut applied = context.store().applied_index();
    let _checked_below = applied.wait_for(|applied| *applied >= index).await.is_ok();
    let (mut changes, mut check_at) = (None, Instant::now() + START_CHECK_INTERVAL);
    loop {
        applied.mark_unchanged();
        let state = context.store().snapshot();
        let Some(row) = state.deployments.get(id) else {
            return result(
                state.ended_deployments.values().find(|it| it.deployment.id == *id).map(|it| &**it),
            );
        };
        if Instant::now() >= check_at {
            let (followed, context) =
                (changes.take().unwrap_or_else(|| changes_of(row)), Arc::clone(context));
            changes = Some(blocking(move || check_starts(&context, &state, followed)).await?);
            check_at = Instant::now() + START_CHECK_INTERVAL;
        }
        sleep(PAUSE).await;
        let _may_be_unchanged = timeout_at(check_at, applied.changed()).await;
    }
}

fn result(ended: Option<&EndedDeployment>) -> Result<(), Failure> {
    let unknown = "has ended so long ago that its result is not known; read the versions of its apps";
    let ended = ended.ok_or_else(|| Failure::new("unknown", unknown.to_owned()))?;
    match &ended.outcome {
        DeploymentOutcome::Succeeded => Ok(()),
        DeploymentOutcome::Cancelled => {
            Err(Failure::new("cancelled", "was cancelled, or replaced by a later one".to_owned()))
        }
        DeploymentOutcome::Failed { reason } => Err(Failure {
            status: "failed",
            message: format!("has failed: {reason}"),
            rollback: ended.replaced_by.clone(),
        }),
    }
}

fn changes_of(row: &DeploymentRow) -> Vec<Change> {
    let change = |(app, version)| Change::new(app, row.id.to_string(), version, ChangeKind::Definition);
    row.changes.iter().filter_map(|it| Some((it.app.clone(), it.after?.to_string()))).map(change).collect()
}

/// A deployment without a version to go back to does not end by itself. Returns the changes for the next check.
fn check_starts(
    context: &Context,
    state: &ClusterState,
    mut changes: Vec<Change>,
) -> Result<Vec<Change>, Failure> {
    let all = evaluate(context, state, &changes).changes;
    for (change, progress) in changes.iter_mut().zip(all) {
        if progress.outcome == Outcome::DoesNotStart {
            let cause = progress.reason.unwrap_or_else(|| "its tasks keep failing".to_owned());
            return Err(Failure::new(
                "running",
                format!("goes on, but {} does not start: {cause}", change.app),
            ));
        }
        change.cursor = progress.cursor;
    }
    Ok(changes)
}
