//! Reads the files that services mount, and packs them so that equal content gives equal bytes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use platformd_core::domain::SECRET_BYTES_MAX;
use platformd_core::domain::container::seed::{
    STORED_TREE_BYTES_MAX, STORED_TREE_ENTRIES_MAX, Seed, SeedEntry,
};

/// Reading stops here. Agents unpack up to 16 MiB, including the headers.
const BYTES_MAX: u64 = 8 << 20;
const ENTRIES_MAX: usize = 4_096;

/// Files that only keep an empty directory in a repository.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];

/// The name of the only entry at the top of an archive.
const TOP: &str = "content";

/// A file, or a directory with all that is in it, by relative path. The path of the top is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree(pub BTreeMap<PathBuf, Entry>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub mode: u32,
    /// `None` for a directory.
    pub content: Option<Vec<u8>>,
    /// The target of a link that is kept.
    link: Option<PathBuf>,
    /// These differ between checkouts, so only a seed has them.
    write_bits: u32,
    owner: (u32, u32),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileError {
    Missing,
    TooLarge,
    /// With the reason.
    Unreadable(String),
}

/// Reads `path`. A link inside it is followed only to something in it or in `project`.
pub fn read_tree(path: &Path, project: &Path) -> Result<Tree, FileError> {
    read(path, Some(project), BYTES_MAX, ENTRIES_MAX)
}

/// Keeps the links inside `path`, which installed packages need, and leaves out sockets and devices.
pub fn read_large_tree(path: &Path) -> Result<Tree, FileError> {
    read(path, None, STORED_TREE_BYTES_MAX, STORED_TREE_ENTRIES_MAX)
}

fn read(path: &Path, project: Option<&Path>, bytes_max: u64, entries_max: usize) -> Result<Tree, FileError> {
    let keeps_links = project.is_none();
    let unreadable =
        |at: &Path, why: &dyn std::fmt::Display| FileError::Unreadable(format!("{}: {why}", at.display()));
    let top = path.canonicalize().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => FileError::Missing,
        _ => unreadable(path, &error),
    })?;
    let project = project.and_then(|it| it.canonicalize().ok()).unwrap_or_else(|| top.clone());
    let (mut tree, mut pending, mut bytes_left) =
        (Tree::default(), vec![(PathBuf::new(), top.clone())], bytes_max);
    while let Some((name, found)) = pending.pop() {
        let failed = |error: io::Error| unreadable(&found, &error);
        if keeps_links && let Ok(target) = found.read_link() {
            tree.0.insert(name, Entry { mode: 0o777, link: Some(target), ..Entry::default() });
            continue;
        }
        let real = found.canonicalize().map_err(failed)?;
        if !real.starts_with(&top) && !real.starts_with(&project) {
            return Err(unreadable(&found, &"it is a link that leads out of the project"));
        }
        let metadata = real.metadata().map_err(failed)?;
        let mut content = None;
        if metadata.is_dir() {
            for entry in fs::read_dir(&real).map_err(failed)?.take(entries_max) {
                let entry = entry.map_err(failed)?;
                pending.push((name.join(entry.file_name()), entry.path()));
            }
        } else if metadata.is_file() {
            let mut file = fs::File::open(&real).map_err(failed)?.take(bytes_left + 1);
            let count = file.read_to_end(content.insert(Vec::new())).map_err(failed)?;
            bytes_left = bytes_left.checked_sub(count as u64).ok_or(FileError::TooLarge)?;
        } else if keeps_links && found != top {
            continue;
        } else {
            return Err(unreadable(&found, &"it is neither a file nor a directory"));
        }
        let (mode, owner) = (metadata.permissions().mode(), (metadata.uid(), metadata.gid()));
        tree.0
            .insert(name, Entry { mode: mode & 0o755, content, link: None, write_bits: mode & 0o022, owner });
        if tree.0.len() + pending.len() > entries_max {
            return Err(FileError::TooLarge);
        }
    }
    Ok(tree)
}

fn is_placeholder(path: &Path) -> bool {
    PLACEHOLDERS.iter().any(|name| path.ends_with(name))
}

impl Tree {
    /// What Docker creates for a missing path.
    pub(super) fn of_directory() -> Self {
        Self(BTreeMap::from([(PathBuf::new(), Entry { mode: 0o755, ..Entry::default() })]))
    }

    pub fn of_file(content: Vec<u8>, mode: u32) -> Self {
        Self(BTreeMap::from([(PathBuf::new(), Entry { mode, content: Some(content), ..Entry::default() })]))
    }

    /// `None` for a directory.
    pub(super) fn file(&self) -> Option<&[u8]> {
        self.0.get(Path::new(""))?.content.as_deref()
    }

    pub(super) fn is_empty_directory(&self) -> bool {
        self.0.iter().all(|(path, entry)| entry.content.is_none() || is_placeholder(path))
    }

    /// Whether it has only directories, placeholders, READMEs and empty files.
    pub(super) fn is_blank(&self) -> bool {
        let is_readme =
            |path: &Path| path.file_stem().is_some_and(|stem| stem.eq_ignore_ascii_case("readme"));
        self.0.iter().all(|(path, entry)| {
            entry.content.as_ref().is_none_or(Vec::is_empty) || is_placeholder(path) || is_readme(path)
        })
    }

    /// `None` unless it is blank and small.
    pub(super) fn to_seed(&self) -> Option<Seed> {
        let (uid, gid) = self.0.get(Path::new("")).filter(|_| self.is_blank())?.owner;
        let entries = self.0.iter().filter(|(path, _)| !path.ends_with(".DS_Store")).map(|(path, entry)| {
            let text = entry.content.clone().map(String::from_utf8).transpose().ok()?;
            Some((path.to_str()?.to_owned(), SeedEntry { mode: entry.mode | entry.write_bits, text }))
        });
        Some(Seed { uid, gid, entries: entries.collect::<Option<_>>()? }).filter(Seed::is_valid)
    }

    pub(super) fn is_readable_by_all(&self) -> bool {
        self.0.values().all(|entry| entry.mode & 0o004 != 0)
    }

    /// The engine cannot create the place for another mount in a read-only directory.
    pub(super) fn add_mount_point(&mut self, path: &Path, is_file: bool) {
        // The engine follows the link.
        if path.ancestors().any(|part| self.0.get(part).is_some_and(|entry| entry.link.is_some())) {
            return;
        }
        for (depth, part) in path.ancestors().enumerate() {
            let content = (is_file && depth == 0).then(Vec::new);
            self.0.entry(part.to_owned()).or_insert(Entry { mode: 0o755, content, ..Entry::default() });
        }
    }

    /// A tar.gz without times and owners. `None` if it is too large for a secret.
    pub(super) fn pack(&self) -> Option<Vec<u8>> {
        let encoder = flate2::write::GzEncoder::new(SecretBuffer(Vec::new()), flate2::Compression::best());
        Some(self.write_tar(encoder).ok()?.finish().ok()?.0)
    }

    pub(super) fn write_tar<W: io::Write>(&self, output: W) -> io::Result<W> {
        let mut builder = tar::Builder::new(output);
        for (path, Entry { mode, content, link, .. }) in &self.0 {
            let mut header = tar::Header::new_gnu();
            let bytes = content.as_deref().unwrap_or_default();
            header.set_entry_type(if content.is_some() {
                tar::EntryType::Regular
            } else {
                tar::EntryType::Directory
            });
            header.set_mode(*mode);
            header.set_size(bytes.len() as u64);
            let name: PathBuf = Path::new(TOP).iter().chain(path).collect();
            if let Some(target) = link {
                header.set_entry_type(tar::EntryType::Symlink);
                builder.append_link(&mut header, name, target)?;
            } else {
                builder.append_data(&mut header, name, bytes)?;
            }
        }
        builder.into_inner()
    }
}

/// Fails when it is full, so that a large tree is not compressed to its end.
struct SecretBuffer(Vec<u8>);

impl io::Write for SecretBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > SECRET_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn packs_equal_files_equally_whatever_their_times_order_and_umask() {
        let pack = |names: [&str; 2], mode: u32| {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
            for name in names {
                let file = fs::File::create(dir.path().join(name)).unwrap();
                file.set_permissions(fs::Permissions::from_mode(mode)).unwrap();
                file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(mode.into()))
                    .unwrap();
            }
            read_tree(dir.path(), dir.path()).unwrap().pack().unwrap()
        };
        assert_eq!(pack(["a", "b"], 0o644), pack(["b", "a"], 0o664));
        assert_ne!(pack(["a", "b"], 0o644), pack(["a", "b"], 0o755));
    }

    #[test]
    fn follows_links_only_within_the_project_and_ends_in_loops() {
        let dir = tempfile::tempdir().unwrap();
        let (project, conf) = (dir.path().join("shop"), dir.path().join("shop/conf"));
        fs::create_dir_all(&conf).unwrap();
        fs::write(project.join("shared"), "x").unwrap();
        fs::write(dir.path().join("key"), "y").unwrap();
        let with_link = |target: &str| {
            let _may_not_exist = fs::remove_file(conf.join("link"));
            symlink(target, conf.join("link")).unwrap();
            read_tree(&conf, &project)
        };
        assert_eq!(with_link("../shared").unwrap().0[Path::new("link")].content, Some(b"x".to_vec()));
        assert!(
            matches!(with_link("../../key"), Err(FileError::Unreadable(why)) if why.contains("out of the project"))
        );
        assert_eq!(with_link("."), Err(FileError::TooLarge));
        assert_eq!(read_tree(&project.join("none"), &project), Err(FileError::Missing));
    }
}
