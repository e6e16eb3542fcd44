//! Writes the persistent volumes of an instance as a tar archive, and creates them from one. All functions block.
//!
//! An archive has one directory per volume, named like its `containerPath`. Owners are numbers. An import also reads
//! gzip, and archives with the content of one directory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use tar::{Archive, Builder, Entry, EntryType, Header};

use super::gzip;
use super::tar_format::{self, SparseFile, incomplete, invalid};
use super::task_dir::{self, PRIVATE, walk};
use super::volume_attributes::{self, Attributes};
use platformd_base::env::fs::{free_bytes, sync_dir};
use platformd_core::domain::validate::project::{DIRECTORY_RULE, is_directory_name};
use platformd_core::domain::{VOLUME_PATHS_MAX, VOLUME_RESERVE_BYTES, format_size};

/// Beside the volumes, the directory of an unfinished import.
pub(crate) const STAGING: &str = ".import";

/// Maximum size of the headers of one entry, which are read into memory.
const HEADER_BYTES_MAX: u64 = 4 << 20;

/// Maximum memory for the directories of an archive, whose modes are set at the end.
const DIRECTORY_BYTES_MAX: usize = 256 << 20;

/// An archive must not bring programs that run as their owner.
pub(crate) const SET_ID_BITS: u32 = 0o6000;

/// Writes all that is below `dir`, except for sockets, pipes and devices. Fails as soon as `is_unused` returns false.
///
/// # Errors
/// After an error the output lacks the end of an archive, so that [`import`] refuses it.
pub fn export(dir: &Path, output: impl Write, is_unused: impl Fn() -> bool) -> io::Result<()> {
    write_archive(dir, output, is_unused, false)
}

/// As [`export`], and keeps hard links and extended attributes.
///
/// # Errors
/// As [`export`].
pub fn export_for_move(dir: &Path, output: impl Write, is_unused: impl Fn() -> bool) -> io::Result<()> {
    write_archive(dir, output, is_unused, true)
}

fn write_archive(
    dir: &Path,
    output: impl Write,
    is_unused: impl Fn() -> bool,
    is_move: bool,
) -> io::Result<()> {
    let first_names = RefCell::new(BTreeMap::new());
    let mut builder = Builder::new(Closable { output, is_closed: false });
    builder.follow_symlinks(false);
    let builder = RefCell::new(builder);
    let check =
        || if is_unused() { Ok(()) } else { Err(io::Error::other("a task has started to use the volume")) };
    let written = walk(dir, |path, metadata| {
        check()?;
        let name = path.strip_prefix(dir).map_err(io::Error::other)?;
        if path == dir || !(metadata.is_dir() || metadata.is_file() || metadata.is_symlink()) {
            return Ok(());
        }
        if is_move && metadata.is_file() && metadata.nlink() > 1 {
            let mut first_names = first_names.borrow_mut();
            let first =
                first_names.entry((metadata.dev(), metadata.ino())).or_insert_with(|| name.to_owned());
            if first != name {
                let mut header = Header::new_gnu();
                header.set_metadata(metadata);
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return builder
                    .borrow_mut()
                    .append_link(&mut header, name, first)
                    .map_err(|error| at(name, &error));
            }
        }
        if is_move {
            let records = volume_attributes::read(path).map_err(|error| at(name, &error))?;
            let records = records.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
            builder.borrow_mut().append_pax_extensions(records)?;
        }
        builder.borrow_mut().append_path_with_name(path, name).map_err(|error| at(name, &error))
    });
    let (written, mut builder) = (written.and_then(|()| check()), builder.into_inner());
    // A builder writes the end of the archive also when it is dropped.
    builder.get_mut().is_closed = written.is_err();
    written?;
    builder.into_inner()?.flush()
}

struct Closable<W> {
    output: W,
    is_closed: bool,
}

impl<W: Write> Write for Closable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { self.output.write(bytes) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Creates `dir` with the content of an archive, completely or not at all. Only one import may run per parent directory.
/// Owners are kept if this process runs as root.
///
/// # Errors
/// `StorageFull` if the disk is too small. Any other kind may be caused by the archive.
pub fn import(dir: &Path, input: impl Read) -> io::Result<()> {
    create(dir, |staging| decompress_and_unpack(staging, input, Layout::Volume))
}

/// As [`import`], for an archive whose top is the content of `directory`.
///
/// # Errors
/// As [`import`].
pub fn import_directory(dir: &Path, directory: &str, input: impl Read) -> io::Result<()> {
    if !is_directory_name(directory) {
        return Err(invalid(&format!("the directory {DIRECTORY_RULE}")));
    }
    create(dir, |staging| {
        let root = staging.join(directory);
        fs::create_dir(&root)?;
        // The mode of a new directory of a project, for an archive without the entry `.`.
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        decompress_and_unpack(&root, input, Layout::Directory)
    })
}

/// What the top of an archive stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Volume,
    Directory,
}

fn create(dir: &Path, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let parent = dir.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let staging = parent.join(STAGING);
    task_dir::remove(&staging).map_err(io::Error::other)?;
    fs::DirBuilder::new().recursive(true).mode(0o711).create(parent)?;
    fs::DirBuilder::new().mode(PRIVATE).create(&staging)?;
    let imported = fill(&staging).and_then(|()| {
        rustix::fs::syncfs(File::open(&staging)?)?;
        fs::rename(&staging, dir)?;
        sync_dir(parent)
    });
    if imported.is_err() {
        let _ = task_dir::remove(&staging);
    }
    imported
}

fn decompress_and_unpack(root: &Path, mut input: impl Read, layout: Layout) -> io::Result<()> {
    let mut start = Vec::new();
    input.by_ref().take(gzip::MAGIC.len() as u64).read_to_end(&mut start)?;
    let mut input = start.as_slice().chain(input);
    if start != gzip::MAGIC {
        return unpack(root, &mut input, layout);
    }
    unpack(root, &mut gzip::GzipReader::new(BufReader::new(input)), layout)
}

/// Fails at the end of the input, which a reader of a complete archive never reaches.
struct Input<'a, R> {
    input: R,
    bytes_left: &'a Cell<u64>,
}

impl<R: Read> Read for Input<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(incomplete());
        }
        let left = self.bytes_left.get().checked_sub(count as u64);
        self.bytes_left.set(left.ok_or_else(|| invalid("an entry has more than 4 MiB of headers"))?);
        Ok(count)
    }
}

struct Directory {
    path: PathBuf,
    mode: u32,
    owner: (u32, u32),
    attributes: Attributes,
}

fn unpack(root: &Path, input: &mut dyn Read, layout: Layout) -> io::Result<()> {
    let is_root = rustix::process::geteuid().is_root();
    let bytes_left = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(Input { input, bytes_left: &bytes_left });
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(is_root);
    archive.set_mask(SET_ID_BITS);
    archive.set_overwrite(false);
    let (mut directories, mut directory_bytes) = (Vec::new(), 0);
    for entry in archive.entries()? {
        let mut entry = entry.map_err(|error| match error.kind() {
            // These come from the input, and name their cause.
            io::ErrorKind::InvalidData => error,
            _ => invalid(&format!(
                "expected an uncompressed tar archive, or one packed with gzip: {:.200}",
                error.to_string()
            )),
        })?;
        bytes_left.set(u64::MAX);
        let name = entry.path()?.into_owned();
        let sparse = tar_format::examine(&mut entry).map_err(|error| at(&name, &error))?;
        let name = sparse.as_ref().map_or(name, |it| it.name.clone());
        if let Some(directory) =
            unpack_entry(root, &name, &mut entry, sparse, layout).map_err(|error| at(&name, &error))?
        {
            directory_bytes += size_of::<Directory>() + directory.path.as_os_str().len();
            directory_bytes +=
                directory.attributes.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            if directory_bytes > DIRECTORY_BYTES_MAX {
                return Err(invalid("the archive has too many directories"));
            }
            directories.push(directory);
        }
        bytes_left.set(HEADER_BYTES_MAX);
    }
    tar_format::read_end(archive.into_inner().input)?;
    if layout == Layout::Directory {
        check_content(root, &directories)?;
    } else if !(1..=VOLUME_PATHS_MAX).contains(&fs::read_dir(root)?.count()) {
        return Err(invalid(&format!(
            "expected 1 to {VOLUME_PATHS_MAX} directories at the top of the archive"
        )));
    }
    // Children first, since a mode may forbid access to them.
    directories.sort_by(|a, b| b.path.cmp(&a.path));
    for Directory { path, mode, owner: (user, group), attributes } in directories {
        volume_attributes::write(&path, &attributes)?;
        if is_root {
            lchown(&path, Some(user), Some(group))?;
        }
        fs::set_permissions(&path, Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Refuses the two mistakes after which an app would find no data, and start empty.
fn check_content(root: &Path, directories: &[Directory]) -> io::Result<()> {
    let top = fs::read_dir(root)?.take(2).collect::<io::Result<Vec<_>>>()?;
    let has_root_entry = directories.iter().any(|it| it.path == root);
    match top.as_slice() {
        [] => Err(invalid("the archive is empty; check the name of the volume that it was made from")),
        [only] if !has_root_entry && only.file_type()?.is_dir() => Err(invalid(&format!(
            "the archive has the directory {:?} instead of its content; create it with 'tar -C DIRECTORY -c .'",
            only.file_name()
        ))),
        _ => Ok(()),
    }
}

/// Returns a directory whose mode and owner are still to be set.
fn unpack_entry(
    root: &Path,
    name: &Path,
    entry: &mut Entry<'_, impl Read>,
    sparse: Option<SparseFile>,
    layout: Layout,
) -> io::Result<Option<Directory>> {
    let (kind, path) = (entry.header().entry_type(), resolve(root, name)?);
    match kind {
        EntryType::XGlobalHeader => return Ok(None),
        EntryType::Directory if path == root && layout == Layout::Volume => return Ok(None),
        EntryType::Directory => {
            fs::create_dir_all(&path)?;
            let attributes = volume_attributes::of_entry(entry)?;
            let header = entry.header();
            let owner = owner(header)?;
            return Ok(Some(Directory { path, mode: header.mode()? & 0o7777, owner, attributes }));
        }
        // Tasks get what is at the top, so a link there would give them a directory of the host.
        _ if path == root || (layout == Layout::Volume && path.parent() == Some(root)) => {
            return Err(invalid(
                "expected only directories at the top, one for each containerPath; pass --directory if this is the content of one",
            ));
        }
        EntryType::Link => drop(resolve(root, &entry.link_name()?.unwrap_or_default())?),
        EntryType::Symlink | EntryType::GNUSparse | EntryType::Regular | EntryType::Continuous => {}
        _ => return Err(invalid("expected a file, a directory or a link")),
    }
    // The size of a sparse file includes its holes.
    let bytes = if kind == EntryType::GNUSparse { entry.header().entry_size()? } else { entry.size() };
    let (needed, free) = (bytes.saturating_add(VOLUME_RESERVE_BYTES), free_bytes(root)?);
    if needed > free {
        let (needed, free) = (format_size(needed), format_size(free));
        let text = format!(
            "the disk has too little free space ({needed} needed, {free} left); free some, or use another agent"
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    let attributes = volume_attributes::of_entry(entry)?;
    match sparse {
        Some(sparse) => unpack_sparse(&path, &sparse, entry)?,
        None => drop(entry.unpack_in(root)?),
    }
    volume_attributes::write(&path, &attributes).map(|()| None)
}

fn unpack_sparse(path: &Path, sparse: &SparseFile, entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
    fs::create_dir_all(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    let file = File::create_new(path)?;
    sparse.write(entry, &file)?;
    let header = entry.header();
    if rustix::process::geteuid().is_root() {
        let (user, group) = owner(header)?;
        lchown(path, Some(user), Some(group))?;
    }
    file.set_permissions(Permissions::from_mode(header.mode()? & 0o7777 & !SET_ID_BITS))?;
    let modified = header.mtime().ok().and_then(|it| UNIX_EPOCH.checked_add(Duration::from_secs(it)));
    modified.map_or(Ok(()), |time| file.set_modified(time))
}

fn owner(header: &Header) -> io::Result<(u32, u32)> {
    let id = |id: u64| u32::try_from(id).map_err(|_| invalid("the id of its owner is too large"));
    Ok((id(header.uid()?)?, id(header.gid()?)?))
}

/// The path of an entry below `root`. Refuses names that leave it or pass through a link.
fn resolve(root: &Path, name: &Path) -> io::Result<PathBuf> {
    let mut path = root.to_owned();
    for component in name.components() {
        match component {
            Component::CurDir => {}
            Component::Normal(part) => path.push(part),
            _ => return Err(invalid("expected a relative path without '..'")),
        }
        if path.is_symlink() {
            return Err(invalid("its path contains a symbolic link"));
        }
    }
    Ok(path)
}

/// Names the entry, and the first cause of the error.
fn at(name: &Path, error: &io::Error) -> io::Error {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    io::Error::new(error.kind(), format!("{:.200}: {cause:.200}", format!("{name:?}")))
}
