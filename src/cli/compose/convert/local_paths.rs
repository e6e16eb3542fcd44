//! Decides whether a mounted path of the caller's machine is data in the project's volume, or a read-only copy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use super::draft::{Draft, plain_name};
use super::field::Field;
use super::files::{FileError, Tree};
use super::mounts::{Source, data_advice, is_docker_socket, volume_owners, warn_about_link};
use super::{EXTENSION, Inputs};
use platformd_core::domain::container::seed::Seed;
use platformd_core::domain::{AppId, RunSpec};

/// Begins the name of a secret with a copy that has no content, and whose path may therefore be missing later.
pub(super) const BLANK_KIND: &str = "empty";

/// The relative mounts of all services, since they must agree on what a path is.
pub(super) struct LocalPaths<'a> {
    uses: BTreeMap<PathBuf, Vec<PathUse<'a>>>,
    /// The paths that have become data so far.
    directories: BTreeSet<PathBuf>,
}

struct PathUse<'a> {
    service: Field<'a>,
    can_write: bool,
    /// The service has a copy now, or could not mount the project's volume.
    needs_copy: bool,
}

impl<'a> LocalPaths<'a> {
    pub(super) fn new(root: Field<'a>, ids: &BTreeMap<&str, AppId>, inputs: &Inputs) -> Self {
        let mut uses: BTreeMap<PathBuf, Vec<PathUse>> = BTreeMap::new();
        for (name, id) in ids {
            let service = root.get("services").get(name);
            let can_have_data = can_have_data(root, service);
            for (owner, is_read_only) in volume_owners(root, service) {
                for item in owner.get("volumes").items() {
                    let Some(path) = local_path(item, inputs) else { continue };
                    let target = item.get("target").text().unwrap_or_default();
                    let needs_copy = !can_have_data || has_copy(inputs.cluster.apps.get(id), &target);
                    let can_write = !is_read_only && !item.get("read_only").flag();
                    uses.entry(path).or_default().push(PathUse { service, can_write, needs_copy });
                }
            }
        }
        Self { uses, directories: BTreeSet::new() }
    }

    fn uses(&self, path: &Path) -> impl Iterator<Item = &PathUse<'a>> {
        self.uses.get(path).into_iter().flatten()
    }

    /// Empty files and READMEs stay copies where data would restart a service, or be refused.
    fn can_become_data(&self, path: &Path, tree: &Tree, inputs: &Inputs) -> bool {
        let may_be_data = |other: &PathBuf| {
            inputs.cluster.directories.contains_key(&directory_name(other, inputs))
                || (inputs.read)(other)
                    .map_or_else(|error| error == FileError::Missing, |tree| tree.is_blank())
        };
        tree.is_empty_directory()
            || tree.to_seed().is_some()
                && self.uses(path).all(|it| !it.needs_copy)
                && !self.uses.keys().filter(|other| is_nested(other, path)).any(may_be_data)
    }

    fn share(&self, path: &Path, mut seed: Seed) -> Seed {
        let numeric_user = |it: &PathUse| {
            let user = it.service.get("user").text().filter(|_| it.can_write)?;
            let (uid, gid) = user.split_once(':').unwrap_or((&user, "0"));
            Some((uid.parse().ok().filter(|uid| *uid != 0)?, gid.parse().unwrap_or(0)))
        };
        // Without its capabilities, root can write only what it owns.
        if self.uses(path).any(|it| it.can_write && it.service.get("cap_drop").is_set()) {
            (seed.uid, seed.gid) = (0, 0);
        }
        (seed.uid, seed.gid) = self.uses(path).find_map(numeric_user).unwrap_or((seed.uid, seed.gid));
        // Their images may have different users, and any of them may start first.
        if self.uses(path).count() > 1 {
            seed.entries
                .values_mut()
                .filter(|entry| entry.mode & 0o004 != 0)
                .for_each(|entry| entry.mode |= 0o222);
        }
        seed
    }
}

impl<'a> Draft<'a> {
    pub(super) fn read_local(
        &self,
        path: &Path,
        target: &str,
        item: Field<'a>,
        paths: &mut LocalPaths<'a>,
    ) -> Option<Source> {
        let Inputs { project, cluster, read, .. } = self.inputs;
        let (name, found) = (directory_name(path, self.inputs), read(path));
        let (had_files, file_name) = (has_copy(self.current, target), format!("{name}.file"));
        let may_be_written = paths.uses(path).any(|it| it.can_write);
        // The volume may have a directory for a file that was missing at first.
        let is_late_file = !may_be_written
            && found.as_ref().is_ok_and(|tree| tree.file().is_some())
            && (had_files || self.current.is_none_or(|it| !it.writes_project_data()));
        let shown = relative_path(path, &project.directory).display().to_string();
        let (name, seed) = if cluster.directories.contains_key(&name) && !is_late_file {
            self.keep_data(name, &Tree::of_directory(), found, (item, &shown))
        } else if cluster.directories.contains_key(&file_name) {
            self.keep_data(file_name, &Tree::of_file(Vec::new(), 0o644), found, (item, &shown))
        } else {
            warn_about_link(path, &project.directory, item);
            let tree = match found {
                Ok(tree) => tree,
                Err(FileError::Missing) => missing_tree(path, item, &shown, had_files)?,
                Err(FileError::TooLarge) => return Some(Source::Copy(path.to_owned(), None)),
                Err(FileError::Unreadable(why)) => {
                    // A large tree keeps its links, so they need not lead anywhere.
                    let is_large = (self.inputs.read_large)(path).is_ok_and(|tree| tree.pack().is_none());
                    if !is_large {
                        item.error(format!("cannot read {why}; {}", data_advice(self.inputs)));
                    }
                    return is_large.then(|| Source::Copy(path.to_owned(), None));
                }
            };
            if tree.is_blank() && !had_files && !may_be_written && tree.pack().is_some() {
                return Some(Source::Blank(tree));
            }
            // A directory whose last file was deleted stays a copy, and does not bind the service to an agent.
            if had_files || !may_be_written || !paths.can_become_data(path, &tree, self.inputs) {
                return Some(Source::Copy(path.to_owned(), Some(tree)));
            }
            let seed = tree.to_seed().or_else(|| {
                item.warn(format!(
                    "{shown} has too many placeholders, so it starts empty; create them in the entrypoint"
                ));
                Tree::of_directory().to_seed()
            });
            let seed = seed.map(|seed| paths.share(path, seed));
            (if tree.file().is_some() { file_name } else { name }, seed)
        };
        if let Some(other) = paths.directories.iter().find(|other| is_nested(other, path)) {
            item.error(format!(
                "{shown} and {} would become separate directories, although one is in the other; mount the same path in both places",
                relative_path(other, &project.directory).display()
            ));
        }
        paths.directories.insert(path.to_owned());
        Some(Source::Directory(name, seed))
    }

    /// Data stays where it is, whatever this machine has at the path. So does its seed, since a change would restart the
    /// service. `empty` tells whether the data is a file.
    fn keep_data(
        &self,
        name: String,
        empty: &Tree,
        found: Result<Tree, FileError>,
        (item, shown): (Field, &str),
    ) -> (String, Option<Seed>) {
        let cluster = self.inputs.cluster;
        let (is_file, local) = (empty.file().is_some(), found.as_ref().ok().and_then(Tree::to_seed));
        let mut mounts =
            self.current.into_iter().chain(cluster.apps.values()).flat_map(RunSpec::project_volumes);
        let seed = match mounts.find(|(directory, _)| *directory == name) {
            Some((_, volume)) => volume.seed.clone(),
            None => local.clone().filter(|seed| seed.is_file() == is_file).or_else(|| empty.to_seed()),
        };
        let is_sent = |local: Seed| {
            local.entries.iter().all(|(path, entry)| match &seed {
                Some(seed) => seed.entries.get(path).is_some_and(|sent| sent.text == entry.text),
                None => path.is_empty() || path.starts_with('.'),
            })
        };
        if found != Err(FileError::Missing) && !local.is_some_and(is_sent) {
            item.warn(format!(
                "the files in {shown} are not sent, since it is data in the project's volume; to send a copy instead, rename it"
            ));
        }
        (name, seed)
    }
}

fn missing_tree(path: &Path, item: Field, shown: &str, had_files: bool) -> Option<Tree> {
    if had_files || item.get("bind").get("create_host_path").optional_flag() == Some(false) {
        item.error(format!("{shown} does not exist; restore it, or remove the mount"));
        return None;
    }
    if path.extension().is_some_and(|it| it != "d") {
        item.warn(format!(
            "{shown} does not exist, so it becomes an empty directory; create it if it is a file"
        ));
    }
    Some(Tree::of_directory())
}

/// `None` for a volume, and for a path of the agent.
pub(super) fn local_path(item: Field, Inputs { project, .. }: &Inputs) -> Option<PathBuf> {
    let path = PathBuf::from(item.get("source").text().filter(|_| item.get("type").is("bind"))?);
    let is_inside = path.starts_with(&project.directory) && project.directory.parent().is_some();
    (!is_docker_socket(item) && (is_inside || project.relative_paths.contains(&path))).then_some(path)
}

fn has_copy(spec: Option<&RunSpec>, target: &str) -> bool {
    let mut volumes = spec.iter().flat_map(|it| &it.container).flat_map(|it| &it.volumes);
    let volume = volumes.find(|it| Path::new(&it.container_path) == Path::new(target));
    volume.is_some_and(|it| {
        it.image.is_some()
            || it.unpack && it.secret.as_ref().is_some_and(|name| !name.starts_with(BLANK_KIND))
    })
}

fn can_have_data(root: Field, service: Field) -> bool {
    let is_per_instance = |item: Field| {
        item.get("source")
            .text()
            .is_some_and(|key| root.get("volumes").get(&key).get(EXTENSION).get("perInstance").flag())
    };
    let (own, upgrade) = (service.get(EXTENSION), service.get(EXTENSION).get("upgradeStrategy"));
    let obstacles = [
        upgrade.get("canary"),
        upgrade.get("minimumHealthCapacity"),
        own.get("unreachableStrategy"),
        own.get("placement").get("everyAgent"),
    ];
    !service.get("deploy").get("mode").is("global")
        && !service.get("volumes").items().into_iter().any(is_per_instance)
        && !obstacles.into_iter().any(Field::is_set)
}

fn is_nested(one: &Path, other: &Path) -> bool {
    one != other && (one.starts_with(other) || other.starts_with(one))
}

fn directory_name(path: &Path, inputs: &Inputs) -> String {
    format!("local-{}", plain_name(&relative_path(path, &inputs.project.directory).to_string_lossy()))
}

/// The same wherever the project is checked out.
fn relative_path(path: &Path, base: &Path) -> PathBuf {
    let shared = path.components().zip(base.components()).take_while(|(a, b)| a == b).count();
    base.components()
        .skip(shared)
        .map(|_| Component::ParentDir)
        .chain(path.components().skip(shared))
        .collect()
}
