//! A coarse week of usage, in files that every master keeps. Losing them loses only graphs, so nothing is synced.
//!
//! Each period has a file, named after its number. It has a [`Summary`] for each app, in the order of their keys.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::series::{HISTORIES_MAX, Point, Rates};
use platformd_core::domain::{AppId, Timestamp};

pub const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
pub const PERIOD: Duration = Duration::from_millis(PERIOD_MILLIS.unsigned_abs());
const PERIOD_MILLIS: i64 = 600_000;

const WORDS: usize = 11;
type Record = [[u8; 8]; WORDS];

/// Points of one app, or of the cluster. A mean would hide the moment before a kill for memory, so some values are maxima.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    key: u64,
    /// Points, CPUs, throttling, requests, errors, abandoned requests, and the median times the requests.
    sums: [u64; 7],
    /// Tasks, memory and the 99th percentile.
    maxima: [u64; 3],
}

/// A cryptographic hash, so that nobody finds a name with the graphs of another scope's app.
fn key(app: Option<&AppId>) -> u64 {
    let hash = app.and_then(|app| digest(&SHA256, app.as_str().as_bytes()).as_ref().first_chunk().copied());
    hash.map_or(0, u64::from_le_bytes)
}

impl Summary {
    pub fn of<'a>(app: Option<&AppId>, points: impl Iterator<Item = &'a Point>) -> Option<Self> {
        let key = key(app);
        let of_point = |&Point { rates, quantiles, .. }: &Point| {
            let [median, slow] = quantiles.unwrap_or_default().map(u64::from);
            let Rates { tasks, cpus, throttled, memory_bytes, requests, errors, abandoned } = rates;
            let sums = [1, cpus, throttled, requests, errors, abandoned, median.saturating_mul(requests)];
            Self { key, sums, maxima: [tasks, memory_bytes, slow] }
        };
        points.map(of_point).reduce(Self::plus)
    }

    fn plus(mut self, other: Self) -> Self {
        self.sums.iter_mut().zip(other.sums).for_each(|(sum, more)| *sum = sum.saturating_add(more));
        self.maxima.iter_mut().zip(other.maxima).for_each(|(max, value)| *max = value.max(*max));
        self
    }

    fn point(self, at: Timestamp) -> Point<Timestamp> {
        let ([points, .., all_requests, _, _, medians], [tasks, memory_bytes, slow]) =
            (self.sums, self.maxima);
        let [_, cpus, throttled, requests, errors, abandoned, _] =
            self.sums.map(|sum| sum.div_ceil(points.max(1)));
        let micros = [medians / all_requests.max(1), slow].map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        let rates = Rates { tasks, cpus, throttled, memory_bytes, requests, errors, abandoned };
        Point { at, rates, quantiles: (slow > 0).then_some(micros) }
    }

    fn encode(self) -> impl Iterator<Item = u8> {
        [self.key].into_iter().chain(self.sums).chain(self.maxima).flat_map(u64::to_le_bytes)
    }

    fn decode(record: &Record) -> Self {
        let [key, sums @ .., tasks, memory, slow] = record.map(u64::from_le_bytes);
        Self { key, sums, maxima: [tasks, memory, slow] }
    }
}

fn records(file: &[u8]) -> &[Record] {
    file.as_chunks::<8>().0.as_chunks::<WORDS>().0
}

fn period_of(at: Timestamp) -> i64 {
    at.as_millis() / PERIOD_MILLIS
}

/// Its methods block.
#[derive(Clone)]
pub struct WeekFiles {
    pub dir: PathBuf,
}

impl WeekFiles {
    /// Adds to the current period.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn add(&self, summaries: Vec<Summary>, now: Timestamp) -> io::Result<()> {
        let path = self.dir.join(period_of(now).to_string());
        let stored = fs::read(&path).unwrap_or_default();
        if stored.is_empty() {
            let _usually_exists = fs::create_dir(&self.dir);
            self.delete_farthest(now)?;
        }
        let mut by_key: BTreeMap<u64, Summary> = BTreeMap::new();
        for summary in records(&stored).iter().map(Summary::decode).chain(summaries) {
            if by_key.len() <= HISTORIES_MAX || by_key.contains_key(&summary.key) {
                by_key.entry(summary.key).and_modify(|sum| *sum = sum.plus(summary)).or_insert(summary);
            }
        }
        let temporary = self.dir.join("new");
        fs::write(&temporary, by_key.into_values().flat_map(Summary::encode).collect::<Vec<u8>>())?;
        fs::rename(temporary, path)
    }

    /// Goes by the number of files, so that a wrong clock does not delete the week.
    fn delete_farthest(&self, now: Timestamp) -> io::Result<()> {
        let names = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.file_name());
        let mut periods: Vec<i64> = names.filter_map(|name| name.to_str()?.parse().ok()).collect();
        periods.sort_unstable_by_key(|period| period.abs_diff(period_of(now)));
        let kept = (period_of(now.minus(WEEK))..period_of(now)).count();
        periods.iter().skip(kept).try_for_each(|period| fs::remove_file(self.dir.join(period.to_string())))
    }

    /// The sum of `apps` in each period, at its middle. `None` stands for the cluster.
    pub fn read(&self, apps: &[Option<&AppId>], from: Timestamp, to: Timestamp) -> Vec<Point<Timestamp>> {
        let keys: Vec<u64> = apps.iter().copied().map(key).collect();
        let of_period = |period: i64| {
            let file = fs::read(self.dir.join(period.to_string())).ok()?;
            let (records, at) =
                (records(&file), Timestamp::from_millis(period * PERIOD_MILLIS).plus(PERIOD / 2));
            let find = |key: &u64| {
                records.get(records.binary_search_by_key(key, |[key, ..]| u64::from_le_bytes(*key)).ok()?)
            };
            keys.iter()
                .filter_map(find)
                .map(|it| Summary::decode(it).point(at.clamp(from, to)))
                .reduce(Point::plus)
        };
        (period_of(from)..=period_of(to)).filter_map(of_period).collect()
    }
}
