//! Caches the latest [`AppList`]s, so that a request encodes only the apps that changed since the previous request.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::app_list::AppList;
use crate::wire::embeds::EmbedOptions;
use platformd_base::env::{self, blocking};
use platformd_base::store::View;
use platformd_core::domain::Timestamp;

/// Maximum number of cached lists, one per combination of `embed` parameters. The least recently used one is evicted.
const LISTS_MAX: usize = 3;

/// Largest list that is cached, in bytes.
const LIST_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A list that was not used for this long is dropped, because it keeps the rows of an old state in memory.
const UNUSED_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct AppLists {
    /// The most recently used one is the last.
    slots: Mutex<Vec<(EmbedOptions, Slot)>>,
}

type Slot = Arc<tokio::sync::Mutex<CacheEntry>>;

#[derive(Default)]
struct CacheEntry {
    list: Option<Arc<AppList>>,
    was_used: bool,
}

impl AppLists {
    fn slot(&self, embeds: EmbedOptions) -> Slot {
        let mut slots = self.slots.lock();
        let existing =
            slots.iter().position(|(slot_embeds, _)| *slot_embeds == embeds).map(|at| slots.remove(at));
        let (_, slot) = existing.unwrap_or_else(|| (embeds, Slot::default()));
        if slots.len() >= LISTS_MAX {
            slots.remove(0);
        }
        slots.push((embeds, Arc::clone(&slot)));
        slot
    }

    /// The apps in `view`, or in a later state.
    pub(crate) async fn get(&self, view: View, embeds: EmbedOptions, now: Timestamp) -> Arc<AppList> {
        if embeds.task_stats {
            // Task statistics change with time, so the list is not cached.
            return blocking(move || Arc::new(AppList::new(view, embeds, now, None))).await;
        }
        let slot = self.slot(embeds);
        // Other requests wait here, and then use the new list.
        let mut entry = slot.lock().await;
        entry.was_used = true;
        if let Some(list) = entry.list.as_ref().filter(|list| list.view.index >= view.index) {
            return Arc::clone(list);
        }
        let previous = entry.list.clone();
        if previous.is_none() {
            env::spawn(drop_unused(Arc::downgrade(&slot)));
        }
        let list = blocking(move || Arc::new(AppList::new(view, embeds, now, previous.as_deref()))).await;
        entry.list = (list.size() <= LIST_BYTES_MAX).then(|| Arc::clone(&list));
        list
    }
}

/// Drops the list in `slot` once it has not been used for [`UNUSED_MAX`].
async fn drop_unused(slot: Weak<tokio::sync::Mutex<CacheEntry>>) {
    loop {
        tokio::time::sleep(UNUSED_MAX).await;
        let Some(slot) = slot.upgrade() else { return };
        let mut entry = slot.lock().await;
        if !std::mem::take(&mut entry.was_used) {
            entry.list = None;
            return;
        }
    }
}
