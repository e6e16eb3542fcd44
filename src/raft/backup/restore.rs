//! Turns a state into the data directory of a cluster with one master.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::file::Backup;
use super::survivor::Contents;
use crate::data_dir::{self, LockedDir};
use crate::records::{LogIdRecord, MembershipRecord, SnapshotMetaRecord, StoredMembershipRecord};
use crate::{MasterNode, StartError};
use platformd_core::domain::{ClusterId, Timestamp};
use platformd_core::state::ClusterState;

/// Indexes reach clients as JSON numbers, which are exact below 2^53. The rest is room for the log to grow.
const INDEX_MAX: u64 = (1 << 53) - (1 << 44);

/// The jump of the index if the clock is behind an earlier restore, and so cannot provide it.
const INDEX_JUMP_WITHOUT_CLOCK: u64 = 1_000_000_000;

#[derive(Debug)]
pub struct Restored {
    pub epoch: u64,
    pub index: u64,
    /// A copy of what the data directory held before.
    pub kept: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("data directory '{}' is in use by a running master; stop it first", dir.display())]
    InUse { dir: PathBuf },
    #[error(
        "'{}' holds other files, such as '{file}', and no data of a master; pass the --data-dir of a master, or an \
         empty directory",
        dir.display()
    )]
    OtherFiles { dir: PathBuf, file: String },
    #[error(
        "the backup is of cluster {backup}, but '{}' holds cluster {existing}; check the file, or move the directory \
         away",
        dir.display()
    )]
    OtherCluster { dir: PathBuf, backup: ClusterId, existing: ClusterId },
    #[error("the backup is of a cluster that never had a leader; use another backup")]
    EmptyBackup,
    #[error(
        "'{}' holds no state of a cluster; pass the --data-dir of a master that was a member, or use 'platformd \
         backup restore'",
        dir.display()
    )]
    NoState { dir: PathBuf },
    #[error(
        "cannot read the state in '{}': {reason}; use another master, or 'platformd backup restore'",
        dir.display()
    )]
    Unreadable { dir: PathBuf, reason: String },
    #[error("the clock shows {0}, which cannot be right; set it, then repeat the command")]
    Clock(Timestamp),
    #[error(
        "cannot write to '{}': {source}; its state is unchanged; check its owner, mode and free space",
        dir.display()
    )]
    Write { dir: PathBuf, source: io::Error },
    #[error(
        "cannot finish writing to '{}': {source}; the new state is staged, and takes effect when the master starts; \
         first check the owner, mode and free space",
        dir.display()
    )]
    Staged { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    DataDir(StartError),
}

impl From<StartError> for RestoreError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::InUse { dir } => Self::InUse { dir },
            other => Self::DataDir(other),
        }
    }
}

/// Makes `dir` the data directory of a cluster with one master and the state of `backup`. It may be missing, empty or
/// damaged, or hold the same cluster.
pub fn restore(backup: Backup, dir: &Path, now: Timestamp) -> Result<Restored, RestoreError> {
    let cluster = backup.state.cluster.clone().ok_or(RestoreError::EmptyBackup)?;
    if let Some(file) = data_dir::foreign_file(dir) {
        return Err(RestoreError::OtherFiles { dir: dir.to_owned(), file });
    }
    let dir = LockedDir::open(dir)?;
    // A directory that cannot be read is a reason to restore, and it is kept like any other.
    let replaced = Contents::read(&dir).ok().map(|contents| contents.state);
    if let Some(existing) = replaced.as_ref().and_then(|state| state.cluster.clone())
        && existing != cluster
    {
        return Err(RestoreError::OtherCluster { dir: dir.path.clone(), backup: cluster, existing });
    }
    install(&dir, backup.state, replaced.as_ref(), now)
}

pub(super) fn install(
    dir: &LockedDir,
    mut state: ClusterState,
    replaced: Option<&ClusterState>,
    now: Timestamp,
) -> Result<Restored, RestoreError> {
    let highest = |field: fn(&ClusterState) -> u64| field(&state).max(replaced.map_or(0, field));
    let (epoch, index) = next_position(highest(|it| it.epoch), highest(|it| it.index), now)?;
    let last = Some(LogIdRecord { term: highest(|it| it.leader_term).saturating_add(1), index });
    state.engage_brake_after_restore(now);
    state.joins.revoke_all_tokens();
    (state.epoch, state.index) = (epoch, index);
    let node = data_dir::new_node_id();
    // The addresses are not known yet. The master records them when it gets other members.
    let membership = MembershipRecord {
        voters: vec![BTreeSet::from([node])],
        nodes: BTreeMap::from([(node, MasterNode::default())]),
    };
    let meta = SnapshotMetaRecord { last, membership: StoredMembershipRecord { at: last, membership } };
    let kept = dir
        .stage_replacement(&meta, &state)
        .map_err(|source| RestoreError::Write { dir: dir.path.clone(), source })?;
    dir.complete_replacement().map_err(|source| RestoreError::Staged { dir: dir.path.clone(), source })?;
    Ok(Restored { epoch, index, kept })
}

/// The epoch and index of a restored cluster: the time in milliseconds and in microseconds. No cluster writes a million
/// entries per second, so both exceed all that the lost cluster or an earlier restore of the same file has used.
fn next_position(epoch: u64, index: u64, now: Timestamp) -> Result<(u64, u64), RestoreError> {
    let millis = u64::try_from(now.as_millis()).map_err(|_| RestoreError::Clock(now))?;
    let micros = millis.saturating_mul(1_000);
    let index = if micros > index { micros } else { index.saturating_add(INDEX_JUMP_WITHOUT_CLOCK) };
    if index > INDEX_MAX {
        return Err(RestoreError::Clock(now));
    }
    Ok((millis.max(epoch.saturating_add(1)), index))
}
