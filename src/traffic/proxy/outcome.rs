//! Gives each request exactly one result, when it ends.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::Instant;

use super::request_log::{LoggedRequest, RequestEnd};
use super::service::Service;
use super::statistics::AttemptEnd;
use super::upstream::Upstream;
use platformd_core::protocol::RequestResult;

/// A client that leaves sooner says nothing about the instance.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// A request that has not ended. If it is dropped without a result, its client has left.
pub struct Tally {
    pub service: Arc<Service>,
    pub started_at: Instant,
    /// The instance that the result counts for.
    instance: Option<Arc<Upstream>>,
    /// The result if the response is complete. `None` until it has a head.
    of_head: Option<RequestResult>,
    result: Option<RequestResult>,
    logged: Option<LoggedRequest>,
    /// The instance of the latest failed attempt.
    failed_instance: Option<Arc<Upstream>>,
    /// The status that the client gets, and the time until then.
    response: Option<(StatusCode, Duration)>,
}

impl Tally {
    pub fn begin(service: Arc<Service>, logged: Option<LoggedRequest>) -> Self {
        Self {
            service,
            started_at: Instant::now(),
            instance: None,
            of_head: None,
            result: None,
            logged,
            failed_instance: None,
            response: None,
        }
    }

    /// Counts the request for an instance. Another try with the same instance is the same attempt.
    pub fn attempt(&mut self, instance: &Arc<Upstream>) {
        if !self.instance.as_ref().is_some_and(|current| Arc::ptr_eq(current, instance)) {
            instance.attempts.begin();
            self.instance = Some(Arc::clone(instance));
        }
    }

    /// Counts against the instance even if another one then responds, so that retries do not hide a bad version.
    pub fn fail_attempt(&mut self) {
        if let Some(instance) = self.instance.take() {
            instance.attempts.end(AttemptEnd::Error);
            self.failed_instance = Some(instance);
        }
    }

    pub fn set_status(&mut self, status: StatusCode) {
        self.response = Some((status, self.started_at.elapsed()));
    }

    pub fn set_head(&mut self, result: RequestResult) {
        self.of_head = Some(result);
    }

    /// The first result counts.
    pub fn end(&mut self, result: RequestResult) {
        self.result.get_or_insert(result);
    }

    /// The response has ended as its head has announced.
    pub fn complete(&mut self) {
        self.result = self.result.or(self.of_head);
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let result = self.result.unwrap_or_else(|| match self.of_head {
            Some(result) if result.is_error() => result,
            None if self.started_at.elapsed() >= ABANDONED_AFTER => RequestResult::Abandoned,
            Some(_) | None => RequestResult::Cancelled,
        });
        self.service.counts.count(result);
        if let Some(logged) = &self.logged {
            let (status, time) = self.response.unzip();
            let time = time.unwrap_or_else(|| self.started_at.elapsed());
            let task = self.instance.as_ref().or(self.failed_instance.as_ref()).map(|it| &it.endpoint.task);
            logged.end(&self.service, RequestEnd { result, status, time, task });
        }
        let Some(instance) = &self.instance else { return };
        match result {
            RequestResult::Abandoned => instance.attempts.end(AttemptEnd::Abandoned),
            RequestResult::Cancelled if self.of_head.is_none() => {}
            result if result.is_error() => instance.attempts.end(AttemptEnd::Error),
            _ => instance.attempts.end(AttemptEnd::Success),
        }
    }
}
