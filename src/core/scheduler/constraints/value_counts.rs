//! Number of an app's instances by value of one attribute.

use std::collections::BTreeMap;

use super::LISTED_VALUES_MAX;
use crate::scheduler::hash_map::FixedHashMap;

#[derive(Clone, Debug, Default)]
pub(super) struct ValueCounts {
    /// Number of instances by value. Values without instances have no entry.
    counts: FixedHashMap<String, u64>,
    /// Maps a number of instances to the number of values that have that many.
    values_by_count: BTreeMap<u64, u64>,
    /// Value of the instance that was placed first.
    first: Option<String>,
}

impl ValueCounts {
    pub(super) fn add(&mut self, value: &str) {
        if self.first.is_none() {
            self.first = Some(value.to_owned());
        }
        let old = match self.counts.get_mut(value) {
            Some(count) => {
                *count += 1;
                *count - 1
            }
            None => self.counts.insert(value.to_owned(), 1).unwrap_or(0),
        };
        self.move_value(old, old + 1);
    }

    /// Removes one instance. Does not change `first`.
    pub(super) fn remove(&mut self, value: &str) {
        let old = self.count(value);
        assert!(old > 0, "no instance is counted for {value:?}: {:?}", self.counts);
        match self.counts.get_mut(value) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(value)),
        }
        self.move_value(old, old - 1);
    }

    fn move_value(&mut self, old: u64, new: u64) {
        if let Some(values) = self.values_by_count.get_mut(&old) {
            *values -= 1;
            if *values == 0 {
                self.values_by_count.remove(&old);
            }
        }
        if new > 0 {
            *self.values_by_count.entry(new).or_default() += 1;
        }
    }

    /// Value of the instance that was placed first.
    pub(super) fn first(&self) -> Option<&str> {
        self.first.as_deref()
    }

    /// Values with instances, sorted.
    pub(super) fn values(&self) -> impl Iterator<Item = &str> {
        let mut values: Vec<&str> = self.counts.keys().map(String::as_str).collect();
        values.sort_unstable();
        values.into_iter()
    }

    pub(super) fn count(&self, value: &str) -> u64 {
        self.counts.get(value).copied().unwrap_or(0)
    }

    /// The fewest instances of any value that has instances; 0 if there are none.
    pub(super) fn least(&self) -> u64 {
        self.values_by_count.keys().next().copied().unwrap_or(0)
    }

    pub(super) fn summary(&self) -> String {
        let values = self.values().take(LISTED_VALUES_MAX);
        let mut listed: Vec<String> =
            values.map(|value| format!("{value:?}: {}", self.count(value))).collect();
        let left_out = self.counts.len().saturating_sub(listed.len());
        listed.extend((left_out > 0).then(|| format!("{left_out} more values")));
        listed.join(", ")
    }

    /// Whether `GROUP_BY` with a number allows one more instance on `value`. At most `groups` values may have
    /// instances, each an equal share of `instances`. Any value may take one instance of the remainder.
    pub(super) fn has_room_in(&self, value: &str, groups: u64, instances: u64) -> bool {
        let (share, remainder) = (instances / groups, instances % groups);
        let count = self.count(value);
        if count == 0 {
            return (self.counts.len() as u64) < groups;
        }
        let beyond_share = || -> u64 {
            self.values_by_count.iter().map(|(count, values)| count.saturating_sub(share) * values).sum()
        };
        count < share || (count == share && beyond_share() < remainder)
    }

    /// Whether `value` has no instances or the fewest, as `GROUP_BY` without a number requires.
    pub(super) fn is_least_used(&self, value: &str) -> bool {
        let count = self.count(value);
        count == 0 || count == self.least()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_number_of_values_per_count() {
        let mut counts = ValueCounts::default();
        for value in ["a", "a", "b", "c", "a", "b"] {
            counts.add(value);
        }
        counts.remove("c");
        assert_eq!(counts.values_by_count, BTreeMap::from([(2, 1), (3, 1)]));
        assert_eq!((counts.first(), counts.count("c")), (Some("a"), 0));
        assert!(counts.is_least_used("b") && counts.is_least_used("c") && !counts.is_least_used("a"));
    }

    #[test]
    #[should_panic(expected = "no instance is counted for \"never\"")]
    fn panics_when_removing_uncounted_value() {
        ValueCounts::default().remove("never");
    }

    #[test]
    fn truncates_long_value_lists_in_messages() {
        let mut counts = ValueCounts::default();
        (0..100).for_each(|at| counts.add(&format!("v{at:02}")));
        assert!(counts.summary().ends_with(r#""v19": 1, 80 more values"#), "{}", counts.summary());
    }
}
