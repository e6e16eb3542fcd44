//! Collects diagnostics about a failed task.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::driver::{OutputRange, TaskDriver, TaskHandle};
use super::secret_mask::SecretMask;
use platformd_core::domain::evidence::{OUTPUT_BYTES_MAX, OUTPUT_LINES_MAX};
use platformd_core::domain::{Evidence, FailedResponse};

const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the last lines of the task's output. They are empty if that fails.
pub(super) async fn collect(
    driver: &dyn TaskDriver,
    handle: &TaskHandle,
    responses: Vec<FailedResponse>,
    mask: &SecretMask,
) -> Evidence {
    let mut output = Vec::new();
    let read = async {
        let range = OutputRange { tail: Some(OUTPUT_LINES_MAX), ..OutputRange::default() };
        let Ok(mut parts) = driver.output(handle, range).await else { return };
        while let Some(Ok(lines)) = parts.next().await {
            lines.into_iter().for_each(|line| output.extend_from_slice(&mask.apply(line.text)));
            let excess = output.len().saturating_sub(2 * OUTPUT_BYTES_MAX);
            output.drain(..excess);
        }
    };
    // After a timeout, the output read so far is kept.
    let _is_complete = timeout(READ_TIMEOUT, read).await;
    Evidence::new(&output, responses)
}
