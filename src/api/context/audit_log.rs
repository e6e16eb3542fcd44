//! The file of the audit log. `access::audit` decides what is written to it.

use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

const FILE_MODE: u32 = 0o600;
const LINE_START: &[u8] = b"{\"time\":";

pub struct AuditLog {
    path: PathBuf,
    /// With whether the latest write has failed.
    file: Mutex<(File, bool)>,
}

impl AuditLog {
    /// Appends to the file, which only its owner can read from now on.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: Mutex::new((open_private(path)?, false)) })
    }

    /// Opens the file of the cluster's setting, and creates its directory. Nobody on this machine has chosen the path, so
    /// a file with other content stays as it is.
    ///
    /// # Errors
    /// If the file cannot be opened, or is not an audit log.
    pub fn open_for_cluster(path: &Path) -> io::Result<Self> {
        let is_foreign = match path.symlink_metadata() {
            Ok(found) if found.is_file() => {
                let mut start = Vec::new();
                File::open(path)?.take(LINE_START.len() as u64).read_to_end(&mut start)?;
                !LINE_START.starts_with(&start)
            }
            Ok(_) => true,
            Err(_) => path.parent().map_or(Ok(()), std::fs::create_dir_all).map(|()| false)?,
        };
        if is_foreign {
            return Err(io::Error::other("it exists, and is not an audit log; choose another file"));
        }
        Self::open(path)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Continues in a new file if the old one was renamed.
    ///
    /// # Errors
    /// If the file cannot be opened. The old one stays in use.
    pub fn reopen(&self) -> io::Result<()> {
        let file = open_private(&self.path)?;
        self.file.lock().0 = file;
        Ok(())
    }

    /// A line that cannot be written goes to the master's log, since the change has happened.
    pub(crate) fn write(&self, line: &str) {
        let (file, has_failed) = &mut *self.file.lock();
        // The failed write may have left a part of its line.
        let start = if *has_failed { "\n" } else { "" };
        let written = file.write_all(format!("{start}{line}\n").as_bytes());
        *has_failed = written.is_err();
        if let Err(error) = written {
            tracing::error!(%error, file = %self.path.display(), line, "failed to write to the audit log");
        }
    }
}

fn open_private(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).append(true).mode(FILE_MODE).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.permissions().mode() & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    }
    Ok(file)
}
