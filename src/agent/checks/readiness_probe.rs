//! Runs readiness checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::check_target::CheckTarget;
use super::http_probe::{self, HttpResponse, HttpTarget};
use crate::core::effect::Input;
use platformd_core::domain::{
    LaunchReadinessCheck, ReadinessCheck, ReadinessResponse, ReadinessResult, TaskId,
};

/// Interval of the probes during the first `EARLY_TIME`, so that deployments need not wait for the check's own interval.
const EARLY_INTERVAL: Duration = Duration::from_millis(250);
const EARLY_TIME: Duration = Duration::from_secs(5);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum number of bytes of a response body that the API shows.
const BODY_BYTES_MAX: usize = 4 << 10;
/// HTTP status that is reported if the task does not respond, as in Marathon.
const NO_RESPONSE: u16 = 504;

/// Sends requests to the task until one of them succeeds, or for ever if the check repeats, and reports each result.
pub(crate) async fn probe_until_ready(
    task: TaskId,
    LaunchReadinessCheck { check, host_name, repeats, .. }: LaunchReadinessCheck,
    target: CheckTarget,
    permits: Arc<Semaphore>,
    results: mpsc::Sender<Input>,
) {
    let started_at = Instant::now();
    let headers = host_name.into_iter().map(|host| ("Host".to_owned(), host)).collect();
    loop {
        let result = {
            let _permit = permits.acquire().await;
            probe(&check, &target, &headers).await
        };
        let is_ready = result.is_ready;
        let _ = results.send(Input::ReadinessChecked { task: task.clone(), result }).await;
        if is_ready && !repeats {
            return;
        }
        let is_early = !is_ready && started_at.elapsed() < EARLY_TIME;
        sleep(if is_early { EARLY_INTERVAL } else { check.interval.max(INTERVAL_MIN) }).await;
    }
}

async fn probe(
    check: &ReadinessCheck,
    port: &CheckTarget,
    headers: &BTreeMap<String, String>,
) -> ReadinessResult {
    let target = HttpTarget { port, path: &check.path, is_https: check.is_https, headers };
    let request = http_probe::get(&target, |_| check.preserve_last_response, BODY_BYTES_MAX);
    let result = timeout(check.timeout.max(INTERVAL_MIN), request).await;
    let result = result.unwrap_or_else(|_| Err(format!("no response within {:?}", check.timeout)));
    let is_ready = result.as_ref().is_ok_and(|it| check.ready_statuses.contains(&it.status.as_u16()));
    let response = match result {
        Ok(HttpResponse { status, content_type, body }) => {
            ReadinessResponse { status: status.as_u16(), content_type, body }
        }
        Err(why) => {
            let scheme = if check.is_https { "https" } else { "http" };
            let url = format!("{scheme}://{}{}", port.describe(), check.path);
            let (content_type, body) = ("text/plain", format!("Marathon could not query {url}: {why}"));
            ReadinessResponse { status: NO_RESPONSE, content_type: content_type.to_owned(), body }
        }
    };
    let last_response = check.preserve_last_response.then_some(response);
    ReadinessResult { is_ready, last_response, ..ReadinessResult::default() }
}
