//! Backups, and the two ways to rebuild a cluster that has lost its majority: [`restore()`] from a backup, and
//! [`Survivor::recover`] from the data directory of one master.
//!
//! Both make a cluster of one master with a new node id, so that no earlier master counts as a member.

mod file;
mod restore;
mod survivor;

pub use file::{Backup, encode, encode_encrypted};
pub use platformd_base::backup_file::{BACKUP_BYTES_MAX, FileError, FormatError, check, open, read, write};
pub use restore::{RestoreError, Restored, restore};
pub use survivor::{Contents, Survivor};
