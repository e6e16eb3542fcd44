//! The write-ahead log: numbered segment files of checksummed records.
//!
//! Each segment starts with a `Header` record, which repeats the vote and other state from earlier
//! segments, so that purged segments can be deleted. [`recover`] reads the segments at startup.
//! [`writer::Writer`] appends in groups with one fsync each. After a failed fsync it
//! stops permanently, because the content of the file is unknown.

pub(super) mod frame;
mod last_segment;
pub(super) mod recover;
pub(super) mod segment;
mod synced_end;
pub(super) mod writer;

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::records::{EntryRecord, LogIdRecord, VoteRecord};
use platformd_base::env::fs;

/// A variant may gain fields. If its meaning changes, add a new variant instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// First record of a segment: everything from earlier segments except entries.
    Header(Header),
    Vote(VoteRecord),
    Entry(EntryRecord),
    /// Deletes all entries after this one, or all entries for `None`.
    TruncateAfter(Option<LogIdRecord>),
    /// Deletes all entries up to this one, because a snapshot contains them.
    Purge(LogIdRecord),
    /// All entries up to this one are committed. May be outdated after a crash, because it is not synced
    /// immediately.
    Committed(Option<LogIdRecord>),
    /// First record of a group: the number of bytes of this segment that were already synced. An invalid record within
    /// these bytes is corruption, not a torn write.
    Synced(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) vote: Option<VoteRecord>,
    pub(crate) committed: Option<LogIdRecord>,
    pub(crate) purged: Option<LogIdRecord>,
}

/// Writes a log without entries to `dir`, which must be empty. It continues a snapshot that ends with `last`.
pub(super) fn create_after_snapshot(dir: &Path, last: Option<LogIdRecord>, term: u64) -> io::Result<()> {
    // No master has the id 0.
    let vote = Some(VoteRecord { term, node: 0, committed: false });
    let mut bytes = segment::MAGIC.to_vec();
    frame::push(&mut bytes, &Record::Header(Header { vote, committed: last, purged: last }));
    fs::write_atomic(&segment::path(dir, 0), &bytes)
}

/// The files that only reveal damage must not stop a master on a full disk.
fn unless_full<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl Header {
    pub(crate) fn update(&mut self, record: &Record) {
        match record {
            Record::Header(header) => *self = *header,
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Purge(upto) => self.purged = Some(*upto),
            Record::Committed(upto) => self.committed = *upto,
            Record::Entry(_) | Record::TruncateAfter(_) | Record::Synced(_) => {}
        }
    }
}
