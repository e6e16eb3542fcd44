//! Implements openraft's log storage with the write-ahead log. Entries that are not purged are also kept
//! in memory.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::data_dir::Identity;
use super::records::{self, EntryRecord};
use super::stats::Counters;
use super::types::{Entry, LogId, TypeConfig, Vote};
use super::wal::Record;
use super::wal::recover::{LogError, Recovered};
use super::wal::writer::{self, Append, Appender, OnDone, Writer};
use crate::data_dir::DirLock;
use platformd_base::env;

/// Maximum size of the entries in one message to a follower; a single entry may be larger. Small enough to
/// be sent and synced between two heartbeats.
const BYTES_PER_READ_MAX: usize = 4 << 20;

#[derive(Default)]
struct InMemoryLog {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
}

impl InMemoryLog {
    fn truncate_after(&mut self, last: Option<LogId>) {
        let removed = self.entries.split_off(&last.map_or(0, |id| id.index + 1));
        self.bytes = self.bytes.saturating_sub(size(&removed));
    }

    fn purge(&mut self, upto: LogId) {
        let kept = self.entries.split_off(&(upto.index + 1));
        let removed = std::mem::replace(&mut self.entries, kept);
        self.bytes = self.bytes.saturating_sub(size(&removed));
        self.purged = Some(upto);
    }
}

fn size(entries: &BTreeMap<u64, Entry>) -> usize {
    entries.values().map(records::entry_bytes).sum()
}

#[derive(Clone)]
pub(crate) struct LogReader {
    memory: Arc<Mutex<InMemoryLog>>,
}

impl LogReader {
    /// Index of the last entry that can be purged so that at least `min_bytes` of entries remain.
    pub(crate) fn last_purgeable(&self, min_bytes: usize) -> Option<u64> {
        let memory = self.memory.lock();
        let mut remaining_bytes = 0;
        memory.entries.iter().rev().find_map(|(index, entry)| {
            let is_purgeable = remaining_bytes >= min_bytes;
            remaining_bytes += records::entry_bytes(entry);
            is_purgeable.then_some(*index)
        })
    }
}

pub(crate) struct LogStore {
    reader: LogReader,
    appender: Appender,
    counters: Arc<Counters>,
    /// The identity file in which to set `has_log` when the first vote is saved.
    identity_to_update: Option<Identity>,
}

impl LogStore {
    /// Opens the log that was recovered from `dir`, and starts its writer. The writer keeps `lock` open. The
    /// returned receiver completes when the writer has closed its files.
    ///
    /// # Errors
    /// [`LogError`] if the files cannot be used.
    pub(crate) fn open(
        dir: &Path,
        recovered: Recovered,
        segment_bytes: u64,
        counters: Arc<Counters>,
        lock: Option<DirLock>,
    ) -> Result<(Self, oneshot::Receiver<()>), LogError> {
        let io_error = |source| LogError::Io { path: dir.to_owned(), source };
        let writer =
            Writer::open(dir, segment_bytes, &recovered, Arc::clone(&counters), lock).map_err(io_error)?;
        let (appender, closed) = writer::start(writer).map_err(io_error)?;
        let Recovered { header, entries, .. } = recovered;
        let entries = entries.into_iter().map(|(index, record)| (index, record.into())).collect();
        let memory = InMemoryLog {
            vote: header.vote.map(Into::into),
            committed: header.committed.map(Into::into),
            purged: header.purged.map(Into::into),
            bytes: size(&entries),
            entries,
        };
        let store = Self {
            reader: LogReader { memory: Arc::new(Mutex::new(memory)) },
            appender,
            counters,
            identity_to_update: None,
        };
        store.update_counters();
        Ok((store, closed))
    }

    /// Records in `identity` that the log in `dir` is in use, as soon as it has content.
    ///
    /// # Errors
    /// [`LogError::Lost`] if the log was in use before and is empty now.
    pub(crate) fn with_identity(mut self, identity: Identity, dir: &Path) -> Result<Self, LogError> {
        match (identity.has_log(), self.is_empty()) {
            (true, true) => return Err(LogError::Lost { path: dir.to_owned() }),
            (true, false) => {}
            (false, true) => self.identity_to_update = Some(identity),
            (false, false) => {
                identity.set_has_log().map_err(|source| LogError::Io { path: dir.to_owned(), source })?;
            }
        }
        Ok(self)
    }

    fn is_empty(&self) -> bool {
        let memory = self.reader.memory.lock();
        memory.vote.is_none() && memory.purged.is_none() && memory.entries.is_empty()
    }

    pub(crate) fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    fn update_counters(&self) {
        let memory = self.reader.memory.lock();
        self.counters.log_entries.store(memory.entries.len() as u64, Ordering::Relaxed);
        self.counters.log_bytes.store(memory.bytes as u64, Ordering::Relaxed);
    }

    async fn send(&self, append: Append) -> io::Result<()> {
        self.appender.send(append).await.map_err(|_| writer_stopped())
    }

    /// Appends `record` and waits until it is on disk.
    async fn append_durably(&self, record: Record) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        self.send(Append::new(&[record], true, OnDone::Notify(done))).await?;
        outcome.await.map_err(|_| writer_stopped())?
    }
}

fn writer_stopped() -> io::Error {
    io::Error::other("log writer has stopped after an earlier write error")
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        if is_empty_range(bounds) {
            return Ok(Vec::new());
        }
        Ok(self.memory.lock().entries.range(bounds).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let memory = self.memory.lock();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in memory.entries.range(start..end).map(|(_, entry)| entry) {
            bytes += records::entry_bytes(entry);
            if !entries.is_empty() && bytes > BYTES_PER_READ_MAX {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.memory.lock().vote)
    }
}

/// Whether the range is empty or inverted. `BTreeMap::range` panics on inverted bounds.
fn is_empty_range(bounds: (Bound<u64>, Bound<u64>)) -> bool {
    match bounds {
        (Bound::Included(start), Bound::Excluded(end)) => start >= end,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Excluded(start), Bound::Excluded(end) | Bound::Included(end)) => start >= end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let memory = self.reader.memory.lock();
        let last = memory.entries.values().next_back().map(RaftEntry::log_id);
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: last.or(memory.purged) })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.reader.memory.lock().vote = Some(*vote);
        self.append_durably(Record::Vote((*vote).into())).await?;
        // A master saves a vote before it appends any entry.
        match self.identity_to_update.take() {
            Some(identity) => env::blocking(move || identity.set_has_log()).await,
            None => Ok(()),
        }
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.reader.memory.lock().committed = committed;
        let record = Record::Committed(committed.map(Into::into));
        self.send(Append::new(&[record], false, OnDone::Ignore)).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.reader.memory.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let records: Vec<Record> =
            entries.iter().map(|entry| Record::Entry(EntryRecord::from(entry))).collect();
        {
            let mut memory = self.reader.memory.lock();
            for entry in entries {
                memory.bytes += records::entry_bytes(&entry);
                memory.entries.insert(entry.index(), entry);
            }
        }
        self.update_counters();
        self.send(Append::new(&records, true, OnDone::Callback(callback))).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.reader.memory.lock().truncate_after(last);
        self.update_counters();
        self.append_durably(Record::TruncateAfter(last.map(Into::into))).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.reader.memory.lock().purge(upto);
        self.update_counters();
        self.append_durably(Record::Purge(upto.into())).await
    }
}
