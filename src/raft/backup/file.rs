//! The state in a backup file.

use std::io::{self, Write as _};
use std::path::Path;

use crate::level::Release;
use crate::records::SnapshotMetaRecord;
use crate::snapshots;
use platformd_base::backup_file::{self, FileError, FormatError, Header, open, read};
use platformd_core::domain::Timestamp;
use platformd_core::state::{ClusterState, DataKey};

#[derive(Debug)]
pub struct Backup {
    pub created_at: Timestamp,
    /// Version of the release that wrote the backup.
    pub version: String,
    pub state: ClusterState,
}

/// # Errors
/// If the state is too large.
pub fn encode(state: &ClusterState, now: Timestamp) -> io::Result<Vec<u8>> {
    backup_file::encode(&header(state, now), |bytes| append_snapshot(bytes, state))
}

/// `encrypt` uses the data key of `state`.
///
/// # Errors
/// If the state is too large, or `encrypt` fails.
pub fn encode_encrypted(
    state: &ClusterState,
    now: Timestamp,
    encrypt: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut header = header(state, now);
    header.data_key = state.data_key().map(|key| DataKey::clone(key));
    let mut snapshot = Vec::new();
    append_snapshot(&mut snapshot, state)?;
    encrypt(&mut snapshot)?;
    backup_file::encode(&header, |bytes| bytes.write_all(&snapshot))
}

fn header(state: &ClusterState, now: Timestamp) -> Header {
    Header::new(now, Release::own().version, state.level())
}

fn append_snapshot(bytes: &mut Vec<u8>, state: &ClusterState) -> io::Result<()> {
    // A restored cluster has other members and log ids.
    snapshots::write_to(bytes, &SnapshotMetaRecord::default(), state).map(drop)
}

impl Backup {
    /// Decodes a backup that is not encrypted.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Self::decode_with(bytes, |_, _| None)
    }

    fn decode_with(
        bytes: &[u8],
        decrypt: impl FnOnce(&DataKey, &[u8]) -> Option<Vec<u8>>,
    ) -> Result<Self, FormatError> {
        let (Header { created_at, version, data_key, .. }, snapshot) = open(bytes)?;
        let decrypted = data_key.map(|key| decrypt(&key, snapshot).ok_or(FormatError::Locked)).transpose()?;
        let state = snapshots::decode(decrypted.as_deref().unwrap_or(snapshot));
        let state = state.map_err(|error| FormatError::Damaged(error.to_string()))?;
        Ok(Self { created_at, version, state })
    }

    /// Loads a backup that is not encrypted.
    pub fn load(path: &Path) -> Result<Self, FileError> {
        Self::load_with(path, |_, _| None)
    }

    /// `decrypt` returns `None` if it has no key for one of the seals.
    pub fn load_with(
        path: &Path,
        decrypt: impl FnOnce(&DataKey, &[u8]) -> Option<Vec<u8>>,
    ) -> Result<Self, FileError> {
        let decoded = Self::decode_with(&read(path)?, decrypt);
        decoded.map_err(|problem| FileError::Format { path: path.to_owned(), problem })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::Level;
    use platformd_core::state::{Command, LogEntry, apply};

    #[test]
    fn refuses_newer_snapshot_whatever_the_header_says() {
        let (mut state, at) = (ClusterState::default(), Timestamp::from_millis(1));
        let commands = vec![Command::RaiseLevel { level: Level(Level::LATEST.0 + 1) }];
        apply(&mut state, 1, &LogEntry { at, commands });
        let header = Header::new(at, "9.0.0".to_owned(), Level::INITIAL);
        let bytes = backup_file::encode(&header, |bytes| {
            snapshots::write_to(bytes, &SnapshotMetaRecord::default(), &state).map(drop)
        });
        let error = Backup::decode(&bytes.unwrap()).unwrap_err();
        assert!(error.to_string().contains("needs a newer release"), "{error}");
    }
}
