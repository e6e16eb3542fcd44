//! Reads the log at startup.
//!
//! A crash can leave an incomplete record at the end of the last segment, after all synced records. Such a
//! record is ignored. Any other invalid record means lost data, and the master refuses to start. Nothing here writes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::synced_end::{self, Position};
use super::{Header, Record, frame, last_segment, segment};
use crate::records::{Content, EntryRecord, MembershipRecord};
use crate::settings::REPLACE_MEMBER;
use platformd_base::env::fs;
use platformd_core::state::codec;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot use log '{}': {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "log segment '{}' is corrupt at byte {offset}: {reason}; {advice}; if it was the only master, \
         'platformd recover' keeps what precedes the damage",
        path.display(),
        advice = REPLACE_MEMBER
    )]
    Corrupt { path: PathBuf, offset: u64, reason: String },
    /// The log is missing or empty, although it had content earlier.
    #[error(
        "log in '{}' is missing or empty, but this master was a member of a cluster; {advice}; if it was the \
         only master, run 'platformd backup restore'",
        path.display(),
        advice = REPLACE_MEMBER
    )]
    Lost { path: PathBuf },
    #[error(
        "the end of the log is lost: segment '{}' is missing or empty; put it back, or {advice}; if it was the \
         only master, delete '{}' to accept the loss, then run 'platformd recover'",
        path.display(),
        marker.display(),
        advice = REPLACE_MEMBER
    )]
    EndLost { path: PathBuf, marker: PathBuf },
    #[error(
        "the end of the log is lost: segment '{}' had {expected} bytes, and only {found} can be read; put an intact \
         copy back, or run 'platformd recover', which keeps what precedes the loss; if the cluster has other masters, \
         {advice}",
        path.display(),
        advice = REPLACE_MEMBER
    )]
    Cut { path: PathBuf, expected: u64, found: u64 },
}

#[derive(Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) header: Header,
    /// Entries that are not purged, by index.
    pub(crate) entries: BTreeMap<u64, EntryRecord>,
    /// Numbers of the segments in order, each with the highest index of its entries.
    pub(crate) segments: Vec<(u64, u64)>,
    /// Offset of the next record in the last segment. 0 if the segment needs a new header.
    pub(crate) end: u64,
    /// Whether an incomplete record follows `end`.
    pub(crate) is_torn: bool,
}

impl Recovered {
    /// The latest membership among the entries after the index `after`.
    pub(crate) fn membership(&self, after: Option<u64>) -> Option<&MembershipRecord> {
        let mut entries = self.entries.values().rev().take_while(|entry| Some(entry.index) > after);
        entries.find_map(|entry| match &entry.content {
            Content::Membership(membership) => Some(membership),
            Content::Blank | Content::Commands(_) => None,
        })
    }

    /// Fails if records are missing that were on disk, and so may have been acknowledged. An empty log is left to
    /// [`LogError::Lost`].
    pub(crate) fn check_synced_end(&self, dir: &Path) -> Result<(), LogError> {
        let synced =
            synced_end::read(dir).map_err(|source| LogError::Io { path: synced_end::path(dir), source })?;
        let last = self.segments.last().filter(|_| self.header != Header::default());
        match synced.zip(last.map(|(segment, _)| Position { segment: *segment, offset: self.end })) {
            Some((synced, end)) if end < synced => Err(LogError::Cut {
                path: segment::path(dir, synced.segment),
                expected: synced.offset,
                found: if end.segment == synced.segment { end.offset } else { 0 },
            }),
            _ => Ok(()),
        }
    }
}

/// Reads all segments in `dir`, which must exist.
pub(crate) fn recover(dir: &Path) -> Result<Recovered, LogError> {
    let mut recovered = Recovered::default();
    read_segments(&mut recovered, dir)?;
    check_for_gaps(dir, &recovered)?;
    check_end(dir, &recovered)?;
    Ok(recovered)
}

/// As [`recover`], but stops at a corrupt record or a lost end, and also returns that error.
pub(crate) fn recover_until_damage(dir: &Path) -> Result<(Recovered, Option<LogError>), LogError> {
    let mut recovered = Recovered::default();
    let read = read_segments(&mut recovered, dir).and_then(|()| check_end(dir, &recovered));
    let damage = match read.and_then(|()| recovered.check_synced_end(dir)) {
        Ok(()) => None,
        Err(damage @ (LogError::Corrupt { .. } | LogError::Cut { .. })) => Some(damage),
        Err(error) => return Err(error),
    };
    check_for_gaps(dir, &recovered)?;
    Ok((recovered, damage))
}

/// After an error, `recovered` has the records before it.
fn read_segments(recovered: &mut Recovered, dir: &Path) -> Result<(), LogError> {
    let numbers = segment::list(dir).map_err(|source| LogError::Io { path: dir.into(), source })?;
    for (position, number) in numbers.iter().enumerate() {
        let expected = numbers.first().map_or(0, |first| first + position as u64);
        let path = segment::path(dir, expected);
        if *number != expected {
            return Err(LogError::Corrupt { path, offset: 0, reason: "segment is missing".into() });
        }
        read_segment(recovered, &path, position + 1 == numbers.len())?;
        if let Some(last) = recovered.segments.last_mut() {
            last.0 = *number;
        }
    }
    Ok(())
}

/// A log without segments is left to [`LogError::Lost`].
fn check_end(dir: &Path, recovered: &Recovered) -> Result<(), LogError> {
    let marker = last_segment::path(dir);
    let expected = last_segment::read(dir).map_err(|source| LogError::Io { path: marker.clone(), source })?;
    let Some((expected, (last, _))) = expected.zip(recovered.segments.last()) else { return Ok(()) };
    if *last < expected || (*last == expected && recovered.end == 0) {
        return Err(LogError::EndLost { path: segment::path(dir, expected), marker });
    }
    Ok(())
}

fn read_segment(recovered: &mut Recovered, path: &Path, is_last: bool) -> Result<(), LogError> {
    let bytes = fs::read(path).map_err(|source| LogError::Io { path: path.into(), source })?;
    let corrupt = |offset: usize, reason: &str| LogError::Corrupt {
        path: path.into(),
        offset: offset as u64,
        reason: reason.to_owned(),
    };
    recovered.segments.push((0, 0));
    let magic = bytes.get(..segment::MAGIC.len()).unwrap_or(&bytes);
    let mut offset = segment::MAGIC.len();
    if magic != segment::MAGIC {
        // A crash may have interrupted the first write to the last segment.
        if !is_last || !is_partial_magic(magic) {
            return Err(corrupt(0, "unknown format"));
        }
        (recovered.end, recovered.is_torn) = (0, true);
        return Ok(());
    }
    loop {
        match frame::next(&bytes, offset) {
            frame::Next::Record(body, next) => {
                let record = codec::decode("log record", body)
                    .map_err(|error| corrupt(offset, &format!("unreadable record ({})", error.source)))?;
                apply_record(recovered, record);
                offset = next;
            }
            frame::Next::End => break,
            frame::Next::Invalid if is_last && !frame::was_synced(&bytes, offset) => {
                recovered.is_torn = true;
                break;
            }
            frame::Next::Invalid => return Err(corrupt(offset, "checksum does not match")),
        }
    }
    recovered.end = end_offset(offset);
    Ok(())
}

/// Returns 0 for a segment without a complete header, so that the writer adds one. Every segment needs a
/// header with the vote, because earlier segments are deleted eventually.
fn end_offset(offset: usize) -> u64 {
    if offset > segment::MAGIC.len() { offset as u64 } else { 0 }
}

fn is_partial_magic(magic: &[u8]) -> bool {
    magic.iter().zip(segment::MAGIC).all(|(byte, expected)| *byte == 0 || byte == expected)
}

fn apply_record(recovered: &mut Recovered, record: Record) {
    recovered.header.update(&record);
    match record {
        Record::Entry(entry) => {
            if let Some((_, highest)) = recovered.segments.last_mut() {
                *highest = entry.index.max(*highest);
            }
            recovered.entries.insert(entry.index, entry);
        }
        Record::TruncateAfter(last) => {
            recovered.entries.split_off(&last.map_or(0, |id| id.index + 1));
        }
        Record::Purge(upto) => recovered.entries = recovered.entries.split_off(&(upto.index + 1)),
        Record::Header(Header { purged: Some(upto), .. }) => {
            recovered.entries = recovered.entries.split_off(&(upto.index + 1));
        }
        Record::Header(_) | Record::Vote(_) | Record::Committed(_) | Record::Synced(_) => {}
    }
}

fn check_for_gaps(dir: &Path, recovered: &Recovered) -> Result<(), LogError> {
    let mut previous: Option<u64> = None;
    for index in recovered.entries.keys() {
        if let Some(before) = previous.filter(|before| before + 1 != *index) {
            let reason = format!("entry {index} follows entry {before}");
            return Err(LogError::Corrupt { path: dir.into(), offset: 0, reason });
        }
        previous = Some(*index);
    }
    Ok(())
}
