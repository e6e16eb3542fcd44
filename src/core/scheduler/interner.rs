//! Maps strings to consecutive ids, starting at 0.

use super::hash_map::FixedHashMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Interner {
    ids: FixedHashMap<String, u32>,
}

impl Interner {
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn get(&self, text: &str) -> Option<u32> {
        self.ids.get(text).copied()
    }

    pub(super) fn intern(&mut self, text: &str) -> u32 {
        if let Some(known) = self.get(text) {
            return known;
        }
        let id = u32::try_from(self.len()).unwrap_or(u32::MAX);
        self.ids.insert(text.to_owned(), id);
        id
    }
}
