//! Reads, checks and writes backup files, without looking into the snapshot.
//!
//! A backup contains, in this order:
//!
//! * [`MAGIC`] and the version of the format in three digits
//! * the length of the whole file, in eight bytes
//! * length and content of the encoded [`Header`]
//! * a snapshot, which is encrypted if the header has a data key
//! * the SHA-256 digest of all of the above

use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::{Deserialize, Serialize};

use crate::env::{self, fs};
use platformd_core::domain::{Level, Timestamp};
use platformd_core::state::{DataKey, codec};

const MAGIC: &[u8; 5] = b"PDBAK";
const FORMAT: &[u8; 3] = b"001";

/// Size of magic, format and file length.
const PREFIX_BYTES: usize = 16;

/// Position and content of the mark of each format, and the command that unpacks it.
const PACKED: [(usize, &[u8], &str); 6] = [
    (0, b"\x1f\x8b", "gunzip"),
    (0, b"BZh", "bunzip2"),
    (0, b"\xfd7zXZ", "unxz"),
    (0, b"\x28\xb5\x2f\xfd", "unzstd"),
    (0, b"PK\x03\x04", "unzip"),
    (257, b"ustar", "tar -xf"),
];
/// Enough to tell all these formats.
const START_BYTES: u64 = 512;

/// A backup is held in memory. One of a million instances is far smaller than this.
pub const BACKUP_BYTES_MAX: u64 = 2 << 30;

#[derive(Serialize, Deserialize)]
pub struct Header {
    pub created_at: Timestamp,
    /// Version of the release that wrote the backup.
    pub version: String,
    /// 0.4.0 requires this field, and writes at most 5 into it.
    level: Level,
    /// Missing in the backups of 0.2.0 and 0.3.0, which have the level of the state in `level`.
    #[serde(default)]
    state_level: Option<Level>,
    /// The seals of the key that encrypts the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_key: Option<DataKey>,
}

impl Header {
    pub fn new(created_at: Timestamp, version: String, state_level: Level) -> Self {
        Self { created_at, version, level: state_level, state_level: Some(state_level), data_key: None }
    }
}

/// The message continues a sentence whose subject is the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("is not a backup; expected a file from 'platformd backup save'")]
    NotABackup,
    #[error("is packed; unpack it first, with '{0}'")]
    Packed(&'static str),
    #[error("is incomplete: it ends after {actual} bytes{}; copy it again, or use another backup",
        expected.map(|expected| format!(" of {expected}")).unwrap_or_default())]
    Truncated { actual: u64, expected: Option<u64> },
    #[error("is damaged: {0}; copy it again, or use another backup")]
    Damaged(String),
    #[error("needs a newer release than {own}: {0}; use the release that wrote it", own = env!("CARGO_PKG_VERSION"))]
    TooNew(String),
    #[error(
        "is encrypted, and no given key opens it; pass --cluster-secret-file or --recovery-key-file with the one that the \
         cluster had at that time"
    )]
    Locked,
    #[error("is larger than the limit of {} GiB", BACKUP_BYTES_MAX >> 30)]
    TooLarge,
}

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read '{}': {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write '{}': {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("'{}' {problem}", path.display())]
    Format { path: PathBuf, problem: FormatError },
    #[error("'{}' exists and is not a backup; name another file", path.display())]
    Occupied { path: PathBuf },
}

/// The bytes of a backup, with the snapshot that `append_snapshot` adds.
///
/// # Errors
/// If the snapshot is too large.
pub fn encode(
    header: &Header,
    append_snapshot: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let header = codec::encode(header);
    let mut bytes = [MAGIC.as_slice(), FORMAT, &[0; 8]].concat();
    bytes.extend(u32::try_from(header.len()).map_err(io::Error::other)?.to_le_bytes());
    bytes.extend(header);
    append_snapshot(&mut bytes)?;
    let length = (bytes.len() + SHA256_OUTPUT_LEN) as u64;
    if length > BACKUP_BYTES_MAX {
        return Err(io::Error::other(format!("the backup {}", FormatError::TooLarge)));
    }
    if let Some(field) = bytes.get_mut(PREFIX_BYTES - 8..PREFIX_BYTES) {
        field.copy_from_slice(&length.to_le_bytes());
    }
    let checksum = digest(&SHA256, &bytes);
    bytes.extend(checksum.as_ref());
    Ok(bytes)
}

/// The length that a file must have, according to its first bytes.
fn declared_length(bytes: &[u8]) -> Result<u64, FormatError> {
    let truncated = || FormatError::Truncated { actual: bytes.len() as u64, expected: None };
    if MAGIC.starts_with(bytes) {
        return Err(truncated());
    }
    let rest = bytes.strip_prefix(MAGIC).ok_or_else(|| other_format(bytes))?;
    let (format, rest) = rest.split_first_chunk::<3>().ok_or_else(truncated)?;
    if format != FORMAT {
        let is_newer = format.iter().all(u8::is_ascii_digit) && format > FORMAT;
        let why = format!("it has format {}", format.escape_ascii());
        return Err(if is_newer { FormatError::TooNew(why) } else { FormatError::Damaged(why) });
    }
    match u64::from_le_bytes(*rest.first_chunk().ok_or_else(truncated)?) {
        length @ ..=BACKUP_BYTES_MAX => Ok(length),
        _ => Err(FormatError::Damaged("its length is invalid".to_owned())),
    }
}

fn other_format(bytes: &[u8]) -> FormatError {
    let known = PACKED.iter().find(|(at, magic, _)| bytes.get(*at..).is_some_and(|it| it.starts_with(magic)));
    known.map_or(FormatError::NotABackup, |(.., command)| FormatError::Packed(command))
}

/// Verifies length and checksum, and that this release can restore the backup. Returns the header and the snapshot.
pub fn open(bytes: &[u8]) -> Result<(Header, &[u8]), FormatError> {
    let (header, snapshot) = parse(bytes)?;
    let level = header.state_level.unwrap_or(header.level);
    if level > Level::LATEST {
        let version = header.version.escape_debug();
        return Err(FormatError::TooNew(format!("{version} wrote it at level {level}")));
    }
    Ok((header, snapshot))
}

/// Verifies length and checksum. Accepts any level, since a client must be able to save the backups of newer masters.
pub fn check(bytes: &[u8]) -> Result<(), FormatError> {
    parse(bytes).map(drop)
}

fn parse(bytes: &[u8]) -> Result<(Header, &[u8]), FormatError> {
    let damaged = |why: &str| FormatError::Damaged(why.to_owned());
    let (actual, expected) = (bytes.len() as u64, declared_length(bytes)?);
    if actual < expected {
        return Err(FormatError::Truncated { actual, expected: Some(expected) });
    }
    if actual > expected {
        return Err(damaged("other data follows its end"));
    }
    let (content, _) = bytes
        .split_last_chunk::<SHA256_OUTPUT_LEN>()
        .filter(|(content, checksum)| digest(&SHA256, content).as_ref() == checksum.as_slice())
        .ok_or_else(|| damaged("its checksum does not match"))?;
    let split = || {
        let (size, rest) = content.get(PREFIX_BYTES..)?.split_first_chunk()?;
        let (header, snapshot) = rest.split_at_checked(u32::from_le_bytes(*size) as usize)?;
        Some((codec::decode::<Header>("backup header", header).ok()?, snapshot))
    };
    split().ok_or_else(|| damaged("its header is invalid"))
}

/// Reads the bytes of a backup; `-` is the standard input. Of any other file, it reads only the start.
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let io_error = |source| FileError::Read { path: path.to_owned(), source };
    let mut file: Box<dyn io::Read> = match env::text::is_standard_stream(path) {
        true => Box::new(io::stdin()),
        false => Box::new(fs::File::open(path).map_err(io_error)?),
    };
    let mut bytes = Vec::new();
    (&mut file).take(START_BYTES).read_to_end(&mut bytes).map_err(io_error)?;
    let length =
        declared_length(&bytes).map_err(|problem| FileError::Format { path: path.to_owned(), problem })?;
    // This includes the first bytes after the declared end, if there are any.
    file.take(length).read_to_end(&mut bytes).map_err(io_error)?;
    Ok(bytes)
}

/// Writes a backup with mode 0600. It replaces only an earlier backup or an empty file, which stays as it is after an
/// error.
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let io_error = |source| FileError::Write { path: path.to_owned(), source };
    if fs::exists(path) && !is_replaceable(path).map_err(io_error)? {
        return Err(FileError::Occupied { path: path.to_owned() });
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Other users may be able to write to the directory, so the name must not be predictable.
    let temporary = dir.join(format!(".platformd-{:016x}.tmp", env::random_u64()));
    let replace = || {
        let mut file = fs::create_private(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        fs::sync_dir(dir)
    };
    replace().map_err(|error| {
        let _ = fs::remove_file(&temporary);
        io_error(error)
    })
}

fn is_replaceable(path: &Path) -> io::Result<bool> {
    if !fs::metadata(path)?.is_file() {
        return Ok(false);
    }
    let mut start = Vec::new();
    fs::File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(MAGIC.starts_with(&start))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEWER: Level = Level(Level::LATEST.0 + 1);

    fn a_header(level: Level) -> Header {
        Header::new(Timestamp::from_millis(1), "9.0.0".to_owned(), level)
    }

    #[test]
    fn accepts_newer_backup_for_saving_but_not_for_restoring() {
        let without_state_level = Header { level: NEWER, state_level: None, ..a_header(NEWER) };
        for header in [a_header(NEWER), without_state_level] {
            let bytes = encode(&header, |_| Ok(())).unwrap();
            assert_eq!(check(&bytes), Ok(()));
            let too_new = FormatError::TooNew(format!("9.0.0 wrote it at level {NEWER}"));
            assert_eq!(open(&bytes).err(), Some(too_new));
        }
    }
}
