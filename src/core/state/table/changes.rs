//! Finds the rows that were added, removed or rewritten between two versions of a table.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{Leaf, Page, Table};

/// A row that was added, removed or rewritten, even with equal content.
#[derive(Debug)]
pub struct Change<'a, K, V> {
    pub key: &'a K,
    /// `None` for a new row.
    pub before: Option<&'a Arc<V>>,
    /// `None` for a removed row.
    pub after: Option<&'a Arc<V>>,
}

/// A position in a table.
struct Cursor<'a, K, V> {
    /// The current page and those after it.
    pages: &'a [Arc<Page<K, V>>],
    leaf: usize,
    row: usize,
}

impl<'a, K, V> Cursor<'a, K, V> {
    fn of(table: &'a Table<K, V>) -> Self {
        Self { pages: &table.root.items, leaf: 0, row: 0 }
    }

    /// The current page, if the cursor is at its start.
    fn page_if_at_start(&self) -> Option<&'a Arc<Page<K, V>>> {
        self.pages.first().filter(|_| self.leaf == 0 && self.row == 0)
    }

    /// The current leaf, if the cursor is at its start.
    fn leaf_if_at_start(&self) -> Option<&'a Arc<Leaf<K, V>>> {
        self.pages.first().filter(|_| self.row == 0)?.items.get(self.leaf)
    }

    /// Remaining rows of the current leaf.
    fn rows(&self) -> &'a [Arc<V>] {
        let leaf = self.pages.first().and_then(|page| page.items.get(self.leaf));
        leaf.and_then(|leaf| leaf.items.get(self.row..)).unwrap_or_default()
    }

    fn row(&self) -> Option<(&'a K, &'a Arc<V>)> {
        let leaf = self.pages.first()?.items.get(self.leaf)?;
        leaf.keys.get(self.row).zip(leaf.items.get(self.row))
    }

    /// Skips `count` of the `remaining` rows of the current leaf.
    fn skip(&mut self, count: usize, remaining: usize) {
        if count < remaining {
            self.row += count;
        } else {
            self.next_leaf();
        }
    }

    fn step(&mut self) {
        self.skip(1, self.rows().len());
    }

    fn next_leaf(&mut self) {
        (self.leaf, self.row) = (self.leaf + 1, 0);
        if self.pages.first().is_none_or(|page| self.leaf >= page.items.len()) {
            self.next_page();
        }
    }

    fn next_page(&mut self) {
        self.pages = self.pages.get(1..).unwrap_or_default();
        (self.leaf, self.row) = (0, 0);
    }

    /// Skips rows that both tables share. Compares only row addresses, not keys: an `Arc` is never stored under two
    /// keys.
    fn skip_shared(&mut self, other: &mut Self) {
        loop {
            if is_same(self.page_if_at_start(), other.page_if_at_start()) {
                self.next_page();
                other.next_page();
            } else if is_same(self.leaf_if_at_start(), other.leaf_if_at_start()) {
                self.next_leaf();
                other.next_leaf();
            } else {
                let (own, others) = (self.rows(), other.rows());
                let pairs = own.iter().zip(others);
                let same = pairs.take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
                if same == 0 {
                    return;
                }
                self.skip(same, own.len());
                other.skip(same, others.len());
            }
        }
    }
}

fn is_same<T>(a: Option<&Arc<T>>, b: Option<&Arc<T>>) -> bool {
    a.zip(b).is_some_and(|(a, b)| Arc::ptr_eq(a, b))
}

impl<K: Ord + Clone, V> Table<K, V> {
    /// Keys of [`Table::changes_since`].
    pub fn keys_changed_since(&self, old: &Self) -> Vec<K> {
        self.changes_since(old).iter().map(|change| change.key.clone()).collect()
    }

    /// Rows that were added, removed or rewritten since `old`, even with equal content, in key order. Works for
    /// any two tables, but is only cheap if `old` is an earlier clone: shared pages and leaves are skipped.
    pub fn changes_since<'a>(&'a self, old: &'a Self) -> Vec<Change<'a, K, V>> {
        let mut changes = Vec::new();
        if Arc::ptr_eq(&self.root, &old.root) {
            return changes;
        }
        let (mut before, mut after) = (Cursor::of(old), Cursor::of(self));
        loop {
            before.skip_shared(&mut after);
            match (before.row(), after.row()) {
                (None, None) => return changes,
                (Some((key, row)), None) => {
                    changes.push(Change { key, before: Some(row), after: None });
                    before.step();
                }
                (None, Some((key, row))) => {
                    changes.push(Change { key, before: None, after: Some(row) });
                    after.step();
                }
                (Some((old_key, old_row)), Some((key, row))) => match old_key.cmp(key) {
                    Ordering::Less => {
                        changes.push(Change { key: old_key, before: Some(old_row), after: None });
                        before.step();
                    }
                    Ordering::Greater => {
                        changes.push(Change { key, before: None, after: Some(row) });
                        after.step();
                    }
                    Ordering::Equal => {
                        changes.push(Change { key, before: Some(old_row), after: Some(row) });
                        before.step();
                        after.step();
                    }
                },
            }
        }
    }
}
