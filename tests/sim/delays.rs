//! Draws the delays of network and disk for a seed.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use platformd::env::fs::SIMULATED_SYNC_MILLIS;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

const FAST_MILLIS: u64 = 2;
const ROUND_TRIP_MAX_MILLIS: u64 = 200;
const SYNC_MAX_MILLIS: u64 = 300;

/// Half of the seeds have a local network and fast disks, where more happens between two faults.
pub struct Delays {
    /// Between all masters and agents. `None` keeps the random delays of a local network.
    round_trip_millis: Option<u64>,
    sync_millis: u64,
}

impl Delays {
    pub const NONE: Self = Self { round_trip_millis: None, sync_millis: FAST_MILLIS };

    pub fn of(seed: u64) -> Self {
        if seed % 4 < 2 {
            return Self::NONE;
        }
        let mut rng = StdRng::seed_from_u64(seed ^ 0x00de_1a75);
        // A fifth of the draws are at the limit.
        let mut draw = |max: u64| rng.random_range(FAST_MILLIS..=max + max / 4).min(max);
        Self { round_trip_millis: Some(draw(ROUND_TRIP_MAX_MILLIS)), sync_millis: draw(SYNC_MAX_MILLIS) }
    }

    /// The hosts must exist.
    pub fn apply(&self, sim: &Sim<'_>, masters: &[String], agents: &[String]) {
        SIMULATED_SYNC_MILLIS.store(self.sync_millis, Ordering::Relaxed);
        let Some(one_way) = self.round_trip_millis.map(|millis| Duration::from_millis(millis / 2)) else {
            return;
        };
        for (n, master) in masters.iter().enumerate() {
            for other in masters[..n].iter().chain(agents) {
                sim.set_link_latency(master.as_str(), other.as_str(), one_way);
                // Messages on different connections can overtake each other.
                sim.set_link_max_message_latency(master.as_str(), other.as_str(), one_way + one_way / 4);
            }
        }
    }
}

impl fmt::Display for Delays {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let round_trip = self.round_trip_millis.unwrap_or(FAST_MILLIS);
        write!(formatter, "round trip {round_trip} ms, sync {} ms", self.sync_millis)
    }
}
