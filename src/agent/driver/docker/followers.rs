//! Delays the removal of a container for the clients that follow its output. Podman polls the file of the output, and
//! omits the last lines if that file is deleted first.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::DockerDriver;
use crate::driver::OutputStream;
use platformd_core::domain::TaskId;

/// Podman needs about half a second. A client that does not read must not keep the container.
const WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Followers(Mutex<BTreeMap<TaskId, TaskTracker>>);

impl Followers {
    /// Counts `output` until it ends or is dropped.
    pub(super) fn track(&self, task: &TaskId, output: OutputStream) -> OutputStream {
        let mut trackers = self.0.lock();
        trackers.retain(|_, tracker| !tracker.is_empty());
        let token = trackers.entry(task.clone()).or_default().token();
        let tracked = stream::unfold((output, token), |(mut output, token)| async move {
            Some((output.next().await?, (output, token)))
        });
        tracked.fuse().boxed()
    }
}

impl DockerDriver {
    pub(super) async fn wait_for_followers(&self, task: &TaskId) {
        let Some(tracker) = self.followers.0.lock().remove(task) else { return };
        tracker.close();
        let wait = async {
            if !tracker.is_empty() && matches!(self.is_podman().await, Ok(true)) {
                tracker.wait().await;
            }
        };
        let _best_effort = timeout(WAIT_MAX, wait).await;
    }
}
