//! What a master still writes when its disk is full.
//!
//! The log has reserved the space of its current and its next segment. Snapshots wait, and the last of that space is kept
//! for the changes that free the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::messages::DiskReport;
use super::stats::Counters;
use platformd_base::env::fs;
use platformd_core::state::Command;

/// Below this free space, the disk counts as full. Agents use the same amount.
const FREE_BYTES_MIN: u64 = 32 << 20;

#[derive(Clone)]
pub(crate) struct DiskSpace {
    pub(crate) dir: PathBuf,
    pub(crate) counters: Arc<Counters>,
}

impl DiskSpace {
    fn has_free(&self, bytes: u64) -> bool {
        !fs::free_bytes(&self.dir).is_ok_and(|free| free < bytes)
    }

    pub(crate) fn report(&self) -> DiskReport {
        let sync_micros = Some(self.counters.recent_fsync_us.load(Ordering::Relaxed)).filter(|it| *it > 0);
        DiskReport { sync_micros, is_full: !self.has_free(FREE_BYTES_MIN) }
    }

    /// A snapshot that cannot be written would stop Raft.
    pub(crate) fn has_room_for_snapshot(&self) -> bool {
        let latest = self.counters.snapshot_bytes.load(Ordering::Relaxed);
        self.has_free(latest.saturating_mul(2).max(FREE_BYTES_MIN))
    }

    /// Apps write keys without pause, and would use up the reserve before an operator can stop them.
    pub(crate) fn refuses(&self, commands: &[Command]) -> bool {
        self.counters.is_reserve_low.load(Ordering::Relaxed)
            && commands.iter().any(|it| matches!(it, Command::ChangeKeys { .. } | Command::CreateSession(_)))
            && !self.has_free(FREE_BYTES_MIN)
    }
}
