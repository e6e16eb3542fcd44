//! A size-limited queue of log lines that await delivery.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use platformd_core::domain::Timestamp;

const BUFFER_BYTES_MAX: usize = 32 << 20;
/// Approximate memory usage of a line in bytes, excluding its text.
const LINE_OVERHEAD: usize = 96;

/// The task that has written a line.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) app: String,
    pub(super) instance: String,
}

#[derive(Clone, Debug)]
pub(super) struct LogLine {
    pub(super) source: Arc<Source>,
    pub(super) at: Timestamp,
    /// Added to `at`, so that the lines of a task have distinct times. Less than a millisecond.
    pub(super) nanos: u32,
    pub(super) is_stderr: bool,
    pub(super) text: Bytes,
}

#[derive(Default)]
pub(super) struct Buffer {
    lines: Mutex<Lines>,
    filled: Notify,
    sent: AtomicU64,
    lost: AtomicU64,
}

#[derive(Default)]
struct Lines {
    waiting: VecDeque<LogLine>,
    bytes: usize,
}

impl Lines {
    fn pop(&mut self) -> Option<LogLine> {
        let line = self.waiting.pop_front()?;
        self.bytes -= size(&line);
        Some(line)
    }
}

fn size(line: &LogLine) -> usize {
    line.text.len() + LINE_OVERHEAD
}

impl Buffer {
    /// Discards the oldest lines if there is no room.
    pub(super) fn push(&self, line: LogLine) {
        let mut lines = self.lines.lock();
        lines.bytes += size(&line);
        lines.waiting.push_back(line);
        while lines.bytes > BUFFER_BYTES_MAX && lines.pop().is_some() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        drop(lines);
        self.filled.notify_one();
    }

    pub(super) fn clear(&self) {
        *self.lines.lock() = Lines::default();
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.lines.lock().bytes
    }

    /// Waits for lines and takes the oldest ones.
    pub(super) async fn take(&self, bytes_max: usize) -> Vec<LogLine> {
        loop {
            let mut taken = (Vec::new(), 0);
            {
                let mut lines = self.lines.lock();
                while taken.1 < bytes_max
                    && let Some(line) = lines.pop()
                {
                    taken.1 += size(&line);
                    taken.0.push(line);
                }
            }
            if !taken.0.is_empty() {
                return taken.0;
            }
            self.filled.notified().await;
        }
    }

    pub(super) fn record_delivery(&self, sent: usize, lost: usize) {
        self.sent.fetch_add(u64::try_from(sent).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.lost.fetch_add(u64::try_from(lost).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Numbers of delivered and of lost lines.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.sent.load(Ordering::Relaxed), self.lost.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn discards_and_counts_oldest_lines_when_full() {
        let buffer = Buffer::default();
        let source = Arc::new(Source { app: "/web".to_owned(), instance: "i".to_owned() });
        let text = Bytes::from(vec![b'x'; 1 << 20]);
        for at in 0..40 {
            let at = Timestamp::from_millis(at);
            buffer.push(LogLine {
                source: Arc::clone(&source),
                at,
                nanos: 0,
                is_stderr: false,
                text: text.clone(),
            });
        }
        let (_, lost) = buffer.counts();
        let left = buffer.take(usize::MAX).await;
        assert_eq!((left.len() as u64 + lost, left.len()), (40, 31));
        assert_eq!(left.last().unwrap().at, Timestamp::from_millis(39));
    }
}
