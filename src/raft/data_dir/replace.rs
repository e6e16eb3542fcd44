//! Replaces everything in a data directory by one snapshot, so that a crash leaves either the old or the new state.
//!
//! The replacement takes effect when [`STAGED`] appears. All later steps follow from that file and can be repeated.

use std::io;
use std::path::{Path, PathBuf};

use super::{IDENTITY, Identity, IdentityFile, LOG, LockedDir, SNAPSHOTS, SUPERSEDED};
use crate::records::SnapshotMetaRecord;
use crate::{snapshots, wal};
use platformd_base::env::fs;
use platformd_core::state::ClusterState;

/// Name of the new snapshot, in the directory of snapshots.
const STAGED: &str = "restored";

impl LockedDir {
    /// Copies the present content, if there is any, and returns the directory of the copy. Then stages a snapshot whose
    /// only member is the new identity of this master. After an error, the directory is as before.
    pub(crate) fn stage_replacement(
        &self,
        meta: &SnapshotMetaRecord,
        state: &ClusterState,
    ) -> io::Result<Option<PathBuf>> {
        let is_empty = files_in(&self.log())?.is_empty() && files_in(&self.snapshots())?.is_empty();
        let mut names = (1..u32::MAX).map(|number| self.path.join(format!("before-restore-{number}")));
        let copy = names.find(|dir| !fs::exists(dir)).filter(|_| !is_empty);
        let temporary = self.snapshots().join(format!("{STAGED}.writing"));
        let stage = || {
            if let Some(copy) = &copy {
                self.copy_to(copy)?;
            }
            snapshots::write_file(&temporary, meta, state)?;
            fs::rename(&temporary, self.snapshots().join(STAGED))
        };
        if let Err(error) = stage() {
            let _ = fs::remove_file(&temporary);
            let _ = copy.as_deref().map(fs::remove_dir_all);
            return Err(error);
        }
        Ok(copy)
    }

    /// The copy is a data directory itself.
    fn copy_to(&self, copy: &Path) -> io::Result<()> {
        fs::create_private_dir(copy)?;
        for name in [LOG, SNAPSHOTS] {
            let to = copy.join(name);
            fs::create_private_dir(&to)?;
            for file in files_in(&self.path.join(name))? {
                fs::copy_private(&file, &to.join(file.file_name().unwrap_or_default()))?;
            }
            fs::sync_dir(&to)?;
        }
        if fs::exists(&self.path.join(IDENTITY)) {
            fs::copy_private(&self.path.join(IDENTITY), &copy.join(IDENTITY))?;
        }
        fs::sync_dir(copy)?;
        fs::sync_dir(&self.path)
    }

    /// Does nothing unless a replacement is staged.
    pub(crate) fn complete_replacement(&self) -> io::Result<()> {
        let staged = self.snapshots().join(STAGED);
        if !fs::exists(&staged) {
            return Ok(());
        }
        self.replace_by(&staged)
    }

    fn replace_by(&self, staged: &Path) -> io::Result<()> {
        fs::sync_dir(&self.snapshots())?;
        let meta = snapshots::read_meta(staged)?;
        let node = *meta.membership.membership.nodes.keys().next().ok_or(io::ErrorKind::InvalidData)?;
        for dir in [self.log(), self.snapshots()] {
            for file in files_in(&dir)?.iter().filter(|file| *file != staged) {
                fs::remove_file(file)?;
            }
            fs::sync_dir(&dir)?;
        }
        wal::create_after_snapshot(&self.log(), meta.last, meta.last.map_or(0, |last| last.term) + 1)?;
        if super::is_superseded(&self.path) {
            fs::remove_file(self.path.join(SUPERSEDED))?;
        }
        Identity { path: self.path.join(IDENTITY), content: IdentityFile { node, has_log: true } }.write()?;
        fs::rename(staged, self.snapshots().join(snapshots::file_name(&meta)))?;
        fs::sync_dir(&self.snapshots())
    }
}

fn files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}
