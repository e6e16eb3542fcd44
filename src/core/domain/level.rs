//! Levels: which commands, stored fields and messages a release understands.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Rises with every release that adds a command, a stored field or a message. A cluster uses the lowest level of its
/// masters, so that they can be upgraded one at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The releases that call themselves 0.1.0. They report no level.
    pub const INITIAL: Self = Self(0);
    pub const V0_2: Self = Self(1);
    /// Retained volumes, restored clusters, the brake and corrected clocks.
    pub const RECOVERY: Self = Self(2);
    /// Host names and their certificates, private ports, and the modes `grpc` and `udp`.
    pub const INGRESS: Self = Self(4);
    /// Measurements that agents report, upgrades that are judged by them, and autoscaling.
    pub const MEASUREMENTS: Self = Self(5);
    /// Everything that release 0.3.0 adds. Release 0.2.0 has level 5.
    pub const V0_3: Self = Self(6);
    /// Everything that release 0.4.0 adds.
    pub const V0_4: Self = Self(7);
    /// Everything that release 0.5.0 adds.
    pub const V0_5: Self = Self(8);
    /// The level of this binary. A feature names its own level instead, because this one rises.
    pub const LATEST: Self = Self::V0_5;
    /// The level of the last release. A leader raises its cluster to it before it does anything else, and works with no master
    /// or agent below it. So only the replay of old logs asks for a lower level.
    pub const MIN: Self = Self::V0_4;

    pub fn is_initial(&self) -> bool {
        *self == Self::INITIAL
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
