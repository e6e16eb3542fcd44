//! A loaded Compose project: what `docker compose config` prints, with the place of each value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;

use super::problems::Place;

/// What the user selects.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Files in the order of merging, `-` for the standard input, or one directory.
    pub files: Vec<PathBuf>,
    pub name: Option<String>,
    pub profiles: Vec<String>,
    /// They replace `.env`.
    pub env_files: Vec<PathBuf>,
    /// The caller's variables.
    pub environment: BTreeMap<String, String>,
}

pub struct Project {
    pub name: String,
    /// Whether nothing but the directory's name gave the name.
    pub is_named_by_directory: bool,
    /// The absolute directory of the first file.
    pub directory: PathBuf,
    /// The caller's variables, and below them those of `.env`.
    pub environment: BTreeMap<String, String>,
    /// The top-level map, with the enabled services only. Everything is in the long syntax, and paths are absolute.
    pub root: Node,
    /// The services of the profiles that are not enabled.
    pub disabled_services: BTreeSet<String>,
    /// Those of its paths that were written as relative ones.
    pub relative_paths: BTreeSet<PathBuf>,
    /// The texts in which a variable was not set. A line may have several values.
    pub incomplete_values: BTreeSet<(Place, String)>,
    /// In the order in which they were made.
    pub substitutions: Vec<Substitution>,
}

/// A text into which the values of variables were inserted. It has no `Debug`, since they may be secret.
pub struct Substitution {
    pub place: Place,
    pub result: String,
    pub variables: BTreeMap<String, String>,
    /// In the order of `result`.
    pub insertions: Vec<Insertion>,
}

/// The place of a variable's value in a text.
pub struct Insertion {
    pub name: String,
    /// Empty if it is not set.
    pub range: Range<usize>,
    pub is_set: bool,
}

/// The place of a map's value is the line of its key.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub value: Value,
    pub place: Place,
    /// The position in [`Project::substitutions`], if it was written as a text with variables.
    pub substitution: Option<usize>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Number(serde_json::Number),
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

impl Node {
    /// `None` also for null, and if this is no map.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.as_map()?.get(key).filter(|node| node.value != Value::Null)
    }

    pub fn as_map(&self) -> Option<&BTreeMap<String, Self>> {
        if let Value::Map(map) = &self.value { Some(map) } else { None }
    }

    pub fn as_list(&self) -> Option<&[Self]> {
        if let Value::List(list) = &self.value { Some(list) } else { None }
    }

    /// The text of any scalar but null.
    pub fn to_text(&self) -> Option<String> {
        match &self.value {
            Value::Bool(flag) => Some(flag.to_string()),
            Value::Number(number) => Some(number.to_string()),
            Value::Text(text) => Some(text.clone()),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    pub fn to_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Bool(flag) => (*flag).into(),
            Value::Number(number) => number.clone().into(),
            Value::Text(text) => text.as_str().into(),
            Value::List(list) => list.iter().map(Self::to_json).collect(),
            Value::Map(map) => map.iter().map(|(key, node)| (key.clone(), node.to_json())).collect(),
        }
    }
}
