//! Messages between frameworks and their executors. They are not stored, and are dropped when a queue is full.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

use platformd_core::domain::framework::MESSAGE_BYTES_MAX;
use platformd_core::domain::{FileContent, TaskId};

const QUEUE_BYTES_MAX: usize = 16 * MESSAGE_BYTES_MAX;

/// What a message counts beyond its data, so that the limit also bounds empty ones.
const OVERHEAD_BYTES: usize = 256;

/// Holds the data with the executor that it is from, or for.
#[derive(Default)]
pub struct ExecutorMessages {
    queue: Mutex<Queue>,
    added: Notify,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<(TaskId, FileContent)>,
    bytes: usize,
}

impl ExecutorMessages {
    pub(super) fn push(&self, executor: TaskId, data: FileContent) {
        let (mut queue, bytes) = (self.queue.lock(), data.as_bytes().len());
        if bytes <= MESSAGE_BYTES_MAX && queue.bytes + bytes <= QUEUE_BYTES_MAX {
            queue.bytes += bytes + OVERHEAD_BYTES;
            queue.messages.push_back((executor, data));
            self.added.notify_one();
        }
    }

    pub(super) fn take(&self) -> VecDeque<(TaskId, FileContent)> {
        std::mem::take(&mut *self.queue.lock()).messages
    }

    /// Waits for messages. Nothing is lost if the future is dropped.
    pub async fn next(&self) -> VecDeque<(TaskId, FileContent)> {
        self.added.notified().await;
        self.take()
    }
}
