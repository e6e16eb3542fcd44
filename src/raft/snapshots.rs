//! Reads and writes snapshot files.
//!
//! A snapshot file contains, in this order:
//!
//! * [`MAGIC`] and the version of the format in three digits
//! * length, checksum and content of the encoded [`SnapshotMetaRecord`]
//! * length and content of each part of the state (`state::packed`)
//! * total length and checksum of all parts
//!
//! Parts are streamed, so the encoded state is never in memory as a whole. A new snapshot is written under
//! a temporary name, synced and renamed.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::Instant;

use super::level::TooNew;
use super::records::SnapshotMetaRecord;
use super::stats::Counters;
use platformd_base::env::fs::{self, File};
use platformd_core::domain::Level;
use platformd_core::state::packed::{self, Unpacker};
use platformd_core::state::{ClusterState, codec};

const MAGIC: &str = "PDSNP";

/// Each level has a version of its own, so that a release refuses a snapshot instead of dropping fields that it does not
/// know. This is the version of [`Level::INITIAL`].
const FIRST_VERSION: u32 = 2;

/// The format in which the whole state is one value with named fields. It is only read.
const UNPACKED_FORMAT: [u8; 8] = *b"PDSNP001";

/// Size of the magic, and of the length and checksum of the metadata.
const HEADER_BYTES: u64 = 16;

/// Size of the total length and checksum at the end.
const TRAILER_BYTES: u64 = 12;

/// The first part contains all agents and apps. The other parts are a thousand times smaller.
const PART_BYTES_MAX: usize = 1 << 30;

const BUFFER_BYTES: usize = 1 << 18;

/// Far more than the metadata of a hundred masters.
const META_BYTES_MAX: usize = 1 << 20;

/// The latest snapshot and the previous one, which a follower may still be receiving.
const SNAPSHOTS_KEPT: usize = 2;

const SUFFIX: &str = ".snapshot";

/// The form in which openraft handles a snapshot. A file from another master is not verified yet.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
}

#[derive(Clone)]
pub(crate) struct Snapshots {
    dir: PathBuf,
    counters: Arc<Counters>,
}

impl Snapshots {
    /// Opens `dir`, which must exist, and removes incomplete files.
    pub(crate) fn open(dir: &Path, counters: Arc<Counters>) -> io::Result<Self> {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if !is_complete(&path) {
                fs::remove_file(&path)?;
            }
        }
        Ok(Self { dir: dir.to_owned(), counters })
    }

    pub(crate) fn latest(&self) -> io::Result<Option<PathBuf>> {
        latest_in(&self.dir)
    }

    /// Writes a snapshot and returns its path.
    pub(crate) fn write(&self, meta: &SnapshotMetaRecord, state: &ClusterState) -> io::Result<PathBuf> {
        let started = Instant::now();
        let temporary = self.dir.join(format!("{}.writing", file_name(meta)));
        let bytes = write_file(&temporary, meta, state)?;
        let path = self.publish(&temporary, meta)?;
        self.counters.record_snapshot(bytes, started.elapsed());
        Ok(path)
    }

    /// Temporary path for a snapshot from a leader.
    pub(crate) fn new_incoming_path(&self) -> PathBuf {
        self.dir.join(format!("incoming-{:016x}", platformd_base::env::random_u64()))
    }

    /// Gives a complete file its final name and removes old snapshots. Returns the new path.
    pub(crate) fn publish(&self, file: &Path, meta: &SnapshotMetaRecord) -> io::Result<PathBuf> {
        let path = self.dir.join(file_name(meta));
        if file != path {
            fs::rename(file, &path)?;
        }
        fs::sync_dir(&self.dir)?;
        for old in list(&self.dir)?.iter().rev().skip(SNAPSHOTS_KEPT) {
            fs::remove_file(old)?;
        }
        Ok(path)
    }
}

/// Complete snapshots, oldest first.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if is_complete(&path) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

pub(super) fn latest_in(dir: &Path) -> io::Result<Option<PathBuf>> {
    Ok(list(dir)?.pop())
}

fn is_complete(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().ends_with(SUFFIX))
}

/// Names sort by log index.
pub(super) fn file_name(meta: &SnapshotMetaRecord) -> String {
    let (index, term) = meta.last.map_or((0, 0), |last| (last.index, last.term));
    format!("{index:016x}-{term:016x}{SUFFIX}")
}

/// Counts the bytes that are written through it and computes their checksum.
struct Checksummed<W> {
    inner: W,
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl<W> Checksummed<W> {
    fn new(inner: W) -> Self {
        Self { inner, bytes: 0, checksum: crc32fast::Hasher::new() }
    }
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.checksum.update(bytes.get(..written).unwrap_or_default());
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

pub(super) fn write_file(path: &Path, meta: &SnapshotMetaRecord, state: &ClusterState) -> io::Result<u64> {
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, File::create(path)?);
    let bytes = write_to(&mut file, meta, state)?;
    file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
    Ok(bytes)
}

/// Returns the number of bytes.
pub(super) fn write_to(
    mut file: impl Write,
    meta: &SnapshotMetaRecord,
    state: &ClusterState,
) -> io::Result<u64> {
    let meta = codec::encode(meta);
    write!(file, "{MAGIC}{:03}", FIRST_VERSION + state.level().0)?;
    file.write_all(&u32::try_from(meta.len()).unwrap_or(u32::MAX).to_le_bytes())?;
    file.write_all(&crc32fast::hash(&meta).to_le_bytes())?;
    file.write_all(&meta)?;
    let mut body = Checksummed::new(&mut file);
    for part in packed::pack(state) {
        let size =
            u32::try_from(part.len()).map_err(|_| io::Error::other("part of the state is too large"))?;
        body.write_all(&size.to_le_bytes())?;
        body.write_all(&part)?;
    }
    let (bytes, checksum) = (body.bytes, body.checksum.finalize());
    file.write_all(&bytes.to_le_bytes())?;
    file.write_all(&checksum.to_le_bytes())?;
    Ok(HEADER_BYTES + meta.len() as u64 + bytes + TRAILER_BYTES)
}

fn corrupt(path: &Path, reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot '{}': {reason}", path.display()))
}

fn read_array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn level_of_format(header: [u8; 8]) -> Option<Level> {
    if header == UNPACKED_FORMAT {
        return Some(Level::INITIAL);
    }
    let version: u32 = str::from_utf8(&header).ok()?.strip_prefix(MAGIC)?.parse().ok()?;
    version.checked_sub(FIRST_VERSION).map(Level)
}

/// Opens a snapshot and reads its metadata. Returns the file at the position of the first part, the metadata,
/// and the total length of all parts.
fn open_file(path: &Path) -> io::Result<(BufReader<File>, SnapshotMetaRecord, u64)> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    let (meta, body) = read_header(&mut file, len, path)?;
    Ok((file, meta, body))
}

/// Reads up to the first part of a snapshot of `len` bytes. `path` names it in errors.
fn read_header(mut file: impl Read, len: u64, path: &Path) -> io::Result<(SnapshotMetaRecord, u64)> {
    let level = level_of_format(read_array(&mut file)?).ok_or_else(|| corrupt(path, "unknown format"))?;
    TooNew::check(|| format!("snapshot '{}'", path.display()), level)
        .map_err(|too_new| io::Error::new(io::ErrorKind::InvalidData, too_new))?;
    let size = u32::from_le_bytes(read_array(&mut file)?) as usize;
    let checksum = u32::from_le_bytes(read_array(&mut file)?);
    if size > META_BYTES_MAX {
        return Err(corrupt(path, "metadata is too long"));
    }
    let mut meta = vec![0; size];
    file.read_exact(&mut meta)?;
    if crc32fast::hash(&meta) != checksum {
        return Err(corrupt(path, "checksum of the metadata does not match"));
    }
    let meta = codec::decode("snapshot metadata", &meta).map_err(|error| corrupt(path, error.source))?;
    let body = len.checked_sub(HEADER_BYTES + size as u64 + TRAILER_BYTES);
    let body = body.ok_or_else(|| corrupt(path, "file is truncated"))?;
    Ok((meta, body))
}

pub(crate) fn read_meta(path: &Path) -> io::Result<SnapshotMetaRecord> {
    open_file(path).map(|(_, meta, _)| meta)
}

/// Reads and verifies a snapshot.
pub(crate) fn read(path: &Path) -> io::Result<(SnapshotMetaRecord, ClusterState)> {
    let (mut file, meta, body) = open_file(path)?;
    let is_unpacked = read_array(&mut File::open(path)?)? == UNPACKED_FORMAT;
    let state = if is_unpacked { read_unpacked_state(&mut file, body) } else { read_state(&mut file, body) };
    Ok((meta, state.map_err(|error| corrupt(path, error))?))
}

/// Reads and verifies the snapshot in a backup.
pub(super) fn decode(mut bytes: &[u8]) -> io::Result<ClusterState> {
    let len = bytes.len() as u64;
    let (_, body) = read_header(&mut bytes, len, Path::new("backup"))?;
    read_state(&mut bytes, body)
}

fn read_unpacked_state(file: &mut impl Read, body: u64) -> io::Result<ClusterState> {
    let mut read = Checksummed::new(Vec::new());
    io::copy(&mut file.by_ref().take(body), &mut read)?;
    let bytes = verify_trailer(file, read, body)?;
    packed::decode_unpacked(&bytes).map_err(|error| io::Error::other(error.source))
}

/// Reads the state from parts of `body` bytes in total, and verifies the trailer after them.
fn read_state(file: &mut impl Read, body: u64) -> io::Result<ClusterState> {
    let mut read = Checksummed::new(io::sink());
    let mut unpacker: Option<Unpacker> = None;
    let mut part = Vec::new();
    while read.bytes < body {
        let size = read_array::<4>(file)?;
        read.write_all(&size)?;
        let size = u32::from_le_bytes(size) as usize;
        let remaining = usize::try_from(body.saturating_sub(read.bytes)).unwrap_or(usize::MAX);
        if size > remaining.min(PART_BYTES_MAX) {
            return Err(io::Error::other("part of the state is longer than the state"));
        }
        part.resize(size, 0);
        file.read_exact(&mut part)?;
        read.write_all(&part)?;
        match &mut unpacker {
            Some(unpacker) => unpacker.add(&part).map_err(|error| io::Error::other(error.source))?,
            None => unpacker = Some(Unpacker::begin(&part).map_err(|error| io::Error::other(error.source))?),
        }
    }
    verify_trailer(file, read, body)?;
    unpacker.map(Unpacker::end).ok_or_else(|| io::Error::other("state is missing"))
}

/// Compares the trailer with what was `read`, and returns the writer that has received it.
fn verify_trailer<W>(file: &mut impl Read, read: Checksummed<W>, body: u64) -> io::Result<W> {
    let bytes = u64::from_le_bytes(read_array(file)?);
    let checksum = u32::from_le_bytes(read_array(file)?);
    if bytes != body || read.bytes != body || read.checksum.finalize() != checksum {
        return Err(io::Error::other("checksum of the state does not match"));
    }
    Ok(read.inner)
}
