//! The parts of the tar format that the crate `tar` skips or misreads without an error.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek as _, SeekFrom};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use tar::Entry;

const BLOCK_BYTES: u64 = 512;

/// Maximum size of what follows the last entry.
const PADDING_BYTES_MAX: u64 = 64 << 20;

/// The map of a sparse file is read into memory.
const EXTENTS_MAX: u64 = 4 << 20;

/// The digits of the largest `u64`, and a line break.
const MAP_LINE_BYTES_MAX: u64 = 21;

/// A file with holes in GNU's format 1.0, which bsdtar writes by default. The entry has a substitute name. Its content is a
/// map of the extents, followed by their data.
pub(super) struct SparseFile {
    pub(super) name: PathBuf,
    /// Includes the holes.
    size: u64,
}

/// Reads the PAX records of an entry. `None` if the crate unpacks it correctly.
///
/// # Errors
/// If its name or its content cannot be known.
pub(super) fn examine(entry: &mut Entry<'_, impl Read>) -> io::Result<Option<SparseFile>> {
    if entry.header().entry_type().is_pax_global_extensions() {
        return Ok(None);
    }
    let short_name = entry.header().as_old().name;
    let (mut sparse, mut has_path, mut has_unreadable) = (Vec::new(), false, false);
    for record in entry.pax_extensions()?.into_iter().flatten() {
        let Ok(record) = record else {
            has_unreadable = true;
            continue;
        };
        has_path |= record.key_bytes() == b"path";
        sparse.extend(record.key_bytes().strip_prefix(b"GNU.sparse.").map(|key| (key, record.value_bytes())));
    }
    // The crate drops a record with a line break. That is harmless for an attribute, but leaves a long name shortened.
    let may_be_shortened = short_name.contains(&b'\n') || short_name.iter().rev().nth(2) != Some(&0);
    if has_unreadable && !has_path && may_be_shortened {
        return Err(invalid("its name cannot be read; create the archive with 'tar --format=gnu'"));
    }
    if sparse.is_empty() {
        return Ok(None);
    }
    let value = |key: &str| sparse.iter().find(|(it, _)| *it == key.as_bytes()).map(|(_, value)| *value);
    match (value("major"), value("minor"), value("name"), value("realsize").and_then(parse_number)) {
        (Some(b"1"), Some(b"0"), Some(name), Some(size)) => {
            Ok(Some(SparseFile { name: std::ffi::OsStr::from_bytes(name).into(), size }))
        }
        _ => Err(invalid(
            "this kind of sparse file cannot be read; create the archive with 'tar --format=gnu'",
        )),
    }
}

/// For a reader that leaves all entries to the crate.
pub(super) fn expect_plain(entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
    examine(entry)?.map_or(Ok(()), |_| Err(invalid("the archive has a sparse file")))
}

/// Reads what follows the last entry, so that a decompressor compares its checksum. Returns whether the second of the two
/// empty blocks is there: the crate stops at the first, and also at the end of a cut archive.
///
/// # Errors
/// If data follows, as in joined archives, or after a header that has become zeros.
pub(super) fn read_end(rest: impl Read) -> io::Result<bool> {
    let (mut rest, mut bytes) = (BufReader::new(rest), 0);
    loop {
        let part = rest.fill_buf()?;
        let count = part.len();
        bytes += count as u64;
        if bytes > PADDING_BYTES_MAX || part.iter().any(|byte| *byte != 0) {
            return Err(invalid("other data follows the end of the archive; create it again"));
        }
        if count == 0 {
            return Ok(bytes >= BLOCK_BYTES);
        }
        rest.consume(count);
    }
}

impl SparseFile {
    /// Writes the content of `entry` to an empty file.
    pub(super) fn write(&self, entry: &mut Entry<'_, impl Read>, mut file: &File) -> io::Result<()> {
        let size = entry.size();
        let mut content = BufReader::new(entry).take(size);
        let count = read_number(&mut content)?;
        if count > EXTENTS_MAX {
            return Err(invalid("it has too many holes; create the archive without sparse files"));
        }
        let extents = (0..count).map(|_| Ok((read_number(&mut content)?, read_number(&mut content)?)));
        let extents: Vec<(u64, u64)> = extents.collect::<io::Result<_>>()?;
        let map_bytes = size - content.limit();
        io::copy(
            &mut content.by_ref().take(map_bytes.next_multiple_of(BLOCK_BYTES) - map_bytes),
            &mut io::sink(),
        )?;
        let mut end = 0;
        for (offset, length) in extents {
            end = offset
                .checked_add(length)
                .filter(|it| offset >= end && *it <= self.size)
                .ok_or_else(bad_map)?;
            file.seek(SeekFrom::Start(offset))?;
            if io::copy(&mut content.by_ref().take(length), &mut file)? != length {
                return Err(bad_map());
            }
        }
        if content.limit() > 0 { Err(bad_map()) } else { file.set_len(self.size) }
    }
}

fn read_number(map: &mut impl BufRead) -> io::Result<u64> {
    let mut line = Vec::new();
    map.take(MAP_LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    line.strip_suffix(b"\n").and_then(parse_number).ok_or_else(bad_map)
}

fn parse_number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn bad_map() -> io::Error {
    invalid("the map of its holes is damaged; create or copy the archive again")
}

pub(super) fn incomplete() -> io::Error {
    invalid("the archive is incomplete; create or copy it again")
}

pub(super) fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
