//! The state in a backup file.

use std::io;
use std::path::Path;

use crate::level::Release;
use crate::records::SnapshotMetaRecord;
use crate::snapshots;
use platformd_base::backup_file::{self, FileError, FormatError, Header, open, read};
use platformd_core::domain::Timestamp;
use platformd_core::state::ClusterState;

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
    let header = Header { created_at: now, version: Release::own().version, level: state.level() };
    // A restored cluster has other members and log ids.
    backup_file::encode(&header, |bytes| {
        snapshots::write_to(bytes, &SnapshotMetaRecord::default(), state).map(drop)
    })
}

impl Backup {
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (Header { created_at, version, .. }, snapshot) = open(bytes)?;
        let state = snapshots::decode(snapshot).map_err(|error| FormatError::Damaged(error.to_string()))?;
        Ok(Self { created_at, version, state })
    }

    pub fn load(path: &Path) -> Result<Self, FileError> {
        Self::decode(&read(path)?).map_err(|problem| FileError::Format { path: path.to_owned(), problem })
    }
}
