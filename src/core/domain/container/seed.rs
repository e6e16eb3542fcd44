//! What a new directory of a project's volume starts with, and the limits of files that are stored like images.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const ENTRIES_MAX: usize = 256;
const BYTES_MAX: usize = 32 << 10;
pub const SEED_RULE: &str = "must have the entry \"\", and at most 256 entries with 32 KiB, each with a mode up to 511 and \
    a relative path whose directory is an entry, too";

/// The files of a volume with `image`, without compression.
pub const STORED_TREE_BYTES_MAX: u64 = 100 << 20;
pub const STORED_TREE_ENTRIES_MAX: usize = 65_536;

/// The API has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seed {
    /// The owner, unless the first container can write there and has another user than root.
    pub uid: u32,
    pub gid: u32,
    /// By relative path. That of the mount itself is empty.
    pub entries: BTreeMap<String, SeedEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedEntry {
    pub mode: u32,
    /// `None` for a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

impl Seed {
    /// Whether the container gets a single file, which the directory holds.
    pub fn is_file(&self) -> bool {
        self.entries.get("").is_some_and(|top| top.text.is_some())
    }

    pub fn is_valid(&self) -> bool {
        let is_placed = |path: &str| {
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            path.split('/').all(|part| !["", ".", ".."].contains(&part) && !part.contains('\0'))
                && self.entries.get(parent).is_some_and(|parent| parent.text.is_none())
        };
        let sizes =
            self.entries.iter().map(|(path, entry)| path.len() + entry.text.as_ref().map_or(0, String::len));
        (1..=ENTRIES_MAX).contains(&self.entries.len())
            && sizes.sum::<usize>() <= BYTES_MAX
            && self
                .entries
                .iter()
                .all(|(path, entry)| entry.mode <= 0o777 && (path.is_empty() || is_placed(path)))
    }
}
