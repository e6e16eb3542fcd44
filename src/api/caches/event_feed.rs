//! Wakes the readers of event streams on this master, and caches encoded events so that readers can share them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use platformd_base::env;
use platformd_base::store::StateStore;
use platformd_core::state::EventId;

/// After waking all readers, the feed pauses this long for each of them. With many readers, events are thus sent in
/// batches.
const PAUSE_PER_READER: Duration = Duration::from_micros(10);

/// Shorter pauses are skipped, because timers would round them up to this.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Maximum number of encoded batches that are cached for other readers.
const BATCHES_MAX: usize = 64;

#[derive(Default)]
pub struct EventFeed {
    /// Log index of the latest events.
    latest: watch::Sender<u64>,
    is_running: Mutex<bool>,
    batches: Mutex<VecDeque<EncodedEvents>>,
}

/// Encoded events for all readers with the same position and filter.
#[derive(Clone)]
pub(crate) struct EncodedEvents {
    pub(crate) filter: Arc<str>,
    pub(crate) from: EventId,
    /// Position after this batch.
    pub(crate) to: EventId,
    pub(crate) text: Bytes,
}

impl EventFeed {
    /// Returns a receiver that is notified of new events.
    pub(crate) fn subscribe(self: &Arc<Self>, store: &Arc<dyn StateStore>) -> watch::Receiver<u64> {
        let receiver = self.latest.subscribe();
        let mut is_running = self.is_running.lock();
        if !*is_running {
            *is_running = true;
            env::spawn(Arc::clone(self).run(Arc::clone(store)));
        }
        receiver
    }

    /// Wakes the readers when there are new events, until no readers are left. Readers do not watch the log themselves,
    /// because most log entries have no events.
    async fn run(self: Arc<Self>, store: Arc<dyn StateStore>) {
        let mut applied = store.applied_index();
        loop {
            {
                let mut is_running = self.is_running.lock();
                *is_running = self.latest.receiver_count() > 0 && applied.has_changed().is_ok();
                if !*is_running {
                    return;
                }
            }
            applied.borrow_and_update();
            let index = store.snapshot().history.latest_index();
            if self.latest.send_if_modified(|latest| std::mem::replace(latest, index) != index) {
                let readers = u32::try_from(self.latest.receiver_count()).unwrap_or(u32::MAX);
                let pause = PAUSE_PER_READER.saturating_mul(readers);
                if pause >= PAUSE_MIN {
                    tokio::time::sleep(pause).await;
                }
            }
            tokio::select! {
                _ = applied.changed() => {}
                () = self.latest.closed() => {}
            }
        }
    }

    pub(crate) fn cached_batch(&self, filter: &str, from: EventId) -> Option<EncodedEvents> {
        let batches = self.batches.lock();
        batches.iter().rev().find(|batch| batch.from == from && *batch.filter == *filter).cloned()
    }

    pub(crate) fn cache_batch(&self, batch: EncodedEvents) {
        let mut batches = self.batches.lock();
        if batches.len() == BATCHES_MAX {
            batches.pop_front();
        }
        batches.push_back(batch);
    }
}
