//! Carries the extended attributes of files through the archive of a move, as PAX records.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use rustix::fs::{XattrFlags, lgetxattr, llistxattr, llistxattr_query, lsetxattr};
use rustix::io::Errno;

/// Names and values are encoded, since a record cannot have every byte.
const KEY_PREFIX: &str = "PLATFORMD.xattr.";

/// Source: `XATTR_SIZE_MAX` and `XATTR_LIST_MAX` of Linux.
const BYTES_MAX: usize = 64 << 10;

/// Names with their values.
pub(super) type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// The others give privileges, or belong to the machine.
fn is_carried(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_")
}

/// The records for the attributes of `path`.
pub(super) fn read(path: &Path) -> io::Result<Vec<(String, String)>> {
    if matches!(llistxattr_query(path), Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(Vec::new());
    }
    let (mut names, mut value) = (vec![0_u8; BYTES_MAX], vec![0_u8; BYTES_MAX]);
    let length = llistxattr(path, names.as_mut_slice())?;
    names.truncate(length);
    let record = |name: &[u8]| {
        let length = lgetxattr(path, OsStr::from_bytes(name), value.as_mut_slice())?;
        Ok((
            format!("{KEY_PREFIX}{}", BASE64.encode(name)),
            BASE64.encode(value.get(..length).unwrap_or_default()),
        ))
    };
    names.split(|byte| *byte == 0).filter(|name| is_carried(name)).map(record).collect()
}

pub(super) fn of_entry(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<Attributes> {
    let decode = |record: tar::PaxExtension<'_>| {
        let name =
            BASE64.decode(record.key().ok()?.strip_prefix(KEY_PREFIX)?).ok().filter(|it| is_carried(it))?;
        Some((name, BASE64.decode(record.value_bytes()).ok()?))
    };
    Ok(entry.pax_extensions()?.into_iter().flatten().flatten().filter_map(decode).collect())
}

pub(super) fn write(path: &Path, attributes: &Attributes) -> io::Result<()> {
    for (name, value) in attributes {
        lsetxattr(path, OsStr::from_bytes(name), value, XattrFlags::empty())?;
    }
    Ok(())
}
