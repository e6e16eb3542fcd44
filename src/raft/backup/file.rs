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
    let header = Header::new(now, Release::own().version, state.level());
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
