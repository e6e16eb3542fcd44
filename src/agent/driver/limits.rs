//! Resource limits of a task in the units of the kernel, for containers and plain processes.

use platformd_core::domain::container::parameter::PIDS_MAX;
use platformd_core::domain::{Limit, ResourceLimits, Resources, Scalar};

/// The same as in Docker and Mesos.
const SHARES_PER_CPU: u64 = 1024;
const SHARES_MIN: u64 = 2;
/// With less memory, programs are killed before they can report an error. Mesos has the same minimum.
const MEMORY_BYTES_MIN: u64 = 32 << 20;
/// The kernel accepts no less than 1 ms per 100 ms.
const CPU_QUOTA_MIN: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Relative weight when the machine is busy.
    pub cpu_shares: u64,
    /// Hard limit in thousandths of a CPU, which also applies on an idle machine. `None` for unlimited.
    pub cpu_quota: Option<u64>,
    /// `None` for unlimited.
    pub memory_bytes: Option<u64>,
    /// Maximum number of processes and threads.
    pub pids: u64,
}

impl Limits {
    /// Memory is unlimited if the task requests none.
    pub fn of(resources: &Resources, limits: ResourceLimits) -> Self {
        let mem = match limits.mem {
            None => resources.mem,
            Some(Limit::Amount(mem)) => mem,
            Some(Limit::Unlimited) => Scalar::ZERO,
        };
        let memory = mem.thousandths().saturating_mul(1 << 20) / 1000;
        let cpu_quota = match limits.cpus {
            Some(Limit::Amount(cpus)) => Some(cpus.thousandths().max(CPU_QUOTA_MIN)),
            None | Some(Limit::Unlimited) => None,
        };
        Self {
            cpu_shares: (resources.cpus.thousandths().saturating_mul(SHARES_PER_CPU) / 1000).max(SHARES_MIN),
            cpu_quota,
            memory_bytes: (mem > Scalar::ZERO).then_some(memory.max(MEMORY_BYTES_MIN)),
            pids: PIDS_MAX.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(cpus: f64, mem: f64, shares: u64, memory_mib: Option<u64>) {
        let amount = |value| Scalar::from_f64(value).unwrap();
        let limits = Limits::of(
            &Resources { cpus: amount(cpus), mem: amount(mem), ..Resources::default() },
            ResourceLimits::default(),
        );
        assert_eq!((limits.cpu_shares, limits.memory_bytes.map(|bytes| bytes >> 20)), (shares, memory_mib));
    }

    #[test]
    fn derives_cpu_and_memory_limits_from_request() {
        check(1.0, 128.0, 1024, Some(128));
        check(0.1, 64.0, 102, Some(64));
        check(2.5, 4096.0, 2560, Some(4096));
    }

    #[test]
    fn raises_tiny_limits_to_supported_minimum() {
        check(0.0, 1.0, 2, Some(32));
        check(0.001, 0.0, 2, None);
    }

    #[test]
    fn explicit_limits_override_request() {
        let resources = Resources { mem: Scalar::from_thousandths(64_000), ..Resources::default() };
        let amount = |thousandths| Some(Limit::Amount(Scalar::from_thousandths(thousandths)));
        let limits = Limits::of(&resources, ResourceLimits { cpus: amount(1500), mem: amount(128_000) });
        assert_eq!((limits.cpu_quota, limits.memory_bytes), (Some(1500), Some(128 << 20)));
        let limits = Limits::of(&resources, ResourceLimits { cpus: None, mem: Some(Limit::Unlimited) });
        assert_eq!((limits.cpu_quota, limits.memory_bytes), (None, None));
    }
}
