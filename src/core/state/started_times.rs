//! The scheduled times that have had a run, so that none runs again after the clock was set back.

use serde::{Deserialize, Serialize};

use crate::domain::Timestamp;

/// Beyond this number, the two closest ranges become one. The times between them then count as started.
const RANGES_MAX: usize = 16;

/// Sorted, disjoint ranges, each with its first and last time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StartedTimes(Vec<(Timestamp, Timestamp)>);

impl StartedTimes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first and last time of the range that contains `time`.
    pub fn range_of(&self, time: Timestamp) -> Option<(Timestamp, Timestamp)> {
        self.0.iter().copied().find(|(first, last)| (*first..=*last).contains(&time))
    }

    pub fn insert(&mut self, first: Timestamp, last: Timestamp) {
        let ranges = &mut self.0;
        ranges.push((first, last));
        ranges.sort_unstable();
        ranges.dedup_by(|later, earlier| {
            let overlaps = later.0 <= earlier.1;
            if overlaps {
                earlier.1 = earlier.1.max(later.1);
            }
            overlaps
        });
        if ranges.len() > RANGES_MAX {
            let gaps = ranges.iter().zip(ranges.iter().skip(1)).map(|(earlier, later)| (earlier.1, later.0));
            if let Some((start, end)) = gaps.min_by_key(|(start, end)| end.since(*start)) {
                self.insert(start, end);
            }
        }
    }
}
