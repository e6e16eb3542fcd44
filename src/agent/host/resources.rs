//! Detects the resources of this machine, for agents without `--resources`.
//!
//! Like Mesos, reserves some of them for the system.

use std::fs;
use std::io;
use std::path::Path;

use procfs::{Current as _, Meminfo};

use platformd_core::domain::machine_usage::Capacity;
use platformd_core::domain::{PortRanges, Resources, Scalar};

/// Memory reserved for the system, in MiB.
const SYSTEM_MEM: u64 = 1024;
/// Disk space reserved for the system, in MiB.
const SYSTEM_DISK: u64 = 5 * 1024;
/// Default port range of Mesos.
const PORTS: (u16, u16) = (31000, 32000);
const BYTES_PER_MIB: u64 = 1 << 20;
/// Memory limits of this process in cgroup versions 2 and 1.
const MEMORY_LIMITS: [&str; 2] = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];

/// Detects CPUs, memory and the disk of `data_dir`. GPUs are not detected.
///
/// # Errors
/// If one of them cannot be determined. The message names it.
pub fn measure(data_dir: &Path) -> io::Result<Resources> {
    let cpus = std::thread::available_parallelism()
        .map_err(|error| detection_error("processors", "cpus:4", &error.to_string()))?;
    let mem = memory_mib().map_err(|error| detection_error("memory", "mem:8192", &error.to_string()))?;
    let disk = disk_mib(data_dir).map_err(|error| {
        detection_error("disk", "disk:10000", &format!("{}: {error}", data_dir.display()))
    })?;
    let whole = |amount: u64| Scalar::from_thousandths(amount.saturating_mul(1000));
    Ok(Resources {
        cpus: whole(u64::try_from(cpus.get()).unwrap_or(1)),
        mem: whole(available(mem, SYSTEM_MEM)),
        disk: whole(available(disk, SYSTEM_DISK)),
        gpus: Scalar::ZERO,
        ports: PortRanges::new([PORTS]),
    })
}

/// The kernel's id of the current boot.
///
/// # Errors
/// If `/proc` is not readable.
pub fn boot_id() -> io::Result<String> {
    procfs::sys::kernel::random::boot_id().map_err(io::Error::other)
}

/// Whether less than 20 % of the machine's memory is available. It then takes 22 % to recover, because each change is an
/// entry of the log.
pub(crate) fn is_low_on_memory(was_low: bool) -> bool {
    let memory = memory();
    memory.free * 100 < memory.total() * if was_low { 22 } else { 20 }
}

/// In bytes.
pub(super) fn memory() -> Capacity {
    let (free, total) = Meminfo::current().map_or((0, 0), |it| (it.mem_available.unwrap_or(0), it.mem_total));
    Capacity { used: total.saturating_sub(free), free }
}

fn detection_error(what: &str, example: &str, reason: &str) -> io::Error {
    io::Error::other(format!("detect {what} ({reason}); set it with --resources '{example}'"))
}

/// `total` minus the system's share, but at least half of `total`.
fn available(total: u64, system: u64) -> u64 {
    total.saturating_sub(system).max(total / 2)
}

fn memory_mib() -> procfs::ProcResult<u64> {
    let total = Meminfo::current()?.mem_total / BYTES_PER_MIB;
    let limits = MEMORY_LIMITS.iter().filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok());
    let limit = limits.map(|bytes: u64| bytes / BYTES_PER_MIB).min();
    Ok(limit.map_or(total, |limit| total.min(limit)))
}

fn disk_mib(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize) / BYTES_PER_MIB)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_memory_for_host_system() {
        assert_eq!(available(8192, SYSTEM_MEM), 7168);
        assert_eq!(available(1500, SYSTEM_MEM), 750);
        assert_eq!(available(0, SYSTEM_MEM), 0);
    }

    #[test]
    fn detects_resources_of_current_host() {
        let dir = tempfile::tempdir().unwrap();
        let totals = measure(dir.path()).unwrap();
        assert!(totals.cpus >= Scalar::from_thousandths(1000));
        assert!(totals.mem > Scalar::ZERO && totals.disk > Scalar::ZERO);
        assert_eq!(totals.ports.count(), 1001);
        assert_eq!(boot_id().unwrap().len(), 36);
    }
}
