//! What a backup job means for the earlier backups in its repository: which expire, and which must still be there.
//!
//! restic's own `forget --keep-daily` can neither spare the backups from before a volume shrank, nor say whether a missing
//! one had expired. All lists are oldest first.

use std::collections::BTreeSet;

use super::volume_jobs::BackupJob;
use crate::domain::{Backup, KeepRule, Timestamp};

/// A volume has shrunk if its previous backup is this many times as large, and has at least this size.
const SHRINK_FACTOR: u64 = 10;
const SHRINK_BYTES_MIN: u64 = 1 << 20;

/// Maximum number of a volume's backups whose loss is noticed.
const TRACKED_MAX: usize = 100;

const DAY_MILLIS: i64 = 24 * 3600 * 1000;

/// Day 0 was a Thursday.
const DAYS_AFTER_MONDAY: i64 = 3;

/// The newest of `times` in each of the last `count` periods that have one.
fn last_of_periods<P: PartialEq>(
    times: &[Timestamp],
    count: u32,
    period: impl Fn(Timestamp) -> P,
) -> Vec<Timestamp> {
    let periods = times.chunk_by(|a, b| period(*a) == period(*b));
    periods.rev().filter_map(|it| it.last().copied()).take(count as usize).collect()
}

impl BackupJob {
    /// Whether this cluster may delete a snapshot. The job's agent holds the job's volume, whoever has backed it up before.
    pub fn owns(&self, volume: &str, cluster: Option<&str>, at: Timestamp) -> bool {
        volume == self.volume.as_str()
            || (cluster.is_some() && cluster == self.context.cluster.as_deref())
            || self.context.adopted_at.is_some_and(|adopted_at| at < adopted_at)
    }

    pub fn owns_backup(&self, backup: &Backup) -> bool {
        self.owns(backup.volume.as_str(), backup.tags.cluster.as_deref(), backup.at)
    }

    /// Whether it is of the job's volume, also under the id from before a move.
    fn continues(&self, backup: &Backup) -> bool {
        backup.volume == self.volume
            || self.context.previous.as_ref().is_some_and(|it| it.backup.volume == backup.volume)
    }

    /// [`crate::domain::BackupTags::shrunk_after`] for a new backup of this size.
    pub fn shrunk_after(&self, earlier: &[Backup], bytes: u64) -> Option<Timestamp> {
        let has_same_data =
            |it: &&Backup| it.volume == self.volume || (self.continues(it) && !self.context.is_recovered);
        let last = earlier.iter().rfind(has_same_data)?;
        if last.bytes >= SHRINK_BYTES_MIN && bytes < last.bytes / SHRINK_FACTOR {
            return Some(last.at);
        }
        let accepted = self.context.previous.as_ref().filter(|it| it.report.is_accepted);
        let accepted = accepted.and_then(|it| it.backup.tags.shrunk_after);
        last.tags.shrunk_after.filter(|at| Some(*at) != accepted)
    }

    /// Those of the times of one volume's backups that stay. Periods are in UTC.
    fn retained(&self, times: BTreeSet<Timestamp>, new: &Backup) -> BTreeSet<Timestamp> {
        // A backup from the future takes the place of no other.
        let past: Vec<Timestamp> = times.range(..=new.at).copied().collect();
        let now = new.at.min(self.now);
        let day = |at: Timestamp| at.as_millis() / DAY_MILLIS;
        let month = |at: Timestamp| at.to_string().chars().take("YYYY-MM".len()).collect::<String>();
        let mut kept = times;
        kept.retain(|at| now.since(*at) <= KeepRule::RECENT || Some(*at) <= new.tags.shrunk_after);
        kept.extend(last_of_periods(&past, self.keep.daily, day));
        kept.extend(last_of_periods(&past, self.keep.weekly, |at| (day(at) + DAYS_AFTER_MONDAY) / 7));
        kept.extend(last_of_periods(&past, self.keep.monthly, month));
        kept
    }

    fn own_retained(&self, listed: &[Backup], new: &Backup) -> BTreeSet<Timestamp> {
        self.retained(listed.iter().filter(|it| it.volume == self.volume).map(|it| it.at).collect(), new)
    }

    /// `listed` includes `new`, the result of this job.
    pub fn expired<'a>(&self, listed: &'a [Backup], new: &Backup) -> Vec<&'a Backup> {
        let kept = self.own_retained(listed, new);
        // Another volume of the app may have shrunk, and have its good backups under the id from before a move.
        let newest = self.existing.iter().filter_map(|volume| listed.iter().rfind(|it| it.volume == *volume));
        let held_until = newest.chain([new]).filter_map(|it| it.tags.shrunk_after).max();
        let is_expired = |backup: &&Backup| {
            if backup.volume == self.volume {
                return !kept.contains(&backup.at);
            }
            self.owns_backup(backup)
                && !self.existing.contains(&backup.volume)
                && Some(backup.at) > held_until
                && new.at.min(self.now).since(backup.at) > self.keep.span()
        };
        listed.iter().filter(is_expired).collect()
    }

    /// [`crate::domain::BackupReport::kept`]
    pub fn tracked(&self, listed: &[Backup], new: &Backup) -> Vec<Timestamp> {
        self.own_retained(listed, new).into_iter().take(TRACKED_MAX).collect()
    }

    /// Omits those that would have expired by now, since a job whose result was lost may have deleted them.
    pub fn count_vanished(&self, listed: &[Backup], new: &Backup) -> usize {
        let Some(previous) = &self.context.previous else { return 0 };
        let present: BTreeSet<Timestamp> =
            listed.iter().filter(|it| self.continues(it)).map(|it| it.at).collect();
        let expected = previous.report.kept.iter().chain([&previous.backup.at]).chain(&present);
        self.retained(expected.copied().collect(), new).difference(&present).count()
    }
}
