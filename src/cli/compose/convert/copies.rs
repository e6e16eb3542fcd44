//! Mounts read-only copies of files: small ones as secrets, and large ones as images with one layer.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::SECRETS_GROUP;
use super::draft::Draft;
use super::field::Field;
use super::files::{FileError, Tree};
use super::mounts::data_advice;
use platformd_core::domain::container::seed::{STORED_TREE_BYTES_MAX, STORED_TREE_ENTRIES_MAX};
use platformd_core::domain::{AppId, Architecture, Digest, SECRET_BYTES_MAX, StoredImageName};

/// They are all in memory.
const STORED_TREES_MAX: usize = 16;

/// Programs only read such files, so a missing `:ro` deserves no warning.
const READ_EXTENSIONS: [&str; 8] = ["cnf", "conf", "crt", "key", "pem", "sh", "sql", "template"];

/// The mounts below a copy, each with whether it is a file.
pub(super) type MountPoints = Vec<(PathBuf, bool)>;

/// By the path that each was read from.
pub type StoredTrees = BTreeMap<(PathBuf, MountPoints), StoredTree>;

pub struct StoredTree {
    /// That of its image.
    pub path: AppId,
    pub config: String,
    /// A tar archive.
    pub layer: Vec<u8>,
    is_readable_by_all: bool,
}

pub(super) struct CopyMount<'a, 't> {
    pub(super) target: &'t str,
    pub(super) is_read_only: bool,
    pub(super) points: MountPoints,
    pub(super) origin: Field<'a>,
}

impl CopyMount<'_, '_> {
    fn warn_about_access(&self, is_file: bool, is_readable_by_all: bool) {
        let target = self.target;
        let is_configuration = target.contains("/etc/")
            || target.rsplit_once('.').is_some_and(|(_, it)| READ_EXTENSIONS.contains(&it));
        if !(self.is_read_only || is_file && is_configuration || target.starts_with("/docker-entrypoint")) {
            self.origin.warn(format!(
                "{target} is a read-only copy of your files; add ':ro', or use a named volume if the service writes there"
            ));
        }
        if !is_readable_by_all {
            self.origin.warn(format!(
                "{target} belongs to the container's user, and its mode keeps others out; if the service switches to another user, run 'chmod -R a+rX' on it"
            ));
        }
    }
}

impl<'a> Draft<'a> {
    /// Returns the volume, or `None` if the files are too large.
    pub(super) fn copy_as_secret(
        &mut self,
        kind: &str,
        mut tree: Tree,
        mount: &CopyMount<'a, '_>,
    ) -> Option<Value> {
        mount.points.iter().for_each(|(path, is_file)| tree.add_mount_point(path, *is_file));
        let secret = self.add_secret(kind, mount.target.trim_start_matches('/'), tree.pack()?, mount.origin);
        mount.warn_about_access(tree.file().is_some(), tree.is_readable_by_all());
        Some(json!({"containerPath": mount.target, "secret": secret, "unpack": true}))
    }

    /// Returns the volume, or the text of an error.
    pub(super) fn copy_as_image(
        &self,
        path: PathBuf,
        mount: &CopyMount,
        trees: &mut StoredTrees,
    ) -> Result<Value, String> {
        let key = (path, mount.points.clone());
        let tree = match trees.remove(&key) {
            Some(tree) => tree,
            None if trees.len() < STORED_TREES_MAX => self.read_stored_tree(&key.0, mount)?,
            None => {
                return Err(format!(
                    "the project has more than {STORED_TREES_MAX} large mounts; put some into the images"
                ));
            }
        };
        let tree = trees.entry(key).or_insert(tree);
        let name = StoredImageName::new(&tree.path, Architecture::Amd64, Digest::of(tree.config.as_bytes()))?;
        mount.origin.warn(format!(
            "{} has more than {} KiB, so it is stored like an image: neither encrypted nor backed up; keep passwords and data out of it",
            mount.target,
            SECRET_BYTES_MAX >> 10
        ));
        mount.warn_about_access(false, tree.is_readable_by_all);
        Ok(json!({"containerPath": mount.target, "mode": "RO", "image": name.to_string()}))
    }

    fn read_stored_tree(&self, path: &Path, mount: &CopyMount) -> Result<StoredTree, String> {
        let advice = data_advice(self.inputs);
        let mut tree = (self.inputs.read_large)(path).map_err(|error| match error {
            FileError::Missing => format!("{} no longer exists; restore it", path.display()),
            FileError::Unreadable(why) => format!("cannot read {why}; {advice}"),
            FileError::TooLarge => format!(
                "the files have more than {} MiB or {STORED_TREE_ENTRIES_MAX} entries; put them into the image, or {advice}",
                STORED_TREE_BYTES_MAX >> 20
            ),
        })?;
        mount.points.iter().for_each(|(path, is_file)| tree.add_mount_point(path, *is_file));
        let layer = tree.write_tar(Vec::new()).map_err(|error| format!("cannot pack the files: {error}"))?;
        // No engine gets this image, so the architecture has no effect.
        let config = json!({"architecture": "amd64", "os": "linux", "rootfs": {"diff_ids": [Digest::of(&layer)], "type": "layers"}});
        let path =
            AppId::resolve(SECRETS_GROUP, self.inputs.group.as_str()).map_err(|error| error.to_string())?;
        Ok(StoredTree {
            path,
            config: config.to_string(),
            layer,
            is_readable_by_all: tree.is_readable_by_all(),
        })
    }
}
