//! Notices an engine that answers pings, but creates or starts no container.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::engine::{CHANGE_TIMEOUT, CallError};

/// An engine that has answered none of its creates and starts for this long gets no further containers.
const STALL_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Changes(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    pending: usize,
    /// The later one of the last response and the moment from which calls have been pending.
    waiting_since: Option<Instant>,
    /// Whether the latest call to end had no response.
    has_timed_out: bool,
}

/// Also counts a call as ended if it is cancelled.
struct Pending<'a>(&'a Changes);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.0.lock().pending -= 1;
    }
}

impl Changes {
    /// Waits for a create or a start. `None` after [`CHANGE_TIMEOUT`].
    pub(super) async fn run<T, E: Into<CallError>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, CallError>> {
        let _pending = {
            let mut progress = self.0.lock();
            if progress.pending == 0 {
                progress.waiting_since = Some(Instant::now());
            }
            progress.pending += 1;
            Pending(self)
        };
        let response = timeout(CHANGE_TIMEOUT, call).await.ok();
        let mut progress = self.0.lock();
        progress.has_timed_out = response.is_none();
        if response.is_some() {
            progress.waiting_since = Some(Instant::now());
        }
        response.map(|result| result.map_err(Into::into))
    }

    pub(super) fn is_overdue(&self) -> bool {
        let progress = self.0.lock();
        progress.pending > 0 && progress.waiting_since.is_some_and(|since| since.elapsed() >= STALL_TIME)
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.0.lock().has_timed_out
    }

    /// Call it when the engine has shown in another way that it works again.
    pub(super) fn forget_timeout(&self) {
        self.0.lock().has_timed_out = false;
    }
}
