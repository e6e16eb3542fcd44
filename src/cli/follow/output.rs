//! Reads the latest output of a task that is still running.

use std::time::Duration;

use tokio::time::timeout;

use crate::client::http::{MasterClient, encode_segment, get_stream};
use crate::output::failure::failure_details;
use platformd_core::api_types::failure::FailedTask;
use platformd_core::domain::Evidence;
use platformd_core::domain::evidence::OUTPUT_LINES_MAX;

const READ_TIMEOUT: Duration = Duration::from_secs(3);
const BYTES_MAX: usize = 1 << 20;

/// Empty if it cannot be read, which must not end the command.
pub(super) async fn last_lines(master: &MasterClient, task: &str) -> Vec<String> {
    let path = format!("/v1/tasks/{}/logs?tail={OUTPUT_LINES_MAX}&masked=true", encode_segment(task));
    let mut bytes = Vec::new();
    let read = async {
        let Ok(mut stream) = get_stream(master, &path).await else { return };
        while stream.status.is_success()
            && bytes.len() < BYTES_MAX
            && let Ok(Some(chunk)) = stream.next_chunk().await
        {
            bytes.extend_from_slice(&chunk);
        }
    };
    let _is_complete = timeout(READ_TIMEOUT, read).await;
    let output = Evidence::new(&bytes, Vec::new()).output.lines().map(str::to_owned).collect();
    failure_details(&FailedTask { output: Some(output), ..FailedTask::default() })
}
