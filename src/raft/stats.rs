//! Counters of the log and of snapshots, for `/metrics`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the fsync histogram's buckets, in microseconds. A further bucket counts slower fsyncs.
pub const FSYNC_BUCKETS_US: [u64; 10] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 50_000, 250_000, 1_000_000];

/// Updated by the log writer, the log store and the snapshots.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) log_entries: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) fsync_us: AtomicU64,
    /// A moving average; 0 before the first fsync.
    pub(crate) recent_fsync_us: AtomicU64,
    pub(crate) fsync_buckets: [AtomicU64; FSYNC_BUCKETS_US.len() + 1],
    pub(crate) snapshot_bytes: AtomicU64,
    pub(crate) snapshot_ms: AtomicU64,
    pub(crate) snapshots: AtomicU64,
    /// Whether the disk had no room for the next segment, so that the current one is the last of the reserve.
    pub(crate) is_reserve_low: AtomicBool,
}

impl Counters {
    pub(crate) fn record_fsync(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.fsync_us.fetch_add(us, Ordering::Relaxed);
        let before = self.recent_fsync_us.load(Ordering::Relaxed);
        let average = if before == 0 { us } else { before - before / 4 + us / 4 };
        self.recent_fsync_us.store(average.max(1), Ordering::Relaxed);
        let bucket = FSYNC_BUCKETS_US.partition_point(|bound| *bound < us);
        if let Some(count) = self.fsync_buckets.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn record_snapshot(&self, bytes: u64, took: Duration) {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.snapshot_ms.store(u64::try_from(took.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Reads every counter. `last_index`, which openraft provides, stays 0.
    pub(crate) fn read(&self) -> RaftStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RaftStats {
            log_entries: read(&self.log_entries),
            log_bytes: read(&self.log_bytes),
            fsync_us: read(&self.fsync_us),
            fsync_buckets: self.fsync_buckets.iter().map(read).collect(),
            snapshots: read(&self.snapshots),
            snapshot_bytes: read(&self.snapshot_bytes),
            snapshot_ms: read(&self.snapshot_ms),
            ..RaftStats::default()
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStats {
    /// Index of the latest entry in the log.
    pub last_index: u64,
    /// Entries that are not purged yet.
    pub log_entries: u64,
    /// Total size of the entries that are not purged yet.
    pub log_bytes: u64,
    /// Total time of all fsyncs, in microseconds.
    pub fsync_us: u64,
    /// Number of fsyncs in each bucket of [`FSYNC_BUCKETS_US`] and in the overflow bucket. Not cumulative.
    pub fsync_buckets: Vec<u64>,
    /// Snapshots written since the start, without those received from a leader.
    pub snapshots: u64,
    /// Size of the latest snapshot written since the start; 0 before the first.
    pub snapshot_bytes: u64,
    /// Time to write the latest snapshot, in milliseconds.
    pub snapshot_ms: u64,
}
