//! Reads files with secrets and passwords. Rejects files that every user of the machine can read.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::text::{self, TextError};

/// A larger file is assumed to be the wrong file.
const FILE_BYTES_MAX: u64 = 65_536;

/// Callers add the flag and the path of the file before the message.
#[derive(Debug, thiserror::Error)]
pub enum PrivateFileError {
    #[error(transparent)]
    Text(#[from] TextError),
    #[error("every user can read the file (mode {mode:o}); run 'chmod 600' on it")]
    Exposed { mode: u32 },
}

/// Reads a text file that only its owner and group can read.
pub fn read_private(path: &Path) -> Result<String, PrivateFileError> {
    Ok(text::clean(&read_bytes(path)?)?)
}

/// As [`read_private`], but keeps every byte.
pub fn read_private_verbatim(path: &Path) -> Result<String, PrivateFileError> {
    Ok(text::utf8(&read_bytes(path)?)?.to_owned())
}

pub fn read_bytes(path: &Path) -> Result<Vec<u8>, PrivateFileError> {
    if text::is_standard_stream(path) {
        return Ok(text::read_file(path, FILE_BYTES_MAX)?);
    }
    let file = std::fs::File::open(path).map_err(TextError::Io)?;
    let mode = file.metadata().map_err(TextError::Io)?.permissions().mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(PrivateFileError::Exposed { mode });
    }
    Ok(text::read_bytes(file, FILE_BYTES_MAX)?)
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};

    use super::*;

    #[test]
    fn rejects_world_readable_secret_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        write(&path, "x").unwrap();
        set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(read_private(&path).unwrap_err().to_string().contains("chmod 600"));
        set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert_eq!(read_private(&path).unwrap(), "x");
    }

    #[test]
    fn rejects_missing_binary_or_oversized_secret_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let check = |part: &str| {
            let error = read_private(&path).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        };
        check("cannot read");
        let fill = |bytes: &[u8]| {
            write(&path, bytes).unwrap();
            set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        };
        fill(&[0xc3, 0x28]);
        check("UTF-8");
        fill(&[b'x'; 70_000]);
        check("64 KiB");
    }
}
