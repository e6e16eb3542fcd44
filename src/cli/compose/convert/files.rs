//! Reads the files that services mount, and packs them so that equal content gives equal bytes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use platformd_core::domain::SECRET_BYTES_MAX;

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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub mode: u32,
    /// `None` for a directory.
    pub content: Option<Vec<u8>>,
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
    let unreadable =
        |at: &Path, why: &dyn std::fmt::Display| FileError::Unreadable(format!("{}: {why}", at.display()));
    let top = path.canonicalize().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => FileError::Missing,
        _ => unreadable(path, &error),
    })?;
    let project = project.canonicalize().unwrap_or_else(|_| top.clone());
    let (mut tree, mut pending, mut bytes_left) =
        (Tree::default(), vec![(PathBuf::new(), top.clone())], BYTES_MAX);
    while let Some((name, found)) = pending.pop() {
        let failed = |error: io::Error| unreadable(&found, &error);
        let real = found.canonicalize().map_err(failed)?;
        if !real.starts_with(&top) && !real.starts_with(&project) {
            return Err(unreadable(&found, &"it is a link that leads out of the project"));
        }
        let metadata = real.metadata().map_err(failed)?;
        let mut content = None;
        if metadata.is_dir() {
            for entry in fs::read_dir(&real).map_err(failed)?.take(ENTRIES_MAX) {
                let entry = entry.map_err(failed)?;
                pending.push((name.join(entry.file_name()), entry.path()));
            }
        } else if metadata.is_file() {
            let mut file = fs::File::open(&real).map_err(failed)?.take(bytes_left + 1);
            let count = file.read_to_end(content.insert(Vec::new())).map_err(failed)?;
            bytes_left = bytes_left.checked_sub(count as u64).ok_or(FileError::TooLarge)?;
        } else {
            return Err(unreadable(&found, &"it is neither a file nor a directory"));
        }
        // The mount is read-only, and the bits for writing differ between checkouts.
        tree.0.insert(name, Entry { mode: metadata.permissions().mode() & 0o755, content });
        if tree.0.len() + pending.len() > ENTRIES_MAX {
            return Err(FileError::TooLarge);
        }
    }
    Ok(tree)
}

impl Tree {
    pub fn of_file(content: Vec<u8>, mode: u32) -> Self {
        Self(BTreeMap::from([(PathBuf::new(), Entry { mode, content: Some(content) })]))
    }

    /// `None` for a directory.
    pub(super) fn file(&self) -> Option<&[u8]> {
        self.0.get(Path::new(""))?.content.as_deref()
    }

    pub(super) fn is_empty_directory(&self) -> bool {
        let is_placeholder = |path: &Path| PLACEHOLDERS.iter().any(|name| path.ends_with(name));
        self.0.iter().all(|(path, entry)| entry.content.is_none() || is_placeholder(path))
    }

    pub(super) fn is_readable_by_all(&self) -> bool {
        self.0.values().all(|entry| entry.mode & 0o004 != 0)
    }

    /// The engine cannot create the place for another mount in a read-only directory.
    pub(super) fn add_mount_point(&mut self, path: &Path, is_file: bool) {
        for (depth, part) in path.ancestors().enumerate() {
            let content = (is_file && depth == 0).then(Vec::new);
            self.0.entry(part.to_owned()).or_insert(Entry { mode: 0o755, content });
        }
    }

    /// A tar.gz without times and owners. `None` if it is too large for a secret.
    pub(super) fn pack(&self) -> Option<Vec<u8>> {
        let mut builder =
            tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best()));
        for (path, Entry { mode, content }) in &self.0 {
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
            builder.append_data(&mut header, name, bytes).ok()?;
        }
        builder.into_inner().ok()?.finish().ok().filter(|packed| packed.len() <= SECRET_BYTES_MAX)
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
