//! Merges the lines of files by time, as a stream that holds only a few of them in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::time::sleep;

use platformd_base::env;
use platformd_core::domain::Timestamp;
use platformd_core::domain::group::is_in_group;
use platformd_core::protocol::logs::LineFilter;

const BATCH_BYTES: usize = 64 << 10;
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(crate) struct Selection {
    /// Of an app or a group.
    pub(crate) path: String,
    pub(crate) filter: LineFilter,
}

impl Selection {
    pub(crate) fn has_app(&self, app: &str) -> bool {
        app == self.path || is_in_group(app, &self.path)
    }
}

pub(crate) struct PastLine {
    pub(crate) at: Timestamp,
    pub(crate) subject: Arc<str>,
    pub(crate) text: Bytes,
}

impl PastLine {
    pub(crate) fn new(at: Timestamp, subject: &str, text: impl Into<Bytes>) -> Self {
        Self { at, subject: subject.into(), text: text.into() }
    }
}

/// Blocks, and may have further lines after `None`.
pub(crate) type Source = Box<dyn Iterator<Item = PastLine> + Send>;

pub(crate) fn to_timestamp(time: SystemTime) -> Timestamp {
    Timestamp::default().plus(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn modified_at(path: &Path) -> Option<Timestamp> {
    path.metadata().and_then(|it| it.modified()).ok().map(to_timestamp)
}

/// An empty batch says that all sources are at their end. Unless it `follows`, that is the last one.
pub(crate) fn merge(sources: Vec<Source>, follows: bool) -> impl Stream<Item = io::Result<Vec<PastLine>>> {
    let heads: Vec<(Option<PastLine>, Source)> = sources.into_iter().map(|source| (None, source)).collect();
    stream::unfold((heads, false), move |(mut heads, was_at_end)| async move {
        match (was_at_end, follows) {
            (true, false) => return None,
            (true, true) => sleep(FOLLOW_INTERVAL).await,
            (false, _) => {}
        }
        let (batch, heads) = env::blocking(move || (next_batch(&mut heads), heads)).await;
        let is_at_end = batch.is_empty();
        Some((Ok(batch), (heads, is_at_end)))
    })
}

fn next_batch(heads: &mut [(Option<PastLine>, Source)]) -> Vec<PastLine> {
    for (head, source) in heads.iter_mut().filter(|(head, _)| head.is_none()) {
        *head = source.next();
    }
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES {
        let filled = heads.iter_mut().filter(|(head, _)| head.is_some());
        let Some((head, source)) = filled.min_by_key(|(head, _)| head.as_ref().map(|line| line.at)) else {
            break;
        };
        let line = std::mem::replace(head, source.next());
        bytes += line.as_ref().map_or(0, |line| line.subject.len() + line.text.len());
        batch.extend(line);
    }
    batch
}
