//! Reads the state in the data directory of a stopped master.

use std::path::{Path, PathBuf};

use super::restore::{self, RestoreError, Restored};
use crate::data_dir::{self, LockedDir};
use crate::records::{Content, LogIdRecord};
use crate::state_machine::decode_entry;
use crate::wal::recover::{LogError, recover_until_damage};
use crate::{MasterNode, StartError, TooNew, snapshots};
use platformd_core::domain::Timestamp;
use platformd_core::state::{ClusterState, apply};

/// A stopped master. Its data directory is locked while this exists.
pub struct Survivor {
    dir: LockedDir,
    pub contents: Contents,
}

#[derive(Debug)]
pub struct Contents {
    /// Includes all entries of the log. A client may have been told that a change succeeded before this master learned
    /// that it is committed.
    pub state: ClusterState,
    /// Term of the last entry. Of several survivors, the one with the highest term and then index has the most.
    pub term: u64,
    /// Number of entries that are not known to be committed.
    pub unconfirmed_entries: usize,
    /// The other members.
    pub others: Vec<MasterNode>,
    /// Whether this master has met a cluster that was restored or recovered later.
    pub is_superseded: bool,
    /// Where the log is corrupt or cut. `state` lacks the entries from there on.
    pub damage: Option<String>,
}

impl Survivor {
    pub fn open(dir: &Path) -> Result<Self, RestoreError> {
        if !data_dir::has_data(dir) {
            return Err(RestoreError::NoState { dir: dir.to_owned() });
        }
        let dir = LockedDir::open(dir)?;
        let contents = Contents::read(&dir)?;
        Ok(Self { dir, contents })
    }

    /// Makes this master a cluster of its own. Keeps a copy of the directory.
    pub fn recover(self, now: Timestamp) -> Result<Restored, RestoreError> {
        restore::install(&self.dir, self.contents.state, None, now)
    }
}

impl Contents {
    pub(super) fn read(dir: &LockedDir) -> Result<Self, RestoreError> {
        let unreadable = |reason: String| RestoreError::Unreadable { dir: dir.path.clone(), reason };
        let snapshot = snapshots::latest_in(&dir.snapshots())
            .and_then(|latest| latest.as_deref().map(snapshots::read).transpose());
        let (meta, mut state) = snapshot
            .map_err(|error| match error.downcast::<TooNew>() {
                Ok(too_new) => StartError::TooNew(too_new).into(),
                Err(error) => unreadable(error.to_string()),
            })?
            .unwrap_or_default();
        let (log, damage) =
            recover_until_damage(&dir.log()).map_err(|error| unreadable(without_advice(error)))?;
        let (mut last, mut members) = (meta.last, meta.membership.membership);
        if log.header.purged.map(|id| id.index) > last.map(|id| id.index) {
            return Err(unreadable("the snapshot that its log continues is missing".to_owned()));
        }
        let mut unconfirmed_entries = 0;
        for (&index, entry) in log.entries.range(last.map_or(0, |id| id.index + 1)..) {
            // A snapshot from a later leader has made the rest of the log obsolete.
            if last.is_some_and(|last| entry.term < last.term) {
                break;
            }
            if index != last.map_or(0, |id| id.index + 1) {
                return Err(unreadable(format!("the log entries before {index} are missing")));
            }
            match &entry.content {
                Content::Commands(bytes) => {
                    apply(&mut state, index, &decode_entry(index, &bytes.0).map_err(StartError::TooNew)?);
                    unconfirmed_entries +=
                        usize::from(log.header.committed.is_none_or(|id| id.index < index));
                }
                Content::Membership(membership) => members = membership.clone(),
                Content::Blank => {}
            }
            state.index = index;
            last = Some(LogIdRecord { term: entry.term, index });
        }
        let damage = damage.map(without_advice);
        if state.cluster.is_none() {
            return Err(damage.map_or_else(|| RestoreError::NoState { dir: dir.path.clone() }, unreadable));
        }
        let own = dir.node();
        let others = members.nodes.into_iter().filter(|(node, _)| Some(*node) != own);
        Ok(Self {
            state,
            term: last.map_or(0, |id| id.term),
            unconfirmed_entries,
            others: others.map(|(_, addresses)| addresses).collect(),
            is_superseded: data_dir::is_superseded(&dir.path),
            damage,
        })
    }
}

/// The usual advice, to replace the master, needs a majority.
fn without_advice(error: LogError) -> String {
    let name = |path: PathBuf| path.display().to_string();
    match error {
        LogError::Io { path, source } => format!("'{}': {source}", name(path)),
        LogError::Corrupt { path, offset, reason } => {
            format!("'{}' is corrupt at byte {offset}: {reason}", name(path))
        }
        LogError::Lost { path } => format!("'{}' is empty", name(path)),
        LogError::Cut { path, expected, found } => {
            format!("'{}' had {expected} bytes, and only {found} can be read", name(path))
        }
        LogError::EndLost { path, marker } => format!(
            "the end of the log is lost: '{}' is missing or empty (deleting '{}' accepts the loss)",
            name(path),
            name(marker)
        ),
    }
}
