//! The encoding of records in a segment: `[len u32][crc32 u32][record]`, little-endian.
//!
//! The checksum covers the length and the record. Zeros follow the last record.

use super::Record;
use platformd_core::state::codec;

pub(crate) const HEADER_BYTES: usize = 8;

pub(crate) fn push(buffer: &mut Vec<u8>, record: &Record) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER_BYTES]);
    codec::append(buffer, record);
    let (header, body) = buffer.split_at_mut(start).1.split_at_mut(HEADER_BYTES);
    let len = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
    header.copy_from_slice([len, checksum(len, body).to_le_bytes()].as_flattened());
}

fn checksum(len: [u8; 4], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&len);
    hasher.update(body);
    hasher.finalize()
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<'a> {
    /// A valid record, and the offset of the next one.
    Record(&'a [u8], usize),
    End,
    /// An incomplete or corrupt record.
    Invalid,
}

/// Reads the record at `offset`.
pub(crate) fn next(bytes: &[u8], offset: usize) -> Next<'_> {
    let rest = bytes.get(offset..).unwrap_or_default();
    if rest.iter().take(HEADER_BYTES).all(|byte| *byte == 0) {
        return if rest.iter().all(|byte| *byte == 0) { Next::End } else { Next::Invalid };
    }
    valid_record(rest).map_or(Next::Invalid, |body| Next::Record(body, offset + HEADER_BYTES + body.len()))
}

/// Whether a later `Record::Synced` proves that the bytes at `offset` were synced.
pub(crate) fn was_synced(bytes: &[u8], offset: usize) -> bool {
    /// The first bytes of an encoded `Record::Synced`: a map with one entry, and its key.
    const MARK: &[u8] = b"\x81\xa6Synced";
    let later = bytes.get(offset..).unwrap_or_default();
    let marks = later.windows(MARK.len()).enumerate().filter(|(_, window)| *window == MARK);
    let mut records = marks.filter_map(|(at, _)| valid_record(later.get(at.checked_sub(HEADER_BYTES)?..)?));
    records.any(|body| match codec::decode("log record", body) {
        Ok(Record::Synced(upto)) => upto > offset as u64,
        _ => false,
    })
}

fn valid_record(rest: &[u8]) -> Option<&[u8]> {
    let len: [u8; 4] = rest.get(0..4)?.try_into().ok()?;
    let crc: [u8; 4] = rest.get(4..HEADER_BYTES)?.try_into().ok()?;
    let size = usize::try_from(u32::from_le_bytes(len)).ok()?;
    let body = rest.get(HEADER_BYTES..HEADER_BYTES.checked_add(size)?)?;
    (checksum(len, body) == u32::from_le_bytes(crc)).then_some(body)
}
