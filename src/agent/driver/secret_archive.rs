//! Unpacks a tar.gz with one file or directory: a secret, or the layer of a stored image.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use tar::{Archive, EntryType};

use super::gzip::GzipReader;
use super::tar_format;
use platformd_core::domain::container::seed::{STORED_TREE_BYTES_MAX, STORED_TREE_ENTRIES_MAX};

/// Largest archive after decompression. Each entry takes at least 512 bytes, so this also limits their number.
const UNPACKED_BYTES_MAX: u64 = 16 << 20;

/// Includes the headers, long names and padding.
pub(super) const STORED_BYTES_MAX: u64 = STORED_TREE_BYTES_MAX + 2_560 * STORED_TREE_ENTRIES_MAX as u64;

/// Returns the path of the file or directory, which is beside the archive. An earlier result is kept, because a container
/// may have mounted it.
pub(super) fn unpack(archive: &Path) -> io::Result<PathBuf> {
    let (unpacked, partial) = (archive.with_extension("unpacked"), archive.with_extension("partial"));
    if !unpacked.exists() {
        let _may_not_exist = fs::remove_dir_all(&partial);
        fs::create_dir(&partial)?;
        // The library's errors may quote the content, which is a secret.
        let top =
            write_entries(File::open(archive)?, &partial, UNPACKED_BYTES_MAX, None).map_err(|error| {
                match error.raw_os_error() {
                    Some(_) => error,
                    None => invalid(),
                }
            })?;
        fs::rename(partial.join(top), &unpacked)?;
    }
    Ok(unpacked)
}

/// Creates `tree` only if it is complete. It may have symbolic links, but is none itself.
pub(super) fn unpack_stored(archive: &Path, tree: &Path) -> io::Result<()> {
    let (partial, mut links) = (tree.with_extension("partial"), Vec::new());
    let _may_not_exist = fs::remove_dir_all(&partial);
    fs::create_dir(&partial)?;
    let top = write_entries(File::open(archive)?, &partial, STORED_BYTES_MAX, Some(&mut links));
    let top = top.map_err(|error| match error.raw_os_error() {
        Some(_) => error,
        None => io::Error::other(
            "the image is not one file or directory of a permitted size; let 'deploy' create it",
        ),
    })?;
    // Last, when all parents are directories, so that nothing is written through a link.
    links.into_iter().try_for_each(|(target, path)| symlink(target, path))?;
    fs::rename(partial.join(top), tree)
}

fn invalid() -> io::Error {
    io::Error::other(format!(
        "the secret must be a tar.gz of one file or directory, with at most {} MiB and without links or sparse files; create it with \
         'tar -czh NAME'",
        UNPACKED_BYTES_MAX >> 20
    ))
}

/// Returns the name of the only entry at the top. `links` gets the target and the path of each link, if any are allowed.
fn write_entries(
    file: File,
    dir: &Path,
    bytes_max: u64,
    mut links: Option<&mut Vec<(PathBuf, PathBuf)>>,
) -> io::Result<PathBuf> {
    let mut archive = Archive::new(GzipReader::new(BufReader::new(file)).take(bytes_max));
    let mut tops: BTreeSet<PathBuf> = BTreeSet::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        tar_format::expect_plain(&mut entry)?;
        let name: PathBuf = entry.path()?.components().filter(|part| *part != Component::CurDir).collect();
        if !name.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(invalid());
        }
        let Some(top) = name.iter().next() else { continue };
        tops.insert(top.into());
        let (path, mode) = (dir.join(&name), entry.header().mode()? & 0o777);
        for parent in path.ancestors().skip(1).take_while(|it| !it.exists()).collect::<Vec<_>>().iter().rev()
        {
            create_dir(parent, 0o755)?;
        }
        match entry.header().entry_type() {
            // The agent must be able to add the entries, and to delete them later.
            EntryType::Directory => create_dir(&path, mode | 0o700)?,
            EntryType::Regular => {
                let mut file = File::create_new(&path)?;
                if io::copy(&mut entry, &mut file)? != entry.size() {
                    return Err(invalid());
                }
                file.set_permissions(Permissions::from_mode(mode))?;
            }
            EntryType::Symlink if name != Path::new(top) => {
                let (links, target) = links.as_mut().zip(entry.link_name()?).ok_or_else(invalid)?;
                links.push((target.into_owned(), path));
            }
            _ => return Err(invalid()),
        }
    }
    let mut rest = archive.into_inner();
    let is_whole = rest.limit() > 0;
    tar_format::read_end(rest.get_mut())?;
    tops.pop_first().filter(|_| is_whole && tops.is_empty()).ok_or_else(invalid)
}

fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unpacked(dir: &Path, entries: &[(&str, EntryType, usize)]) -> io::Result<PathBuf> {
        let path = dir.join("0");
        let encoder = flate2::write::GzEncoder::new(File::create(&path)?, flate2::Compression::fast());
        let mut builder = tar::Builder::new(encoder);
        for (name, kind, size) in entries {
            let mut header = tar::Header::new_old();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_size(*size as u64);
            header.set_mode(0o4755);
            header.set_cksum();
            builder.append(&header, vec![b'x'; *size].as_slice())?;
        }
        builder.into_inner()?.finish()?;
        unpack(&path)
    }

    #[test]
    fn unpacks_the_whole_archive_or_nothing() {
        for (script, is_valid) in [
            ("tar -c top | head -c 1536 | gzip; tar -c top | tail -c +1537 | gzip", true),
            ("tar -cz top; tar -cz top", false),
            ("tar -cz top | head -c -8; printf 12345678", false),
            ("truncate -s 1M top/holes; tar --sparse --format=posix -cz top", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let script = format!("mkdir top; echo 1 >top/a; echo 2 >top/b; ({script}) >0");
            let made = std::process::Command::new("sh").args(["-ec", &script]).current_dir(&dir).status();
            assert!(made.unwrap().success());
            let files = unpack(&dir.path().join("0")).map(|top| fs::read_dir(top).unwrap().count());
            assert_eq!(files.ok(), is_valid.then_some(2), "{script}");
        }
    }

    #[test]
    fn keeps_modes_without_setuid() {
        let dir = tempfile::tempdir().unwrap();
        let top = unpacked(dir.path(), &[("./conf/bin/run", EntryType::Regular, 2)]).unwrap();
        assert_eq!(fs::read(top.join("bin/run")).unwrap(), b"xx");
        assert_eq!(top.join("bin/run").metadata().unwrap().permissions().mode() & 0o7777, 0o755);
    }

    #[test]
    fn writes_nothing_through_the_links_of_a_stored_tree() {
        for (links, is_valid) in [(&["top/a"][..], true), (&["top"], false), (&["top/a", "top/a/b"], false)] {
            let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let file = File::create(dir.path().join("0.gz")).unwrap();
            let mut builder =
                tar::Builder::new(flate2::write::GzEncoder::new(file, flate2::Compression::fast()));
            for link in links {
                let mut header = tar::Header::new_gnu();
                header.set_entry_type(EntryType::Symlink);
                header.set_size(0);
                header.set_mode(0o777);
                builder.append_link(&mut header, link, outside.path()).unwrap();
            }
            builder.into_inner().unwrap().finish().unwrap();
            assert_eq!(
                unpack_stored(&dir.path().join("0.gz"), &dir.path().join("0")).is_ok(),
                is_valid,
                "{links:?}"
            );
            assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn rejects_links_other_paths_and_large_archives() {
        let file = |name| (name, EntryType::Regular, 1);
        for entries in [
            vec![("link", EntryType::Symlink, 0)],
            vec![file("../out")],
            vec![file("/out")],
            vec![file("a"), file("b")],
            vec![("large", EntryType::Regular, 17 << 20)],
            vec![],
        ] {
            let dir = tempfile::tempdir().unwrap();
            let error = unpacked(dir.path(), &entries).unwrap_err();
            assert!(error.to_string().contains("one file or directory"), "{entries:?}: {error}");
            assert!(!dir.path().join("out").exists());
        }
    }
}
