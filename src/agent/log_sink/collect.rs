//! Follows the output of all tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::buffer::{Buffer, LogLine, Source};
use crate::driver::{DriverError, OutputRange, TaskDriver, TaskHandle};
use crate::view::AgentView;
use platformd_core::domain::{TaskId, Timestamp};

/// Pause after an output has ended early, for example because the container engine was restarted.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Resolution of the timestamps of lines.
const MILLISECOND: Duration = Duration::from_millis(1);
const NANOS_PER_MILLISECOND: u32 = 1_000_000;

pub(super) async fn run(
    view: Arc<AgentView>,
    driver: Arc<dyn TaskDriver>,
    buffer: &Buffer,
    started_at: Timestamp,
) {
    let mut changes = view.changes();
    let (mut followed, mut following) = (BTreeSet::<TaskId>::new(), FuturesUnordered::new());
    let mut since = Some(started_at);
    loop {
        let tasks = view.started_tasks();
        followed.retain(|task| tasks.iter().any(|(handle, _)| handle.task == *task));
        for (handle, app) in tasks {
            if followed.insert(handle.task.clone()) {
                following.push(follow(&view, &*driver, buffer, handle, app, since));
            }
        }
        // Tasks that start later are followed from their beginning.
        since = None;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            Some(()) = following.next() => {}
        }
    }
}

/// Returns when the task has ended and all of its output is in the buffer.
async fn follow(
    view: &Arc<AgentView>,
    driver: &dyn TaskDriver,
    buffer: &Buffer,
    handle: TaskHandle,
    app: String,
    mut since: Option<Timestamp>,
) {
    let instance = handle.task.parts().map_or_else(String::new, |(instance, _)| instance.to_string());
    let source = Arc::new(Source { app, instance });
    let Some(mut mask) = view.masker(&handle.task) else { return };
    let mut nanos = 0;
    loop {
        // Checked before reading, so that the task's last output is not missed.
        let has_ended = view.task(&handle.task).is_none_or(|record| record.is_ended());
        let range = OutputRange { follow: true, tail: None, since };
        match driver.output(&handle, range).await {
            Ok(mut output) => {
                let mut last = Timestamp::default();
                while let Some(Ok(mut lines)) = output.next().await {
                    mask(&mut lines);
                    for line in lines {
                        last = line.at.unwrap_or(last);
                        let next = Some(last.plus(MILLISECOND));
                        // Counts on across milliseconds, since lines are not strictly in the order of their times.
                        // Starts again only in a new millisecond, where that does not change the order.
                        let starts_again = next > since && nanos >= NANOS_PER_MILLISECOND / 2;
                        nanos = if starts_again { 0 } else { (nanos + 1) % NANOS_PER_MILLISECOND };
                        let (source, is_stderr) = (Arc::clone(&source), line.is_stderr);
                        buffer.push(LogLine { source, at: last, nanos, is_stderr, text: line.text });
                        since = since.max(next);
                    }
                }
            }
            Err(DriverError::Missing) => return,
            Err(error) => {
                tracing::debug!(task = %handle.task, %error, "failed to read the output of a task; retrying");
            }
        }
        if has_ended {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}
