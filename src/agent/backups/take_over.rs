//! Gives a restored volume the directories that only the replaced one has.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::Path;

use platformd_base::env::fs::sync_dir;

/// Renames them, which takes neither time nor space. It can be repeated after a crash, and undoes its work after an error.
pub(super) fn run(from: &Path, to: &Path) -> Result<(), String> {
    let mut moved: Vec<OsString> = Vec::new();
    let mut move_all = || -> io::Result<()> {
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            let target = to.join(entry.file_name());
            if entry.file_type()?.is_dir() && !target.try_exists()? {
                fs::rename(entry.path(), target)?;
                moved.push(entry.file_name());
            }
        }
        sync_dir(to).and_then(|()| sync_dir(from))
    };
    let Err(error) = move_all() else { return Ok(()) };
    let undone = moved.iter().try_for_each(|name| fs::rename(to.join(name), from.join(name)));
    let advice =
        if undone.is_ok() { String::new() } else { format!("; move them back from {}", to.display()) };
    Err(format!("cannot take over the other directories of {}: {error}{advice}", from.display()))
}
