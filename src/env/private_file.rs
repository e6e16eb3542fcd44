//! Reads files with secrets and passwords. Rejects files that every user of the machine can read.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// A larger file is assumed to be the wrong file.
const FILE_BYTES_MAX: u64 = 65_536;

/// Callers add the flag and the path of the file before the message.
#[derive(Debug, thiserror::Error)]
pub enum PrivateFileError {
    #[error("cannot read the file: {0}")]
    Io(#[from] std::io::Error),
    #[error("every user can read the file (mode {mode:o}); run 'chmod 600' on it")]
    Exposed { mode: u32 },
    #[error("the file is larger than 64 KiB; check the path")]
    TooLarge,
}

/// Reads a text file that only its owner and group can read.
pub fn read_private(path: &Path) -> Result<String, PrivateFileError> {
    let file = std::fs::File::open(path)?;
    let mode = file.metadata()?.permissions().mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(PrivateFileError::Exposed { mode });
    }
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(PrivateFileError::TooLarge);
    }
    let text = String::from_utf8(bytes);
    Ok(text.map_err(|_| std::io::Error::new(std::io::ErrorKind::InvalidData, "not valid UTF-8"))?)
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
        fill(&[0xff, 0xfe]);
        check("UTF-8");
        fill(&[b'x'; 70_000]);
        check("64 KiB");
    }
}
