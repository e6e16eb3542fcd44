//! The definition of one app while it is built, with the key that each part comes from.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::field::Field;
use super::{Inputs, Place, SECRETS_GROUP};
use platformd_core::domain::{AppId, RunSpec, SECRET_BYTES_MAX, fingerprint};

/// Longest part of a name that is taken from a path or a variable.
const NAME_CHARS_MAX: usize = 40;

pub(super) struct Draft<'a> {
    pub(super) id: AppId,
    pub(super) service: Field<'a>,
    pub(super) inputs: &'a Inputs<'a>,
    /// The definition that the app has now.
    pub(super) current: Option<&'a RunSpec>,
    pub(super) json: Value,
    /// The values of the secrets that the definition brings.
    pub(super) secrets: BTreeMap<String, Vec<u8>>,
    /// The paths of the fields that contain a secret.
    pub(super) hidden_fields: BTreeSet<String>,
    /// Whether the command keeps the value of a secret variable, which an earlier deployment has stored in it.
    pub(super) has_stored_command: bool,
    /// By the paths that violations have.
    origins: BTreeMap<String, Field<'a>>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(id: AppId, service: Field<'a>, inputs: &'a Inputs<'a>) -> Self {
        let (json, current) = (json!({ "id": id }), inputs.cluster.apps.get(&id));
        Self {
            id,
            service,
            inputs,
            current,
            json,
            secrets: BTreeMap::new(),
            hidden_fields: BTreeSet::new(),
            has_stored_command: false,
            origins: BTreeMap::new(),
        }
    }

    /// The last segment of the id.
    pub(super) fn name(&self) -> &str {
        self.id.as_str().rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.json.pointer(path).is_some()
    }

    fn slot(&mut self, path: &str) -> &mut Value {
        path.split('/').skip(1).fold(&mut self.json, entry)
    }

    pub(super) fn set(&mut self, path: &str, value: impl Serialize, origin: Field<'a>) {
        *self.slot(path) = json!(value);
        self.origins.insert(path.to_owned(), origin);
    }

    /// Adds to the map at `path`. `name` may have slashes.
    pub(super) fn insert(&mut self, path: &str, name: &str, value: impl Serialize, origin: Field<'a>) {
        *entry(self.slot(path), name) = json!(value);
        self.origins.insert(format!("{path}/{name}"), origin);
    }

    /// Adds to the list at `path`, and returns the position.
    pub(super) fn push(&mut self, path: &str, value: Value, origin: Field<'a>) -> usize {
        let slot = self.slot(path);
        let mut list = if let Value::Array(list) = slot.take() { list } else { Vec::new() };
        let at = list.len();
        list.push(value);
        *slot = list.into();
        self.origins.insert(format!("{path}({at})"), origin);
        at
    }

    /// Maps are merged, and all other values replaced.
    pub(super) fn merge(&mut self, path: &str, field: Field<'a>) {
        let Some(node) = field.node else { return self.insert(path, field.key, Value::Null, field) };
        let inner = format!("{path}/{}", field.key);
        if node.as_map().is_some() && !field.key.contains('/') && path != "/env" {
            self.origins.entry(inner.clone()).or_insert(field);
            return field.entries().into_iter().for_each(|child| self.merge(&inner, child));
        }
        self.origins.retain(|other, _| !is_below(other, &inner));
        self.insert(path, field.key, node.to_json(), field);
    }

    /// Adds an option of `docker run`.
    pub(super) fn parameter(&mut self, key: &str, value: impl ToString, origin: Field<'a>) {
        self.push("/container/docker/parameters", json!({"key": key, "value": value.to_string()}), origin);
    }

    /// Adds a secret that belongs to this app alone, so that its change restarts no other. Returns its name in the
    /// definition.
    pub(super) fn add_secret(&mut self, kind: &str, name: &str, value: Vec<u8>, origin: Field<'a>) -> String {
        let name = format!("{kind}.{}", plain_name(name));
        let source = self.store_secret(&name, value, origin);
        self.insert("/secrets", &name, json!({ "source": source }), origin);
        name
    }

    /// Returns its name in the cluster.
    pub(super) fn store_secret(&mut self, name: &str, value: Vec<u8>, origin: Field<'a>) -> String {
        if value.len() > SECRET_BYTES_MAX {
            origin.error(format!(
                "is larger than {} KiB, the limit of a secret; shorten it",
                SECRET_BYTES_MAX >> 10
            ));
        }
        let source = format!("{}/{SECRETS_GROUP}/{}/{name}", self.inputs.group, self.name());
        self.secrets.insert(source.clone(), value);
        source
    }

    /// The key that the field at `path` comes from.
    pub(super) fn origin(&self, path: &str) -> Field<'a> {
        find_origin(&self.origins, path).copied().unwrap_or(self.service)
    }

    pub(super) fn places(&self) -> BTreeMap<String, (String, Place)> {
        self.origins.iter().map(|(path, it)| (path.clone(), (it.key.to_owned(), it.place.clone()))).collect()
    }
}

/// What `origins` has for `path`, for its nearest parent, or for its first part.
pub(super) fn find_origin<'m, T>(origins: &'m BTreeMap<String, T>, path: &str) -> Option<&'m T> {
    let parent = origins.iter().rfind(|(other, _)| is_below(path, other));
    let part = || origins.iter().find(|(other, _)| !path.is_empty() && is_below(other, path));
    parent.or_else(part).map(|(_, origin)| origin)
}

pub(super) fn entry<'v>(map: &'v mut Value, name: &str) -> &'v mut Value {
    if !map.is_object() {
        *map = Map::new().into();
    }
    match map {
        Value::Object(map) => map.entry(name).or_insert(Value::Null),
        other => other,
    }
}

fn is_below(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '(']))
}

/// Makes a name for a secret or a directory. Slashes become hyphens. Texts that could not be told apart otherwise get
/// a hash.
pub(super) fn plain_name(text: &str) -> String {
    let is_kept = |it: char| it.is_ascii_alphanumeric() || "._".contains(it);
    let name: String =
        text.chars().take(NAME_CHARS_MAX).map(|it| if is_kept(it) { it } else { '-' }).collect();
    if name.replace('-', "/") == text { name } else { format!("{name}--{:08x}", fingerprint(text) >> 32) }
}
