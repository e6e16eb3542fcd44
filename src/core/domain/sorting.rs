//! Stable sorts whose code is in the binary once. Those of the standard library are compiled again for each call, at about
//! 7 kB each, and are worth that only where speed matters.

use std::cmp::Ordering;

pub trait Sorting<T> {
    /// Like `sort_by`.
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Like `sort`.
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

#[expect(clippy::indexing_slicing, reason = "the positions are a permutation of those of the slice")]
impl<T> Sorting<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let mut targets = targets(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        for position in 0..self.len() {
            while targets[position] != position {
                let target = targets[position];
                self.swap(position, target);
                targets.swap(position, target);
            }
        }
    }
}

/// For each element, its position in the sorted order.
#[expect(clippy::indexing_slicing, reason = "all positions are below `length`")]
fn targets(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sorted: Vec<usize> = (0..length).collect();
    sorted.sort_by(|a, b| compare(*a, *b));
    let mut targets = vec![0; length];
    for (target, position) in sorted.into_iter().enumerate() {
        targets[position] = target;
    }
    targets
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sorts_as_the_standard_library_does(mut pairs in proptest::collection::vec((0..8u8, any::<u8>()), 0..100)) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|(key, _)| *key);
            pairs.order_by_key(|(key, _)| *key);
            prop_assert_eq!(pairs, expected);
        }
    }
}
