//! Appends records to the log on a separate thread.
//!
//! All pending appends are combined into one write and one fsync (group commit). In the simulator the
//! writer is a task.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::recover::Recovered;
use super::segment::{self, Preallocation};
use super::synced_end::{Position, SyncedEnd};
use super::{Header, Record, frame, last_segment};
use crate::data_dir::DirLock;
use crate::stats::Counters;
use crate::types::TypeConfig;
use platformd_base::env::fs::{self, File, FileExt, OpenOptions};
use platformd_base::env::injected_bugs;

/// Maximum number of pending appends. Further callers wait.
const PENDING_MAX: usize = 1024;

/// Maximum size of a group of appends that share one write. Limits the latency of its first append.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// Maximum size of the `Record::Synced` before each group.
const SYNCED_RECORD_BYTES: usize = 32;

/// One or more records to append together.
pub(crate) struct Append {
    encoded: Vec<u8>,
    /// The records that change the header.
    header_updates: Vec<Record>,
    highest_index: Option<u64>,
    purge_upto: Option<u64>,
    needs_sync: bool,
    on_done: OnDone,
}

pub(crate) enum OnDone {
    Ignore,
    Callback(IOFlushed<TypeConfig>),
    Notify(oneshot::Sender<io::Result<()>>),
}

impl Append {
    /// With `needs_sync`, the records are on disk before `on_done` is completed.
    pub(crate) fn new(records: &[Record], needs_sync: bool, on_done: OnDone) -> Self {
        let mut append = Self {
            encoded: Vec::new(),
            header_updates: Vec::new(),
            highest_index: None,
            purge_upto: None,
            needs_sync,
            on_done,
        };
        for record in records {
            frame::push(&mut append.encoded, record);
            match record {
                Record::Entry(entry) => append.highest_index = append.highest_index.max(Some(entry.index)),
                Record::Purge(upto) => append.purge_upto = Some(upto.index),
                _ => {}
            }
            if !matches!(record, Record::Entry(_) | Record::TruncateAfter(_)) {
                append.header_updates.push(record.clone());
            }
        }
        append
    }
}

/// The writer stops when all senders are dropped.
pub(crate) type Appender = mpsc::Sender<Append>;

pub(crate) struct Writer {
    dir: PathBuf,
    segment_bytes: u64,
    file: File,
    /// Offset of the next record in `file`.
    offset: u64,
    /// Bytes of `file` that are on disk.
    synced: u64,
    synced_end: SyncedEnd,
    header: Header,
    /// Number and highest entry index of each segment. The last one is `file`.
    segments: VecDeque<(u64, u64)>,
    next_segment: Preallocation,
    counters: Arc<Counters>,
    /// Keeps the data directory locked until the last write.
    _lock: Option<DirLock>,
}

impl Writer {
    /// Opens the recovered log in `dir` for appending.
    pub(crate) fn open(
        dir: &Path,
        segment_bytes: u64,
        recovered: &Recovered,
        counters: Arc<Counters>,
        lock: Option<DirLock>,
    ) -> io::Result<Self> {
        let mut segments: VecDeque<(u64, u64)> = recovered.segments.iter().copied().collect();
        let file = match segments.back() {
            Some((number, _)) => {
                OpenOptions::new().read(true).write(true).open(segment::path(dir, *number))?
            }
            None => {
                segments.push_back((0, 0));
                segment::create(dir, 0)?
            }
        };
        if recovered.is_torn {
            // Zeros replace the torn record, so that no old bytes follow later records.
            let len = file.metadata()?.len();
            file.set_len(recovered.end)?;
            file.set_len(len)?;
            file.sync_all()?;
        }
        let mut writer = Self {
            dir: dir.to_owned(),
            segment_bytes,
            file,
            offset: recovered.end,
            synced: 0,
            synced_end: SyncedEnd::open(dir)?,
            header: recovered.header,
            segments,
            next_segment: Preallocation::default(),
            counters,
            _lock: lock,
        };
        if writer.offset == 0 {
            writer.write_header()?;
        }
        // The recovered records may be only in the page cache.
        writer.file.sync_all()?;
        writer.mark_synced()?;
        writer.synced_end.sync()?;
        let last = writer.segments.back().map_or(0, |(number, _)| *number);
        // The loss of the first segment leaves an empty log, which the identity file reveals.
        if last > 0 && last_segment::read(dir)? != Some(last) {
            last_segment::write(dir, last)?;
        }
        writer.reserve();
        Ok(writer)
    }

    /// Allocates the current and the next segment, so that the master keeps working when the disk fills.
    fn reserve(&self) {
        let reserved = fs::reserve(&self.file, self.segment_bytes)
            .and_then(|()| Preallocation::reserve(&self.dir, self.segment_bytes));
        self.counters.is_reserve_low.store(reserved.is_err(), Ordering::Relaxed);
    }

    fn write_header(&mut self) -> io::Result<()> {
        let mut bytes = segment::MAGIC.to_vec();
        frame::push(&mut bytes, &Record::Header(self.header));
        self.write_bytes(&bytes)
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Writes a group without fsync.
    fn write(&mut self, group: &[Append]) -> io::Result<()> {
        let size: usize = group.iter().map(|append| append.encoded.len()).sum();
        if self.offset + size as u64 > self.segment_bytes {
            self.rotate()?;
        } else if self.counters.is_reserve_low.load(Ordering::Relaxed) {
            self.reserve();
        }
        let mut bytes = Vec::with_capacity(size + SYNCED_RECORD_BYTES);
        frame::push(&mut bytes, &Record::Synced(self.synced));
        group.iter().for_each(|append| bytes.extend_from_slice(&append.encoded));
        self.write_bytes(&bytes)?;
        if self.offset > self.segment_bytes / 2 && !self.counters.is_reserve_low.load(Ordering::Relaxed) {
            self.next_segment.start(&self.dir, self.segment_bytes);
        }
        for append in group {
            append.header_updates.iter().for_each(|record| self.header.update(record));
            if let Some((_, highest)) = self.segments.back_mut() {
                *highest = append.highest_index.unwrap_or(0).max(*highest);
            }
        }
        Ok(())
    }

    /// Syncs the current segment and continues in the next one.
    fn rotate(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        let number = self.segments.back().map_or(0, |(number, _)| number + 1);
        self.file = self.next_segment.take(&self.dir, number)?;
        self.offset = 0;
        self.synced = 0;
        self.segments.push_back((number, 0));
        self.write_header()?;
        self.file.sync_data()?;
        self.mark_synced()?;
        last_segment::write(&self.dir, number)?;
        self.reserve();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        if injected_bugs::skips_fsync() {
            return Ok(());
        }
        let started = Instant::now();
        self.file.sync_data()?;
        self.counters.record_fsync(started.elapsed());
        self.mark_synced()
    }

    fn mark_synced(&mut self) -> io::Result<()> {
        self.synced = self.offset;
        let segment = self.segments.back().map_or(0, |(number, _)| *number);
        self.synced_end.write(Position { segment, offset: self.offset })
    }

    /// Deletes segments without entries after `purged`.
    fn remove_purged(&mut self, purged: u64) -> io::Result<()> {
        let mut removed = false;
        while self.segments.len() > 1 && self.segments.front().is_some_and(|(_, highest)| *highest <= purged)
        {
            if let Some((number, _)) = self.segments.pop_front() {
                fs::remove_file(segment::path(&self.dir, number))?;
                removed = true;
            }
        }
        if removed {
            fs::sync_dir(&self.dir)?;
        }
        Ok(())
    }

    /// Syncs a written group if necessary, and deletes purged segments.
    fn finish(&mut self, group: &[Append]) -> io::Result<()> {
        if group.iter().any(|append| append.needs_sync) {
            self.sync()?;
        }
        match group.iter().filter_map(|append| append.purge_upto).max() {
            Some(purged) => self.remove_purged(purged),
            None => Ok(()),
        }
    }
}

/// Collects pending appends after `first`, up to [`GROUP_BYTES_MAX`].
fn collect_group(first: Append, pending: &mut mpsc::Receiver<Append>) -> Vec<Append> {
    let mut bytes = first.encoded.len();
    let mut group = vec![first];
    while bytes < GROUP_BYTES_MAX {
        let Ok(append) = pending.try_recv() else { break };
        bytes += append.encoded.len();
        group.push(append);
    }
    group
}

/// Reports the outcome to all callers of a group.
fn notify_callers(group: Vec<Append>, outcome: &io::Result<()>) {
    let outcome = || match outcome {
        Ok(()) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot write log: {error}"))),
    };
    for append in group {
        match append.on_done {
            OnDone::Ignore => {}
            OnDone::Callback(callback) => callback.io_completed(outcome()),
            OnDone::Notify(caller) => {
                let _ = caller.send(outcome());
            }
        }
    }
}

/// Starts the writer. The returned receiver completes when the writer has stopped and closed its files.
#[cfg(not(feature = "sim"))]
pub(crate) fn start(mut writer: Writer) -> io::Result<(Appender, oneshot::Receiver<()>)> {
    let (appender, mut pending) = mpsc::channel(PENDING_MAX);
    let (closed_sender, closed) = oneshot::channel();
    std::thread::Builder::new().name("wal".into()).spawn(move || {
        while let Some(first) = pending.blocking_recv() {
            let group = collect_group(first, &mut pending);
            let outcome = writer.write(&group).and_then(|()| writer.finish(&group));
            notify_callers(group, &outcome);
            if outcome.is_err() {
                break;
            }
        }
        drop(writer);
        let _ = closed_sender.send(());
    })?;
    Ok((appender, closed))
}

/// Starts the writer. The returned receiver completes when the writer has stopped and closed its files.
#[cfg(feature = "sim")]
pub(crate) fn start(mut writer: Writer) -> io::Result<(Appender, oneshot::Receiver<()>)> {
    let (appender, mut pending) = mpsc::channel(PENDING_MAX);
    let (closed_sender, closed) = oneshot::channel();
    platformd_base::env::spawn(async move {
        while let Some(first) = pending.recv().await {
            let group = collect_group(first, &mut pending);
            let mut outcome = writer.write(&group);
            if outcome.is_ok() {
                let millis = fs::SIMULATED_SYNC_MILLIS.load(Ordering::Relaxed);
                let millis = if group.iter().any(|append| append.needs_sync) { millis } else { 2 };
                tokio::time::sleep(std::time::Duration::from_millis(millis)).await;
                outcome = writer.finish(&group);
            }
            notify_callers(group, &outcome);
            if outcome.is_err() {
                break;
            }
        }
        drop(writer);
        let _ = closed_sender.send(());
    });
    Ok((appender, closed))
}
