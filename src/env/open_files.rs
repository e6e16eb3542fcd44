//! The limit of open files (`ulimit -n`), and how it is divided.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for everything except client and agent connections: the log, snapshots, other masters, Docker.
/// A master that cannot open its log has to stop.
const RESERVED: usize = 256;

/// The soft limit before [`raise_limit`].
static INHERITED: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the soft limit to the hard limit. The soft limit is usually 1,024, because programs that use `select`
/// fail with more.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    INHERITED.get_or_init(|| limit.current);
    // Cannot fail, and the limits of connections are derived from the actual value.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}

/// The soft limit with which this process was started. Tasks get this limit, because they may use `select`.
pub fn limit_for_tasks() -> Option<u64> {
    INHERITED.get().copied().flatten()
}

/// Maximum number of connections of HTTP clients: a third of the descriptors that are not reserved.
pub fn client_connections_max() -> usize {
    unreserved(limit()) / 3
}

/// Maximum number of agents that can connect to a master.
pub fn agent_connections_max() -> usize {
    unreserved(limit()) / 3 * 2
}

fn limit() -> usize {
    let limit = if cfg!(feature = "sim") { None } else { getrlimit(Resource::Nofile).current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

fn unreserved(limit: usize) -> usize {
    limit - RESERVED.min(limit / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_descriptors_at_every_limit() {
        for (limit, expected) in [(1_024, 768), (256, 128), (65_536, 65_280)] {
            assert_eq!(unreserved(limit), expected, "{limit}");
        }
    }
}
