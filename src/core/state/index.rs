//! Indexes that are derived from the tables, and therefore not stored.

use std::borrow::Borrow;
use std::sync::Arc;

use super::table::Table;
use crate::domain::{AppId, PortRanges};

/// Several values per key, in order. Each key has a row of its own, so that a change copies the values of one
/// key only. Keys without values have no row.
#[derive(Clone, Debug, PartialEq)]
pub struct Index<K: Ord + Clone, V> {
    rows: Table<K, Vec<V>>,
}

impl<K: Ord + Clone, V> Default for Index<K, V> {
    fn default() -> Self {
        Self { rows: Table::default() }
    }
}

impl<K: Ord + Clone, V: Ord + Clone> Index<K, V> {
    pub(super) fn of(mut pairs: Vec<(K, V)>) -> Self {
        pairs.sort();
        pairs.dedup();
        let rows = pairs.chunk_by(|a, b| a.0 == b.0).filter_map(|own| {
            let (key, _) = own.first()?;
            Some((key.clone(), own.iter().map(|(_, value)| value.clone()).collect()))
        });
        Self { rows: rows.collect() }
    }

    /// Each key needs at least one value, and its values must be in order.
    pub(super) fn from_sorted(rows: impl Iterator<Item = (K, Vec<V>)>) -> Self {
        Self { rows: rows.collect() }
    }

    /// The values of `key`, sorted.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> &[V]
    where
        K: Borrow<Q>,
    {
        self.rows.get(key).map_or(&[], |values| values.as_slice())
    }

    /// The keys from `start` on, with their values.
    pub(super) fn range_from<'a>(
        &'a self,
        start: &K,
    ) -> impl Iterator<Item = (&'a K, &'a [V])> + use<'a, K, V> {
        self.rows.range_from(start).map(|(key, values)| (key, values.as_slice()))
    }

    pub(super) fn has_changed_since(&self, old: &Self) -> bool {
        !self.rows.changes_since(&old.rows).is_empty()
    }

    pub(super) fn contains(&self, key: &K, value: &V) -> bool {
        self.get(key).binary_search(value).is_ok()
    }

    /// Number of pairs of a key and a value.
    pub(super) fn len(&self) -> usize {
        self.rows.values().map(|values| values.len()).sum()
    }

    pub fn insert(&mut self, key: &K, value: V) {
        let Some(values) = self.rows.get_mut(key) else {
            self.rows.insert(key.clone(), vec![value]);
            return;
        };
        if let Err(gap) = values.binary_search(&value) {
            values.insert(gap, value);
        }
    }

    pub fn remove(&mut self, key: &K, value: &V) {
        let Some(values) = self.rows.get_mut(key) else { return };
        if let Ok(at) = values.binary_search(value) {
            values.remove(at);
        }
        if values.is_empty() {
            self.rows.remove(key);
        }
    }
}

/// Service ports of the current versions of all apps.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServicePorts {
    apps: Index<u16, AppId>,
    /// All ports in `apps`. Allows finding a free port without checking each port.
    used: Arc<PortRanges>,
}

impl ServicePorts {
    pub(super) fn of(pairs: Vec<(u16, AppId)>) -> Self {
        let used = Arc::new(PortRanges::of(pairs.iter().map(|(port, _)| *port)));
        Self { apps: Index::of(pairs), used }
    }

    pub(super) fn apps(&self, port: u16) -> &[AppId] {
        self.apps.get(&port)
    }

    pub(super) fn used(&self) -> &PortRanges {
        &self.used
    }

    /// Replaces the ports of one app.
    pub(super) fn replace(&mut self, app: &AppId, old: &[u16], new: &[u16]) {
        if old == new {
            return;
        }
        old.iter().for_each(|port| self.apps.remove(port, app));
        new.iter().for_each(|port| self.apps.insert(port, app.clone()));
        let released = old.iter().copied().filter(|port| self.apps.get(port).is_empty());
        let used = self.used.minus(&PortRanges::of(released));
        self.used = Arc::new(used.plus(&PortRanges::of(new.iter().copied())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{AgentId, InstanceId};

    #[test]
    fn finds_instances_by_agent_until_removed() {
        let (a, b) = (AgentId::new("a"), AgentId::new("b"));
        let id = |n: u32| InstanceId::new(format!("i{n}"));
        let mut index = Index::of(vec![(b.clone(), id(1)), (a.clone(), id(2)), (b.clone(), id(3))]);
        index.insert(&b, id(2));
        index.insert(&b, id(2));
        assert_eq!((index.get(&a), index.get(&b)), (&[id(2)][..], &[id(1), id(2), id(3)][..]));
        index.remove(&a, &id(2));
        index.remove(&a, &id(2));
        assert_eq!((index.get(&a), index.len()), (&[][..], 3));
        assert!(index.contains(&b, &id(3)) && !index.contains(&a, &id(3)));
        assert_eq!(index, Index::of((1..=3).map(|n| (b.clone(), id(n))).collect()));
    }

    #[test]
    fn keeps_service_port_used_while_any_app_has_it() {
        let [a, b] = ["/a", "/b"].map(|id| AppId::parse(id).unwrap());
        let mut ports = ServicePorts::default();
        ports.replace(&a, &[], &[80, 81]);
        ports.replace(&b, &[], &[80]);
        ports.replace(&a, &[80, 81], &[82]);
        assert_eq!((ports.apps(80), ports.used().to_string()), (&[b.clone()][..], "[80-80,82-82]".into()));
        ports.replace(&b, &[80], &[]);
        assert_eq!(ports, ServicePorts::of(vec![(82, a)]));
    }
}
