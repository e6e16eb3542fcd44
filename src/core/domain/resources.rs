//! CPUs, memory, disk, GPUs and ports.
//!
//! Amounts are integers in thousandths, so that every master computes the same sums.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An amount in thousandths: 1.5 CPUs are 1500. Memory and disk are in MiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Scalar(u64);

impl Scalar {
    pub const ZERO: Self = Self(0);

    pub const fn from_thousandths(thousandths: u64) -> Self {
        Self(thousandths)
    }

    pub const fn thousandths(self) -> u64 {
        self.0
    }

    /// Rounds to the nearest thousandth. `None` for values below 0 or above 10^12.
    pub fn from_f64(value: f64) -> Option<Self> {
        if !(0.0..=1e12).contains(&value) {
            return None;
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "range checked above")]
        let thousandths = (value * 1000.0).round() as u64;
        Some(Self(thousandths))
    }

    #[expect(clippy::cast_precision_loss, reason = "amounts stay far below 2^52 thousandths")]
    pub fn to_f64(self) -> f64 {
        self.0 as f64 / 1000.0
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, mut rest, mut digits) = (self.0 / 1000, self.0 % 1000, 3);
        if rest == 0 {
            return write!(f, "{whole}");
        }
        while rest % 10 == 0 {
            (rest, digits) = (rest / 10, digits - 1);
        }
        write!(f, "{whole}.{rest:0digits$}")
    }
}

/// Maximum number of port ranges of an agent. More would slow down placements there.
pub const RANGES_MAX: usize = 1_024;

/// Maximum number of port ranges that other processes use on an agent. The worst case is every second port.
pub const HELD_RANGES_MAX: usize = 32_768;

/// Largest amount that an agent may report. Sums over all agents still fit into 64 bits.
pub const RESOURCE_AMOUNT_MAX: Scalar = Scalar(1_000_000_000_000);

/// Sorted, disjoint, inclusive ranges of ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PortRanges(Vec<(u16, u16)>);

impl PortRanges {
    /// Accepts ranges in any order. Joins adjacent ranges and drops reversed ones.
    pub fn new(ranges: impl IntoIterator<Item = (u16, u16)>) -> Self {
        let mut sorted: Vec<(u16, u16)> = ranges.into_iter().filter(|(from, to)| from <= to).collect();
        sorted.sort_unstable();
        let mut joined: Vec<(u16, u16)> = Vec::with_capacity(sorted.len());
        for (from, to) in sorted {
            match joined.last_mut() {
                Some((_, end)) if u32::from(from) <= u32::from(*end) + 1 => *end = (*end).max(to),
                _ => joined.push((from, to)),
            }
        }
        Self(joined)
    }

    /// Returns an error message if deserialized ranges are invalid. Ranges from [`PortRanges::new`] are always valid,
    /// unless there are too many.
    pub fn validation_error(&self, ranges_max: usize) -> Option<String> {
        if self.0.len() > ranges_max {
            return Some(format!("has {} ranges of ports, at most {ranges_max} are allowed", self.0.len()));
        }
        if let Some((from, to)) = self.0.iter().find(|(from, to)| from > to) {
            return Some(format!("has ports {from}-{to}, which end before they begin"));
        }
        let overlapping = self.0.iter().zip(self.0.iter().skip(1)).find(|((_, end), (from, _))| from <= end);
        overlapping.map(|((a, b), (c, d))| {
            format!("has ports {a}-{b} and {c}-{d}, which overlap or are out of order")
        })
    }

    pub fn of(ports: impl IntoIterator<Item = u16>) -> Self {
        Self::new(ports.into_iter().map(|port| (port, port)))
    }

    /// Reads ranges as they are displayed, such as `[1-3,7]`. The brackets are optional.
    pub fn parse(text: &str) -> Option<Self> {
        let list = text.trim().trim_start_matches('[').trim_end_matches(']');
        let range = |part: &str| {
            let (from, to) = part.split_once('-').unwrap_or((part, part));
            Some((from.trim().parse().ok()?, to.trim().parse().ok()?))
        };
        list.split_terminator(',').map(range).collect::<Option<Vec<_>>>().map(Self::new)
    }

    pub fn ranges(&self) -> &[(u16, u16)] {
        &self.0
    }

    /// In ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().flat_map(|(from, to)| *from..=*to)
    }

    pub fn count(&self) -> u32 {
        self.0.iter().map(|(from, to)| u32::from(*to) - u32::from(*from) + 1).sum()
    }

    pub fn contains(&self, port: u16) -> bool {
        let at = self.0.partition_point(|(_, to)| *to < port);
        self.0.get(at).is_some_and(|(from, _)| *from <= port)
    }

    pub fn contains_all(&self, other: &Self) -> bool {
        other.0.iter().all(|(from, to)| {
            let at = self.0.partition_point(|(_, end)| end < from);
            self.0.get(at).is_some_and(|(start, end)| start <= from && to <= end)
        })
    }

    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        Self::new(self.0.iter().chain(&other.0).copied())
    }

    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        let mut left = Vec::with_capacity(self.0.len());
        let mut cuts = other.0.as_slice();
        for &(from, to) in &self.0 {
            let mut next = u32::from(from);
            // Both are sorted, so cuts that end before this range cannot affect later ones.
            cuts = cuts.get(cuts.partition_point(|(_, end)| *end < from)..).unwrap_or_default();
            for &(cut_from, cut_to) in cuts.iter().take_while(|(start, _)| *start <= to) {
                if u32::from(cut_from) > next {
                    left.push((to_port(next), cut_from - 1));
                }
                next = next.max(u32::from(cut_to) + 1);
            }
            if next <= u32::from(to) {
                left.push((to_port(next), to));
            }
        }
        Self(left)
    }
}

/// Callers pass only values that fit.
fn to_port(port: u32) -> u16 {
    u16::try_from(port).unwrap_or(u16::MAX)
}

impl fmt::Display for PortRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (at, (from, to)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{from}-{to}")?;
        }
        f.write_str("]")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    pub cpus: Scalar,
    /// In MiB.
    pub mem: Scalar,
    /// In MiB.
    pub disk: Scalar,
    pub gpus: Scalar,
    pub ports: PortRanges,
}

/// The scalar resources, that is, all except ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    Cpus,
    Mem,
    Disk,
    Gpus,
}

impl ResourceKind {
    pub const ALL: [Self; 4] = [Self::Cpus, Self::Mem, Self::Disk, Self::Gpus];

    /// Follows an amount.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Cpus => "CPUs",
            Self::Mem => "MiB of memory",
            Self::Disk => "MiB of disk space",
            Self::Gpus => "GPUs",
        }
    }

    /// The name in app definitions.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cpus => "cpus",
            Self::Mem => "mem",
            Self::Disk => "disk",
            Self::Gpus => "gpus",
        }
    }
}

impl Resources {
    pub fn amount(&self, kind: ResourceKind) -> Scalar {
        match kind {
            ResourceKind::Cpus => self.cpus,
            ResourceKind::Mem => self.mem,
            ResourceKind::Disk => self.disk,
            ResourceKind::Gpus => self.gpus,
        }
    }

    pub fn amount_mut(&mut self, kind: ResourceKind) -> &mut Scalar {
        match kind {
            ResourceKind::Cpus => &mut self.cpus,
            ResourceKind::Mem => &mut self.mem,
            ResourceKind::Disk => &mut self.disk,
            ResourceKind::Gpus => &mut self.gpus,
        }
    }

    #[must_use]
    pub fn without_ports(&self) -> Self {
        Self {
            cpus: self.cpus,
            mem: self.mem,
            disk: self.disk,
            gpus: self.gpus,
            ports: PortRanges::default(),
        }
    }

    pub fn contains(&self, need: &Self) -> bool {
        self.cpus >= need.cpus
            && self.mem >= need.mem
            && self.disk >= need.disk
            && self.gpus >= need.gpus
            && self.ports.contains_all(&need.ports)
    }

    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        Self {
            cpus: self.cpus.plus(other.cpus),
            mem: self.mem.plus(other.mem),
            disk: self.disk.plus(other.disk),
            gpus: self.gpus.plus(other.gpus),
            ports: self.ports.plus(&other.ports),
        }
    }

    /// Amounts do not fall below zero.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        Self {
            cpus: self.cpus.minus(other.cpus),
            mem: self.mem.minus(other.mem),
            disk: self.disk.minus(other.disk),
            gpus: self.gpus.minus(other.gpus),
            ports: self.ports.minus(&other.ports),
        }
    }
}

/// What a task may use at most. `None` means Marathon's default: as much CPU time as is idle, and the requested memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceLimits {
    pub cpus: Option<Limit>,
    pub mem: Option<Limit>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    Unlimited,
    Amount(Scalar),
}

impl ResourceLimits {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn merges_and_subtracts_port_ranges() {
        let all = PortRanges::new([(10, 12), (13, 20), (30, 30)]);
        assert_eq!(all.to_string(), "[10-20,30-30]");
        assert_eq!(all.count(), 12);
        let left = all.minus(&PortRanges::of([10, 15, 20, 30]));
        assert_eq!(left.to_string(), "[11-14,16-19]");
        assert!(left.contains(14) && !left.contains(15));
        assert_eq!(PortRanges::new([(0, 65535)]).minus(&PortRanges::of([0, 65535])).to_string(), "[1-65534]");
    }

    #[test]
    fn rejects_invalid_scalar_values() {
        assert_eq!(Scalar::from_f64(0.1), Some(Scalar(100)));
        for bad in [-0.001, f64::NAN, f64::INFINITY, 1e13] {
            assert_eq!(Scalar::from_f64(bad), None);
        }
    }

    proptest! {
        #[test]
        fn formats_scalars_as_decimal_numbers(thousandths in 0..RESOURCE_AMOUNT_MAX.thousandths()) {
            for scalar in [Scalar(thousandths), Scalar(thousandths / 10 * 10), Scalar(thousandths / 1000 * 1000)] {
                prop_assert_eq!(scalar.to_string(), scalar.to_f64().to_string());
            }
        }

        #[test]
        fn adds_and_subtracts_port_ranges_like_sets(a in proptest::collection::vec((0u16..500, 0u16..500), 0..8),
                                      b in proptest::collection::vec(0u16..500, 0..20)) {
            let a = PortRanges::new(a);
            let b = PortRanges::of(b);
            let without = a.minus(&b);
            for port in 0..500u16 {
                prop_assert_eq!(without.contains(port), a.contains(port) && !b.contains(port));
                prop_assert_eq!(a.plus(&b).contains(port), a.contains(port) || b.contains(port));
            }
            prop_assert!(a.contains_all(&without));
            prop_assert_eq!(u32::try_from(without.iter().count()).unwrap(), without.count());
        }
    }
}
