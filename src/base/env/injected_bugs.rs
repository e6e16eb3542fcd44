//! Deliberate bugs, which the simulator enables to prove that its checks detect them. Always off without the
//! feature `sim`.

#[cfg(feature = "sim")]
use std::sync::atomic::{AtomicBool, Ordering};

/// Reports writes as durable without syncing them.
#[cfg(feature = "sim")]
pub static SKIP_FSYNC: AtomicBool = AtomicBool::new(false);

/// Ignores terms: proposals of an older term are recorded, a leader without a quorum keeps leading, and agents
/// accept messages of any leader.
#[cfg(feature = "sim")]
pub static SKIP_TERM_CHECK: AtomicBool = AtomicBool::new(false);

/// Stops a draining instance without waiting until the proxies have removed it from their tables.
#[cfg(feature = "sim")]
pub static SKIP_ROUTE_CHECK: AtomicBool = AtomicBool::new(false);

/// Reads keys from a master's own copy without asking whether it is up to date.
#[cfg(feature = "sim")]
pub static SKIP_READ_CHECK: AtomicBool = AtomicBool::new(false);

/// A move copies a volume while its tasks still stop, and switches without another copy.
#[cfg(feature = "sim")]
pub static SWITCH_EARLY: AtomicBool = AtomicBool::new(false);

/// An agent takes a task for ended once it has sent the signal, so the next writer starts beside it.
#[cfg(feature = "sim")]
pub static SKIP_EXIT_WAIT: AtomicBool = AtomicBool::new(false);

#[cfg(feature = "sim")]
pub fn switches_early() -> bool {
    SWITCH_EARLY.load(Ordering::Relaxed)
}

#[cfg(feature = "sim")]
pub fn skips_exit_wait() -> bool {
    SKIP_EXIT_WAIT.load(Ordering::Relaxed)
}

#[cfg(feature = "sim")]
pub fn skips_read_check() -> bool {
    SKIP_READ_CHECK.load(Ordering::Relaxed)
}

#[cfg(feature = "sim")]
pub fn skips_route_check() -> bool {
    SKIP_ROUTE_CHECK.load(Ordering::Relaxed)
}

#[cfg(feature = "sim")]
pub fn skips_fsync() -> bool {
    SKIP_FSYNC.load(Ordering::Relaxed)
}

#[cfg(feature = "sim")]
pub fn skips_term_check() -> bool {
    SKIP_TERM_CHECK.load(Ordering::Relaxed)
}

#[cfg(not(feature = "sim"))]
pub const fn skips_fsync() -> bool {
    false
}

#[cfg(not(feature = "sim"))]
pub const fn skips_term_check() -> bool {
    false
}

#[cfg(not(feature = "sim"))]
pub const fn skips_route_check() -> bool {
    false
}

#[cfg(not(feature = "sim"))]
pub const fn skips_read_check() -> bool {
    false
}

#[cfg(not(feature = "sim"))]
pub const fn switches_early() -> bool {
    false
}

#[cfg(not(feature = "sim"))]
pub const fn skips_exit_wait() -> bool {
    false
}
