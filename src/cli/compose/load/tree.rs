//! Builds and changes trees of [`Node`]s, and tidies paths.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::compose::problems::Place;
use crate::compose::project::{Node, Value};

pub(super) type Map = BTreeMap<String, Node>;

impl Node {
    pub(super) fn at(place: &Place, value: Value) -> Self {
        Self { value, place: place.clone(), substitution: None }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub(super) fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    pub(super) fn is(&self, key: &str, flag: bool) -> bool {
        self.get(key).is_some_and(|node| node.value == Value::Bool(flag))
    }

    /// The items of the list at `key`, if there is one.
    pub(super) fn items_of(&self, key: &str) -> &[Self] {
        self.get(key).and_then(Self::as_list).unwrap_or_default()
    }

    /// The entries of the map at `key`, if there is one.
    pub(super) fn entries_of<'a>(
        &'a self,
        key: &str,
    ) -> impl Iterator<Item = (&'a String, &'a Self)> + use<'a> {
        self.get(key).and_then(Self::as_map).into_iter().flatten()
    }

    pub(super) fn map_mut(&mut self) -> Option<&mut Map> {
        if let Value::Map(map) = &mut self.value { Some(map) } else { None }
    }

    pub(super) fn child_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.map_mut()?.get_mut(key)
    }

    /// Removes an entry. `None` also for null.
    pub(super) fn take_out(&mut self, key: &str) -> Option<Self> {
        self.map_mut()?.remove(key).filter(|node| node.value != Value::Null)
    }

    /// The entry at `key`, which gets `value` if it is missing or null. Null itself becomes a map.
    pub(super) fn or_insert(&mut self, key: &str, value: Value) -> Option<&mut Self> {
        if self.value == Value::Null {
            self.value = empty_map();
        }
        let null = Self::at(&self.place, Value::Null);
        let entry = self.map_mut()?.entry(key.to_owned()).or_insert(null);
        if entry.value == Value::Null {
            entry.value = value;
        }
        Some(entry)
    }

    /// Visits what matches a pattern such as `ports.*.target`, apart from null.
    pub(super) fn visit(&mut self, pattern: &str, visitor: &mut dyn FnMut(&mut Self)) {
        self.retain(pattern, &mut |node| {
            visitor(node);
            Some(())
        });
    }

    /// As [`Self::visit`], and removes what the visitor answers with `None`.
    pub(super) fn retain(&mut self, pattern: &str, visitor: &mut dyn FnMut(&mut Self) -> Option<()>) {
        let (first, rest) = pattern.split_once('.').unwrap_or((pattern, ""));
        let mut keeps = |node: &mut Self| {
            if !rest.is_empty() {
                node.retain(rest, visitor);
                return true;
            }
            node.value == Value::Null || visitor(node).is_some()
        };
        match &mut self.value {
            Value::List(items) if first == "*" => items.retain_mut(keeps),
            Value::Map(map) if first == "*" => map.retain(|_, node| keeps(node)),
            Value::Map(map) => {
                let is_refused = map.get_mut(first).is_some_and(|node| !keeps(node));
                if is_refused {
                    map.remove(first);
                }
            }
            _ => {}
        }
    }
}

pub(super) fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

pub(super) fn empty_map() -> Value {
    Value::Map(Map::new())
}

pub(super) fn map<'a>(place: &Place, entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    Value::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), Node::at(place, value))).collect())
}

pub(super) fn list(place: &Place, items: impl IntoIterator<Item = Value>) -> Value {
    Value::List(items.into_iter().map(|value| Node::at(place, value)).collect())
}

/// Removes `.` and `..` from an absolute path. Like Compose, it does not look for links.
pub(super) fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(cleaned.pop()),
            _ => cleaned.push(part),
        }
    }
    cleaned
}

pub(super) fn parent(path: &Path) -> PathBuf {
    path.parent().unwrap_or(path).to_owned()
}
